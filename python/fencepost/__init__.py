"""Distributed locks with leases and fencing tokens.

```python
import fencepost

locks = fencepost.open("redis://localhost")
with locks.lock("orders/42", ttl=30, wait=5) as lease:
    ship(order)
```
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from fencepost import _native, aio
from fencepost._frameworks import watch_frameworks
from fencepost._jobs.scheduled import Tick, current_tick
from fencepost._locking.decorators import current_lease
from fencepost._once.json_values import EMPTY
from fencepost._runtime.metrics import MetricEvent, metrics, on_metric
from fencepost._runtime.native_calls import run
from fencepost._runtime.options import Span
from fencepost._runtime.process import opens
from fencepost.errors import (
    Busy,
    CommitUnknown,
    Denied,
    Error,
    Invalid,
    LockWarning,
    Lost,
    MissingRow,
    NoResult,
    ResultWarning,
    Stale,
    Unavailable,
    Unsupported,
)
from fencepost.locks import Cell, Election, Lease, Lock, Locks
from fencepost.states import Holder, Leader, LockState, Waiter

__version__ = _native.VERSION

__all__ = [
    "EMPTY",
    "Busy",
    "Cell",
    "CommitUnknown",
    "Denied",
    "Election",
    "Error",
    "Holder",
    "Invalid",
    "Leader",
    "Lease",
    "Lock",
    "LockState",
    "LockWarning",
    "Locks",
    "Lost",
    "MetricEvent",
    "MissingRow",
    "NoResult",
    "ResultWarning",
    "Stale",
    "Tick",
    "Unavailable",
    "Unsupported",
    "Waiter",
    "aio",
    "current_lease",
    "current_tick",
    "metrics",
    "migrate",
    "on_metric",
    "open",
]


def open(
    url: str = "default",
    *,
    namespace: str | None = None,
    fenced: bool = False,
    takeover: bool | None = None,
    password: str | Callable[[], str] | None = None,
    wait: Span | None = 0,
    lazy: bool = False,
    metric_groups: Sequence[str] = (),
) -> Locks:
    """Connect to the store that keeps your locks, such as `redis://10.0.0.5` or `file:/var/lib/app/locks`.

    Open the store once and share the result between threads. After a fork, the child reconnects by itself.

    - `url`: a URL, or the name of a store in the configuration file. "default" means `FENCEPOST_STORE`, or else the
      file's default store.
    - `namespace`: a prefix for all names, which keeps applications on one store apart. For a named store, it defaults
      to the namespace in the file. You have to set it if the CLI would use another one on this host.
    - `fenced`: set it if two holders at once could damage your data. The call then raises `Unsupported` for a store
      that issues no fences.
    - `takeover`: by default, a process on the same host takes over your locks as soon as your process and all its
      children have died. Pass True if no child ever works under your locks, or False to keep them held for their TTL,
      for example if a daemon does the work. A store without TTLs always frees them with your process.
    - `password`: a string, or a function that returns one. Another thread calls the function at each login, so use it
      for tokens that expire.
    - `wait`: how long to keep trying if the store is unreachable.
    - `lazy`: connect at the first use, so that importing your module works even while the store is unreachable.
    - `metric_groups`: prefixes of lock names, such as "orders/", which become the label `group` of their metrics.
    """
    client = _native.Client(url, namespace, fenced, takeover, password, metric_groups)
    opens(client)
    watch_frameworks()
    if not (lazy and client.is_known()):  # a URL that no store knows fails without a connection
        run(client.connect(wait))
    return Locks(client)


def migrate(url: str = "default", *, password: str | Callable[[], str] | None = None) -> None:
    """Create the tables that a PostgreSQL or MySQL store needs, or upgrade them. Other stores need nothing."""
    run(_native.migrate(url, password))
