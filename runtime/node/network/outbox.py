"""A queue of messages that wait to be sent to one peer, or to all.

The engine never waits for the network. So when the queue is full, the oldest message is dropped and
counted; the protocol deals with the loss.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import trio

from protocol.wire.messages import Message


class Outbox:
    """A queue of at most ``limit`` outgoing messages. ``put`` never waits, but drops the oldest
    message if the queue is full. A message that has waited for more than ``stale`` seconds is
    dropped too."""

    def __init__(self, limit: int, stale: float) -> None:
        self._limit: Final = limit
        self._stale: Final = stale
        self._waiting: deque[tuple[float, Message]] = deque()
        self._arrived = trio.Event()
        self.dropped = 0

    def put(self, message: Message, now: float) -> None:
        if len(self._waiting) >= self._limit:
            self._waiting.popleft()
            self.dropped += 1
        self._waiting.append((now, message))
        self._arrived.set()

    async def get(self) -> Message:
        """Remove and return the oldest message that is not stale, and wait if there is none. Other
        tasks always get a turn first."""
        if self._waiting:
            await trio.lowlevel.checkpoint()
        while (message := self.ready(trio.current_time())) is None:
            self._arrived = trio.Event()
            await self._arrived.wait()
        return message

    def ready(self, now: float) -> Message | None:
        """Remove and return the oldest message that is not stale, or return None if there is
        none."""
        while self._waiting:
            at, message = self._waiting.popleft()
            if now - at <= self._stale:
                return message
            self.dropped += 1
        return None

    def __len__(self) -> int:
        return len(self._waiting)
