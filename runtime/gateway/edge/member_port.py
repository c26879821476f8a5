"""Accepts the links of other nodes' gateways.

A link is a TLS connection over which another gateway forwards calls to this one. Links arrive at a
listening socket of their own, which accepts only gateways whose certificates were signed by known
nodes, and reads nothing from others. A call that arrives here is forwarded again only if it asks
for a relay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final, cast

from runtime.common.trust.tls import fingerprint_of
from runtime.gateway.edge.accepted import Accepted, Owner
from runtime.gateway.routing.link import IDLE_S, Answer, IncomingLink

KEEP_ALIVE_S: Final = 4 * IDLE_S
"""An incoming link on which nothing has arrived for this long is aborted. The other gateway closes
an idle link much earlier, unless its machine is down."""


class MemberPort:
    """Tracks the connections from other nodes' gateways, and which certificates are trusted.
    ``answer`` runs the calls that those gateways forward."""

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        self.trusted: frozenset[bytes] = frozenset()
        self.connections: set[MemberConnection] = set()

    def trust(self, fingerprints: Iterable[bytes]) -> None:
        """Trust only the gateways whose certificates have these fingerprints from now on, and abort
        the connections of all others."""
        self.trusted = frozenset(fingerprints)
        for connection in [*self.connections]:
            if connection.fingerprint not in self.trusted:
                connection.transport.abort()


class MemberConnection(IncomingLink, Accepted):
    """A connection from another node's gateway, after its TLS handshake. It is aborted at once
    unless that gateway's certificate is trusted."""

    def __init__(self, port: MemberPort, owner: Owner) -> None:
        IncomingLink.__init__(self, port.answer, owner.tasks)
        Accepted.__init__(self, owner)
        self.fingerprint = b""
        self._port = port

    @property
    def application(self) -> str:
        return "(gateway)"

    def check_timeouts(self, now: float) -> None:
        if self.has_received:
            self.has_received = False
            self.since = now
        elif now - self.since > KEEP_ALIVE_S:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.fingerprint = fingerprint_of(transport.get_extra_info("ssl_object"))
        if self.fingerprint in self._port.trusted:
            super().connection_made(transport)
            self._port.connections.add(self)
            self._owner.began(self)
        else:
            self.transport.abort()

    def data_received(self, data: bytes) -> None:
        # An unknown gateway may have sent data with its handshake. It can arrive here before the
        # connection has ended.
        if self.fingerprint in self._port.trusted:
            super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._port.connections.discard(self)
        self._owner.ended(self)
        super().connection_lost(exc)
