"""Admits the requests of a worker to its pools, and cancels them.

A request holds one unit of the pool of requests, and the bytes of a large body. Long polls and
WebSockets count there too, because each takes a connection. A request is charged to its database as
soon as that is known, which for a key of all databases may be only after its body has arrived.
"""

from __future__ import annotations

from typing import Final

from runtime.common.requests.calls import Ticket
from runtime.common.requests.shares import Report, Shares, Tenant

BODIES: Final = 512 << 20
"""The most bytes that the large requests of a worker may have together."""
MANAGEMENT: Final = "(management)"
"""Takes the place of the database in the tenant of a revocation or another administrative request,
so that the database which it is about cannot keep it out."""


class Admission:
    """The requests in flight in one worker. ``limit`` is their number, without those that are
    essential."""

    def __init__(self, limit: int, report: Report) -> None:
        self.requests = Shares("requests in flight", limit, report)
        self.bodies = Shares("memory for request bodies", BODIES, report)
        self._essential = Shares("requests in flight", max(4, limit // 6), report)
        """Takes the essential requests for which the first pool has no room."""
        self._sockets = Shares("WebSockets", max(1, limit // 2), report)
        """Sockets may have only half of the first pool, so that their own requests find room."""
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
        """Give back all that a request holds. Does nothing if it holds nothing."""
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
        """Admit a request again, now that more is known of it, and charge it to the database
        ``name``. Raises :class:`ApiError` (``busy``)."""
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
        """Cancel all requests for this database. See :attr:`Ticket.cancelled`."""
        for ticket in self._tickets:
            if (ticket.tenant[0], ticket.database) == (app, name):
                ticket.cancelled = because
