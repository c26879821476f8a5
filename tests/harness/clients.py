"""A plain HTTP client that classifies each response by what it promises about a write.

It never retries, so a workload sees exactly what the gateway answered. Only :mod:`chaos` uses the
client library instead, because its retries are part of what that workload checks.
"""

from __future__ import annotations

import ssl
import time
from typing import Any, Final, Literal, TypeAlias

import httpx
from attrs import frozen

Outcome: TypeAlias = Literal["acknowledged", "rejected", "unknown"]
"""A write has happened, has certainly not happened, or may happen now or later."""

_NO_TLS: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""Never used. Without it each client loads the system's certificates, and blocks all others."""


@frozen
class Response:
    outcome: Outcome
    seconds: float
    body: dict[str, Any]
    status: int = 0
    """0 if no response arrived."""
    problem: str = ""
    """The problem type without its prefix, or the name of the transport error."""
    retry_after: bool = False
    """Whether it has the header ``Retry-After``."""

    @property
    def ok(self) -> bool:
        return self.status == 200

    @property
    def label(self) -> str:
        """What to count it as, such as ``200`` or ``503 busy``."""
        return f"{self.status or ''} {self.problem}".strip()

    def __str__(self) -> str:
        return f"{self.label}: {self.body.get('detail', '')[:160]}".removesuffix(": ")


def http_client(key: str, timeout: float) -> httpx.AsyncClient:
    """A client with an API key. httpx scans its whole pool for each request, so give each busy task
    its own."""
    return httpx.AsyncClient(
        headers={"Authorization": f"Bearer {key}"},
        timeout=timeout,
        limits=httpx.Limits(max_connections=200, max_keepalive_connections=50),
        verify=_NO_TLS,
    )


async def post(
    http: httpx.AsyncClient, gateway: str, endpoint: str, body: dict[str, Any], key: str = ""
) -> Response:
    """Send one request to ``/v1/database/ENDPOINT``, with ``key`` as its idempotency key."""
    url, headers = f"{gateway}/v1/database/{endpoint}", {"Idempotency-Key": key} if key else {}
    began = time.perf_counter()
    try:
        reply = await http.post(url, json=body, headers=headers)
    except httpx.TransportError as error:
        unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout))
        seconds = time.perf_counter() - began
        return Response("rejected" if unsent else "unknown", seconds, {}, 0, type(error).__name__)
    seconds, document = time.perf_counter() - began, reply.json()
    if reply.status_code == 200:
        return Response("acknowledged", seconds, document, 200)
    return Response(
        "unknown" if document.get("may_have_committed") else "rejected",
        seconds,
        document,
        reply.status_code,
        document["type"].rpartition(":")[2],
        "Retry-After" in reply.headers,
    )


def percentiles(seconds: list[float]) -> tuple[float, float]:
    """The median and the 99th percentile; zeros without samples."""
    ordered = sorted(seconds) or [0.0]
    return ordered[len(ordered) // 2], ordered[int(0.99 * (len(ordered) - 1))]
