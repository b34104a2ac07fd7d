"""The metrics of this process, and the hook that gets their changes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from fencepost import _native
from fencepost._runtime.logs import logger


@dataclass(frozen=True)
class MetricEvent:
    """A change of a metric. `value` is what a counter gains, the new value of a gauge, or a histogram's observation."""

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    labels: dict[str, str]
    value: float


_hook: Callable[[MetricEvent], object] | None = None
_has_failed = False


def metrics() -> dict[str, float]:
    """Return the metrics of this process, with the names that they have in Prometheus."""
    return _native.metrics_now()


def on_metric(hook: Callable[[MetricEvent], object] | None) -> None:
    """Call `hook` for each change of a metric in this process and its forked children, to export the metrics.

    A background thread makes the calls, so a slow hook doesn't delay your locks. There is only one hook: a new one
    replaces it, and None removes it.
    """
    global _hook, _has_failed
    _hook, _has_failed = hook, False
    _native.want_samples(hook is not None)


def deliver(series: int, value: float) -> None:
    """Pass one sample to the hook."""
    global _has_failed
    hook, description = _hook, _native.describe_series(series)
    if hook is None or description is None:
        return
    try:
        hook(MetricEvent(*description, value))
    except Exception:
        # It would most likely fail for each lock.
        if not _has_failed:
            _has_failed = True
            logger.exception("the hook of `on_metric` has failed; this is logged only once")
