"""Caches the node's metrics, so that all clients of ``/metrics`` share one query of the node.

However many clients there are, the node spends only a small part of its time on them. A response is
reused for a while, and the longer it took to produce, the longer it is reused.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

FRESH_S: Final = (0.5, 5.0)
"""The shortest and the longest time for which a response is reused, in seconds."""
REUSE_FACTOR: Final = 10
"""A response is reused for this many times as long as it took to produce, within the bounds of
:data:`FRESH_S`."""


class Shared[T]:
    """Caches the result of ``make``, so that concurrent and closely following callers share one
    call. A failure is cached too, so that requests do not queue behind a stalled node."""

    def __init__(self, make: Callable[[], Awaitable[T]]) -> None:
        self._make = make
        self._answer: asyncio.Task[T] | None = None
        self._fresh_until = 0.0

    async def get(self) -> T:
        if self._answer is None or (self._answer.done() and time.monotonic() > self._fresh_until):
            self._answer = asyncio.create_task(self._refresh())
        return await asyncio.shield(self._answer)

    async def _refresh(self) -> T:
        began = time.monotonic()
        try:
            return await self._make()
        finally:
            now = time.monotonic()
            least, most = FRESH_S
            self._fresh_until = now + min(most, max(least, REUSE_FACTOR * (now - began)))
