"""The interfaces between a listener and its connections: :class:`Owner` is the listener's side, and
:class:`Accepted` is the base class of all connections."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

from runtime.gateway.edge.parse_budget import InputBuffer, ParseBudget

RATE: Final = 32 << 10
"""The minimum speed, in bytes a second, at which a client must send a request or read a response. A
transfer may take the client timeout, plus the time that its bytes need at this speed."""
_LARGE: Final = 1 << 20
"""When a slow client leaves more than this many bytes unread, the listener checks its memory limit
for unread responses at once, because the next periodic check could come too late."""


class Owner(Protocol):
    """What a connection needs from the listener that has accepted it, and that counts it towards
    its connection limit."""

    budget: ParseBudget
    tasks: set[asyncio.Task[None]]
    """The tasks that answer requests. A stopping server waits for them."""

    def began(self, connection: Accepted) -> None: ...

    def ended(self, connection: Accepted) -> None: ...

    def limit_unread(self) -> None: ...


class Accepted(asyncio.Protocol):
    """The base class of all accepted connections: HTTP, WebSocket, and links from other gateways.
    Unless a subclass overrides the defaults, a connection never counts as idle, so a full listener
    does not close it for being unused."""

    transport: asyncio.Transport
    _input: InputBuffer

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.created_at = self.since = self._loop.time()
        """``created_at`` is when the connection was opened, and ``since`` is when its current phase
        (such as waiting for a request) began. Both are times on the event loop's clock."""
        self.blocked_since = 0.0
        """The loop time since which a response has been waiting for a slow client, or 0 if none is
        waiting."""
        self._blocked_bytes = 0

    @property
    def application(self) -> str:
        """The application of the latest request with a valid key on this connection. It is empty if
        the client has never authenticated, in which case none of its requests has had any
        effect."""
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
        """Whether the connection has no request in progress, and no part of a new request has
        arrived."""
        return False

    @property
    def _unsent(self) -> int:
        """The number of response bytes that have not been passed to the transport yet."""
        return 0

    @property
    def unread_bytes(self) -> int:
        """The number of response bytes that the worker holds for this client while writing is
        blocked, or 0 if writing is not blocked."""
        return self.transport.get_write_buffer_size() + self._unsent if self.blocked_since else 0

    def too_slow(self, until: float) -> bool:
        """Return whether writing is blocked, and the client has since read no faster than
        :data:`RATE` bytes a second, measured up to the loop time ``until``."""
        bytes_read = self._blocked_bytes - self.transport.get_write_buffer_size()
        return bool(self.blocked_since) and bytes_read <= RATE * (until - self.blocked_since)

    def _is_stuck(self, before: float) -> bool:
        """Return whether writing is still blocked, although a client that reads :data:`RATE` bytes
        a second would have emptied the buffer by the loop time ``before``."""
        return bool(self.blocked_since) and self.blocked_since + self._blocked_bytes / RATE < before

    def leave(self) -> None:
        """End the connection after the requests that have begun, because the worker is stopping."""

    def redirect(self) -> None:
        """Close the connection if it is long-lived, like a WebSocket, so that a load balancer can
        send its client to another node. This is called when the node is degraded."""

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
