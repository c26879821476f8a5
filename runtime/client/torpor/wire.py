"""Sets up httpx for both clients, and interprets its failures.

The kind of a failure shows whether a byte of the request may have been sent. When that is
uncertain, the client assumes that it was.

The key is only sent to the gateways that the caller has named. So proxies from the environment and
redirects are not used.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Sequence
from typing import Any, Final, Literal
from urllib.parse import quote

import httpx

from torpor.calls import Call
from torpor.policy import Failed
from torpor.version import __version__

SILENT_S: Final = 4
"""Seconds after which a machine counts as silent, if it accepts no connection or acknowledges no
packet. A slow statement is not affected, because its machine acknowledges keepalive probes."""
KEPT_S: Final = 3.0
"""Seconds for which an idle connection is kept. A gateway worker that is being replaced closes idle
connections after five seconds. The client closes them earlier, so that this never happens just when
a write is sent."""
_SMALL_BYTES: Final = 32 * 1024
"""A body of this size fits into the receive buffer of a gateway that is not reading."""
_TIMER_ERROR_S: Final = 0.05
"""An event loop's timer may fire this much too early."""
_KEY: Final = re.compile(r"[!-~]+")


def client_headers(
    app: str | None, key: str, schema: int | Literal["any"] | None = None
) -> httpx.Headers:
    """Return the headers of all requests of a client. Their ``repr`` hides the key. Raises
    ValueError for a key in the wrong format."""
    if not _KEY.fullmatch(key):
        raise ValueError("a key is printable ASCII without spaces")
    headers = {"authorization": f"Bearer {key}", "user-agent": f"torpor-python/{__version__}"}
    if app is not None:
        headers["x-torpor-application"] = quote(app, safe="", errors="replace")
    if schema is not None:
        headers["x-torpor-schema"] = str(schema)
    return httpx.Headers(headers)


def default_tls(peers: Sequence[str]) -> ssl.SSLContext | None:
    """Load the system's certificates. That takes 50 ms, so it is done only if TLS is used."""
    uses_tls = any(peer.startswith("https://") for peer in peers)
    return ssl.create_default_context() if uses_tls else None


def is_large(call: Call[Any]) -> bool:
    """Whether a call needs a new connection without ``TCP_USER_TIMEOUT``.

    That option also ends a connection whose receiver is alive but has a full buffer, as a slow node
    has during an upload. For such a call, the timeout for connecting detects a silent machine."""
    return call.upload is not None or len(call.body) > _SMALL_BYTES


def options(tls: ssl.SSLContext | None, connections: int, *, large: bool) -> dict[str, Any]:
    """Return the options of httpx's transports. For ``large``, see :func:`is_large`."""
    tcp = {"TCP_KEEPIDLE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": SILENT_S - 1}
    if not large:
        # TCP sends no keepalive probes while a part of the request is unacknowledged.
        tcp["TCP_USER_TIMEOUT"] = SILENT_S * 1000
    socket_options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)]
    for name, value in tcp.items():
        if hasattr(socket, name):  # Only Linux has all of them.
            socket_options.append((socket.IPPROTO_TCP, getattr(socket, name), value))
    limits = httpx.Limits(
        max_connections=connections,
        max_keepalive_connections=0 if large else connections,
        keepalive_expiry=KEPT_S,
    )
    return {"verify": tls or False, "limits": limits, "socket_options": socket_options}


def timeouts(seconds: float) -> httpx.Timeout:
    """The timeouts for one request that may take this long as a whole."""
    left = max(seconds, 0.001)
    return httpx.Timeout(left, connect=min(left, SILENT_S))


def failed(error: httpx.RequestError, now: float, deadline: float) -> Failed:
    """Interpret a failure of httpx."""
    unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    # httpx also reports a timeout when the kernel ends the connection to a silent machine.
    late = isinstance(error, httpx.TimeoutException) and now >= deadline - _TIMER_ERROR_S
    return Failed(now, not unsent, str(error) or type(error).__name__, late and not unsent)


def late(now: float) -> Failed:
    """Return the failure for a response that had begun, but did not end in time."""
    return Failed(now, sent=True, why="the answer did not end in time", late=True)
