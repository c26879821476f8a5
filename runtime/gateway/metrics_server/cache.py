"""Shares the node's responses among all who request its metrics.

However many there are, the node spends only a small part of its time on them. A response is
reused while it is fresh, and one that took longer stays fresh for longer.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

FRESH_S: Final = (0.5, 5.0)
"""The shortest and the longest time for which a response is reused, in seconds."""
REST: Final = 10
"""Within those bounds, a response is reused for this many times as long as it took to produce."""

T = TypeVar("T")


class Shared(Generic[T]):
    """Caches one response for all callers. A failure is shared too, so that requests do not queue
    behind a stalled node."""

    def __init__(self, make: Callable[[], Awaitable[T]]) -> None:
        self._make = make
        self._answer: asyncio.Task[T] | None = None
        self._fresh_until = 0.0

    async def get(self) -> T:
        if self._answer is None or (self._answer.done() and time.monotonic() > self._fresh_until):
            self._answer = asyncio.create_task(self._made())
        return await asyncio.shield(self._answer)

    async def _made(self) -> T:
        began = time.monotonic()
        try:
            return await self._make()
        finally:
            now = time.monotonic()
            least, most = FRESH_S
            self._fresh_until = now + min(most, max(least, REST * (now - began)))
