"""What a listener and its connections know of each other."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

from runtime.gateway.edge.parse_budget import InputBuffer, ParseBudget

RATE: Final = 32 << 10
"""The fewest bytes a second that a client must send or read, once its timeout has passed."""
_LARGE: Final = 1 << 20
"""A blocked response of more than this many bytes triggers the check of unread memory at once,
because the next sweep would come too late."""


class Owner(Protocol):
    """The listener that counts a connection."""

    budget: ParseBudget
    tasks: set[asyncio.Task[None]]
    """The tasks that answer requests. A stopping server waits for them."""

    def began(self, connection: Accepted) -> None: ...

    def ended(self, connection: Accepted) -> None: ...

    def limit_unread(self) -> None: ...


class Accepted(asyncio.Protocol):
    """A connection of any kind. With these defaults, its listener never picks it to make room."""

    transport: asyncio.Transport
    _input: InputBuffer

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.created_at = self.since = self._loop.time()
        """When the connection and its present phase began, in loop time."""
        self.blocked_since = 0.0
        """The loop time since which a response has been waiting for a slow client, or 0 if none is
        waiting."""
        self._blocked_bytes = 0

    @property
    def application(self) -> str:
        """The application of the latest request with a valid key. If it is empty, no request has
        had any effect."""
        raise NotImplementedError

    @property
    def database(self) -> str:
        """The database to which the latest request was charged, if any."""
        return ""

    @property
    def anonymous(self) -> bool:
        return not self.application

    @property
    def unserved(self) -> bool:
        """Whether the gateway has no work in progress for this client. A part of the next request
        may have arrived."""
        return False

    @property
    def idle(self) -> bool:
        """Whether no request is in flight, as far as this side knows."""
        return False

    @property
    def _unsent(self) -> int:
        """The bytes of responses that wait outside the transport."""
        return 0

    @property
    def unread_bytes(self) -> int:
        """The bytes of responses that a slow client has not read yet."""
        return self.transport.get_write_buffer_size() + self._unsent if self.blocked_since else 0

    def too_slow(self, until: float) -> bool:
        """Whether the client has read less than :data:`RATE` requires by this loop time."""
        taken = self._blocked_bytes - self.transport.get_write_buffer_size()
        return bool(self.blocked_since) and taken <= RATE * (until - self.blocked_since)

    def _is_stuck(self, before: float) -> bool:
        """Whether a client at :data:`RATE` would have read what waits, by this loop time."""
        return bool(self.blocked_since) and self.blocked_since + self._blocked_bytes / RATE < before

    def leave(self) -> None:
        """End the connection after the requests that have begun, because the worker is stopping."""

    def redirect(self) -> None:
        """End the connection if it keeps a load balancer from sending its client elsewhere."""

    def make_room(self) -> None:
        """End the connection as soon as that loses no request, because the listener is full."""

    def check_timeouts(self, now: float) -> None:
        """End the connection if it has exceeded a timeout. ``now`` is the loop time."""

    def pause_writing(self) -> None:
        self._input.pause_writing()
        self.blocked_since = self._loop.time()
        self._blocked_bytes = self.transport.get_write_buffer_size()
        if self.unread_bytes > _LARGE:
            self._owner.limit_unread()

    def resume_writing(self) -> None:
        self._input.resume_writing()
        self.blocked_since = 0.0
