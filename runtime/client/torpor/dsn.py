"""Reads the address of a database, which is a URL.

It has the form ``torpor://:KEY@HOST:PORT/APP/DATABASE``. Options follow after a question mark:
``peer=HOST:PORT`` (another gateway, any number of them), ``tls=true``, ``autocommit=true``,
``timeout=SECONDS``, ``consistency=strong``, ``transaction_mode=immediate``,
``foreign_keys=false``, ``ca=FILE`` (TLS, with this CA as the only trusted one), ``cache=SIZE`` (the
limit of the process's page cache, such as ``256MiB``, or ``off``).

The API key takes the place of the URL's password, because frameworks hide passwords in logs and
error reports.

An unknown option is an error. If it were ignored, a misspelt ``tls`` would cause the key to be sent
unencrypted.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from attrs import field, frozen

from torpor import units
from torpor.calls import Consistency

SCHEME: Final = "torpor"
DEFAULT_PORT: Final = 8080


@frozen
class Dsn:
    """The parsed address of a database: its name, the key, the gateways and the connection's
    options. An option that the address does not give is None."""

    app: str
    database: str
    key: str = field(repr=False)
    peers: tuple[str, ...]
    autocommit: bool | None = None
    timeout: float | None = None
    consistency: Consistency | None = None
    transaction_mode: str | None = None
    """How transactions begin: ``DEFERRED``, ``IMMEDIATE`` or ``EXCLUSIVE``."""
    foreign_keys: bool | None = None
    ca: str | None = None
    """The path of the CA's certificate."""
    cache: str | None = None
    """A text that :func:`cache_size` accepts."""


def parse_dsn(dsn: str, key: str = "") -> Dsn:
    """Parse a database's ``torpor://`` address. ``key`` is used if the address has no password.
    Raises ValueError if the address is invalid."""
    url = urlsplit(dsn)
    if url.scheme != SCHEME:
        raise ValueError(f"the address must have the form {SCHEME}://:KEY@HOST:PORT/APP/DATABASE")
    query = parse_qsl(url.query, keep_blank_values=True, strict_parsing=bool(url.query))
    path = unquote(url.path.lstrip("/"))
    return dsn_from_parts(
        url.username, unquote(url.password or "") or key, url.hostname, url.port, path, query
    )


def dsn_from_parts(
    user: str | None,
    key: str,
    host: str | None,
    port: int | None,
    path: str,
    query: Sequence[tuple[str, str]],
) -> Dsn:
    """Build a :class:`Dsn` from a URL that is already split into its parts. Raises ValueError if
    they are invalid."""
    if user:
        raise ValueError(f"the key is the password, and follows a colon: {SCHEME}://:KEY@HOST/…")
    app, slash, database = path.partition("/")
    if not (key and host and app and slash and database):
        raise ValueError(f"the address must have the form {SCHEME}://:KEY@HOST:PORT/APP/DATABASE")
    other_peers: list[str] = []
    autocommit: bool | None = None
    timeout: float | None = None
    consistency: Consistency | None = None
    mode: str | None = None
    foreign_keys: bool | None = None
    tls: bool | None = None
    ca: str | None = None
    cache: str | None = None
    for name, value in query:
        match name:
            case "peer":
                other_peers.append(value)
            case "tls":
                tls = _parse_boolean(name, value)
            case "ca" if value:
                ca = value
            case "autocommit":
                autocommit = _parse_boolean(name, value)
            case "timeout":
                timeout = float(value)
                if not 0 < timeout < inf:
                    raise ValueError(f"timeout must be a number of seconds above 0, not {value}")
            case "consistency" if value in ("weak", "strong", "none"):
                consistency = value
            case "transaction_mode" if value.upper() in ("DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
                mode = value.upper()
            case "foreign_keys":
                foreign_keys = _parse_boolean(name, value)
            case "cache":
                cache_size(value)
                cache = value
            case _:
                raise ValueError(f"{name}={value} in the address is an unknown option or value")
    if ca and tls is False:
        raise ValueError("ca needs TLS: remove tls=false")
    scheme = "https" if tls or ca else "http"
    bracketed = f"[{host}]" if ":" in host else host
    peers = (f"{bracketed}:{port or DEFAULT_PORT}", *other_peers)
    addresses = tuple(f"{scheme}://{peer}" for peer in peers)
    options = autocommit, timeout, consistency, mode, foreign_keys, ca, cache
    return Dsn(app, database, key, addresses, *options)


def cache_size(value: object) -> int:
    """Return the bytes that the option ``cache`` allows, or 0 if it is off. Raises ValueError."""
    size = 0 if value == "off" else units.size(str(value))
    if size is None:
        raise ValueError(f"cache must be off, or a size such as 64MiB, not {value!r}")
    return size


def _parse_boolean(name: str, value: str) -> bool:
    if value not in ("true", "false"):
        raise ValueError(f"{name} must be true or false, not {value!r}")
    return value == "true"
