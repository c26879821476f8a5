"""Limits the requests in flight in a worker and the memory of their bodies, and cancels requests.

A request holds one unit of the pool of requests, and the bytes of a large body. Long polls and
WebSockets count there too, because each takes a connection. A request is charged to its database as
soon as that is known, which for a key of all databases may be only after its body has arrived.
"""

from __future__ import annotations

from typing import Final

from runtime.common.requests.calls import Ticket
from runtime.common.requests.shares import Report, Shares, Tenant

BODIES: Final = 512 << 20
"""The most memory, in bytes, that the bodies of all large requests in one worker may take
together."""
MANAGEMENT: Final = "(management)"
"""The database name to which administrative requests, such as revocations, are charged. If they
were charged to the database that they concern, its own traffic could get them rejected."""


class Admission:
    """Counts the requests in flight in one worker, and rejects those beyond a tenant's fair share.
    ``limit`` is the size of the main pool. Essential requests (steps of transactions, and
    administrative requests) can fall back on a small extra pool."""

    def __init__(self, limit: int, report: Report) -> None:
        self.requests = Shares("requests in flight", limit, report)
        self.bodies = Shares("memory for request bodies", BODIES, report)
        self._essential = Shares("requests in flight", max(4, limit // 6), report)
        """The extra pool for essential requests for which ``requests`` has no room."""
        self._sockets = Shares("WebSockets", max(1, limit // 2), report)
        """Limits WebSockets to half of the ``requests`` pool, in which they also count, so that
        room remains for the requests that they send."""
        self._tickets: set[Ticket] = set()

    def enter(self, ticket: Ticket) -> None:
        """Count a request as in flight until :meth:`leave`. Raises :class:`ApiError` (``busy``)."""
        tenant = ticket.tenant
        if self.requests.try_take(tenant):
            ticket.pool = self.requests
        elif ticket.essential and self._essential.try_take(tenant):
            ticket.pool = self._essential
        else:
            raise self.requests.rejection(tenant)
        self._tickets.add(ticket)

    def leave(self, ticket: Ticket) -> None:
        """Release the request's place in its pool, and the memory counted for its body. Does
        nothing if the request is not in flight."""
        if ticket.pool is None:
            return
        tenant = ticket.tenant
        ticket.pool.release(tenant)
        if ticket.bytes:
            self.bodies.release(tenant, ticket.bytes)
        ticket.pool = None
        ticket.bytes = 0
        self._tickets.remove(ticket)

    def hold(self, ticket: Ticket, size: int) -> None:
        """Count ``size`` more bytes of a request's body until :meth:`leave`. Raises
        :class:`ApiError` (``busy``)."""
        if ticket.pool is not None:
            self.bodies.take(ticket.tenant, size)
            ticket.bytes += size

    def readmit(self, ticket: Ticket, name: str) -> None:
        """Release a request and admit it again, charged to the database ``name``. This is needed
        when its body shows that the first guess of its database or priority was wrong. Raises
        :class:`ApiError` (``busy``)."""
        if ticket.pool is not None:
            size = ticket.bytes
            self.leave(ticket)
            ticket.tenant = ticket.tenant[0], name
            self.enter(ticket)
            self.hold(ticket, size)

    def open_socket(self, tenant: Tenant) -> None:
        """Count a WebSocket until :meth:`close_socket`. Raises :class:`ApiError` (``busy``)."""
        self._sockets.take(tenant)
        if not self.requests.try_take(tenant):
            self._sockets.release(tenant)
            raise self.requests.rejection(tenant)

    def close_socket(self, tenant: Tenant) -> None:
        self._sockets.release(tenant)
        self.requests.release(tenant)

    def cancel(self, app: str, name: str, because: str) -> None:
        """Mark all requests in flight for this database as cancelled, with the reason ``because``.
        Each one ends at its next check (see :attr:`Ticket.cancelled`)."""
        for ticket in self._tickets:
            if (ticket.tenant[0], ticket.database) == (app, name):
                ticket.cancelled = because
