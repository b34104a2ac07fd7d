"""The URL of the server that a client of redis-py uses."""

from __future__ import annotations

import ssl
from typing import Any
from urllib.parse import quote, urlencode

import redis
import redis.asyncio

import fencepost

_PLAIN = (redis.Connection, redis.asyncio.Connection)
_TLS = (redis.SSLConnection, redis.asyncio.SSLConnection)
_UNIX = (redis.UnixDomainSocketConnection, redis.asyncio.UnixDomainSocketConnection)


def url_of(client: Any) -> str:
    """Return the URL of the client's server, with its login and its settings for TLS."""
    pool = getattr(client, "connection_pool", None)
    settings = getattr(pool, "connection_kwargs", {})
    foreign = ("credential_provider", "ssl_ca_data", "ssl_ca_path", "ssl_password", "ssl_context")
    if pool is None or pool.connection_class not in (*_PLAIN, *_TLS, *_UNIX) or any(map(settings.get, foreign)):
        raise fencepost.Unsupported(
            "the settings of this client cannot be copied; set `fencepost.redis.Lock.locks = fencepost.open(URL)`, "
            "or `AsyncLock.locks`"
        )
    user, password = (quote(settings.get(part) or "", safe="") for part in ("username", "password"))
    login = f"{user}:{password}@" if user or password else ""
    database = settings.get("db") or 0
    if "path" in settings:
        return f"unix://{login}{quote(settings['path'])}?db={database}"
    host = settings.get("host", "localhost")
    place = f"{login}{f'[{host}]' if ':' in host else host}:{settings.get('port', 6379)}/{database}"
    if pool.connection_class in _PLAIN:
        return f"redis://{place}"
    tls = {name: settings[name] for name in ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile") if settings.get(name)}
    if settings.get("ssl_cert_reqs", "required") in (None, "none", ssl.CERT_NONE):
        tls["ssl_cert_reqs"] = "none"
    elif settings.get("ssl_check_hostname") is False:
        tls["ssl_check_hostname"] = "false"
    return f"rediss://{place}?{urlencode(tls, quote_via=quote)}".rstrip("?")
