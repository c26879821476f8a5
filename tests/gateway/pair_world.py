"""Two gateways: one whose node has the database, and one that sends queries there."""

from __future__ import annotations

import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from attrs import frozen

from protocol.workers import Hop, TrustGateways
from runtime.common.requests.calls import Call, Caller
from runtime.common.sql import work as messages
from runtime.common.sql.messages import Request, Statement
from runtime.gateway.routing import link
from runtime.node.network.certificates import Certificate, provide
from tests.gateway.gateway_world import World, gateway
from tests.ports import free_port

SECRET = bytes(range(32))


USERS = ("one", "users")
GREETING = link.HEADER.pack(0, link.Kind.HELLO, 0)
"""The first frame that a gateway sends to another gateway that it trusts."""


def call_frame() -> bytes:
    """The bytes with which a gateway reads from the database ``users`` of another one."""
    request = Request([Statement("SELECT 1", "select")], database="users")
    message = messages.pack(Call(Caller("one"), "0" * 16, "", b"", 30, 30), request, 0)
    return link.HEADER.pack(len(message), link.Kind.CALL, 1) + message


def certificate(directory: Path, name: str, secret: bytes = SECRET) -> Certificate:
    identity = directory / f"identity-{name}"
    identity.mkdir(mode=0o700)
    return provide(identity, secret, name)


@frozen
class Pair:
    """A gateway whose node is no member, and a member's."""

    outside: World
    member: World

    def node_requests(self) -> tuple[int, int]:
        """How often each has requested a route to the database."""
        return len(self.outside.engine.ways()), len(self.member.engine.ways())


@asynccontextmanager
async def pair(
    certificates: list[Certificate],
    url: str,
    *,
    trusted: bool = True,
    cold_reads: bool = False,
    **config: float,
) -> AsyncIterator[Pair]:
    outside, member, _third = certificates
    async with (
        gateway(certificate=outside, cold_reads=cold_reads, **config) as one,
        gateway({USERS: url}, certificate=member, cold_reads=cold_reads) as other,
    ):
        one.engine.hops[USERS] = [(other.hop,)]
        if trusted:
            other.host.send(None, TrustGateways(None, (outside.fingerprint,)))
        yield Pair(one, other)


def nobody(certificates: list[Certificate]) -> Hop:
    """The gateway of a machine that is dead."""
    return Hop("gone", f"127.0.0.1:{free_port()}", certificates[2].fingerprint)


def exchange(host: str, port: int, request: bytes, context: ssl.SSLContext | None) -> bytes:
    """The first bytes that a server sends; none, if it ends the connection instead."""
    with socket.create_connection((host, port), timeout=20) as connection:
        try:
            stream = context.wrap_socket(connection) if context else connection
            with stream:
                stream.sendall(request)
                return stream.recv(4096)
        except ssl.SSLError, ConnectionError:
            return b""
