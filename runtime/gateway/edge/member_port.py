"""Accepts queries that the gateways of other nodes forward.

They come to a listening socket of their own, from nodes that do not have the client's database. It
accepts only TLS, and only gateways whose certificates were signed by known nodes; it reads nothing
from others. A query that arrives here is forwarded again only if it asks for a relay (F93).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from uvicorn.config import Config
from uvicorn.server import ServerState

from runtime.gateway.api.endpoint import Application
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.websocket import Owner
from runtime.gateway.tls import fingerprint_of

KEEP_ALIVE_S: Final = 120
"""Much longer than the other side keeps an idle connection (``hops.IDLE_S``)."""


class MemberPort:
    """The connections of other gateways. ``client_timeout``: seconds for the head of a request."""

    def __init__(self, app: Application, client_timeout: float) -> None:
        self.app = app
        self.client_timeout = client_timeout
        self.trusted: frozenset[bytes] = frozenset()
        self.connections: set[MemberConnection] = set()

    def trust(self, fingerprints: Iterable[bytes]) -> None:
        """Accept queries only from these gateways from now on."""
        self.trusted = frozenset(fingerprints)
        for connection in [one for one in self.connections if one.fingerprint not in self.trusted]:
            connection.transport.abort()


class MemberConnection(Connection):
    """One connection, after its handshake."""

    def __init__(self, port: MemberPort, config: Config, state: ServerState, owner: Owner) -> None:
        super().__init__(config, state, port.app, port.client_timeout, owner)
        self.keep_alive_s = KEEP_ALIVE_S
        self.fingerprint = b""
        self._port = port

    def connection_made(self, transport: asyncio.Transport) -> None:
        super().connection_made(transport)
        self.fingerprint = fingerprint_of(transport.get_extra_info("ssl_object"))
        if self.fingerprint in self._port.trusted:
            self._port.connections.add(self)
        else:
            transport.abort()

    def data_received(self, data: bytes) -> None:
        # An unknown gateway may have sent data with its handshake. It can arrive here before the
        # connection has ended.
        if self.fingerprint in self._port.trusted:
            super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._port.connections.discard(self)
        super().connection_lost(exc)
