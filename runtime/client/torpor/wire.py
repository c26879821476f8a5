"""Sets up httpx for both clients, and interprets its failures.

The kind of a failure shows whether a byte of the request may have been sent. When that is
uncertain, the client assumes that it was.

The key is only sent to the gateways that the caller has named. So proxies from the environment and
redirects are not used.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Sequence
from typing import Any, Final, Literal
from urllib.parse import quote

import httpx
from attrs import field, frozen

from torpor.policy import Failed
from torpor.version import __version__

CONNECT_S: Final = 5.0
"""The timeout for connecting, in seconds. It keeps a dead machine from using up the time of the
whole call."""
KEPT_S: Final = 3.0
"""Seconds for which an idle connection is kept. A gateway worker that is being replaced closes idle
connections after five seconds. The client closes them earlier, so that this never happens just when
a write is sent."""
_KEY: Final = re.compile(r"[!-~]+")


@frozen
class Wire:
    """The connection settings of a client."""

    app: str | None
    """The expected application. The gateway rejects a key of any other one. None accepts all."""
    key: str = field(repr=False)
    tls: ssl.SSLContext | None
    """The TLS context for gateways at https addresses."""
    connections: int
    schema: int | Literal["any"] | None

    def options(self) -> dict[str, Any]:
        """The options for ``httpx.Client`` and ``httpx.AsyncClient``."""
        headers = {
            "authorization": f"Bearer {self.key}",
            "user-agent": f"torpor-python/{__version__}",
        }
        if self.app is not None:
            headers["x-torpor-application"] = quote(self.app, safe="", errors="replace")
        if self.schema is not None:
            headers["x-torpor-schema"] = str(self.schema)
        return {
            "headers": headers,
            "verify": self.tls or False,
            "limits": httpx.Limits(
                max_connections=self.connections,
                max_keepalive_connections=self.connections,
                keepalive_expiry=KEPT_S,
            ),
            "trust_env": False,
            "follow_redirects": False,
        }


def wire(
    app: str | None,
    peers: Sequence[str],
    key: str,
    tls: ssl.SSLContext | None,
    connections: int,
    schema: int | Literal["any"] | None = None,
) -> Wire:
    """Build a client's connection settings. Raises ValueError for a key in the wrong format.
    Loading the system's certificates takes 50 ms, so that is done only if TLS is used."""
    if not _KEY.fullmatch(key):
        raise ValueError("a key is printable ASCII without spaces")
    if tls is None and any(peer.startswith("https://") for peer in peers):
        tls = ssl.create_default_context()
    return Wire(app, key, tls, connections, schema)


def timeouts(seconds: float) -> httpx.Timeout:
    """The timeouts for one request that may take this long as a whole."""
    left = max(seconds, 0.001)
    return httpx.Timeout(left, connect=min(left, CONNECT_S))


def failed(error: httpx.RequestError, now: float) -> Failed:
    """Interpret a failure of httpx."""
    unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
    late = isinstance(error, httpx.TimeoutException)
    return Failed(now, not unsent, str(error) or type(error).__name__, late and not unsent)


def late(now: float) -> Failed:
    """Return the failure for a response that had begun, but did not end in time."""
    return Failed(now, sent=True, why="the answer did not end in time", late=True)
