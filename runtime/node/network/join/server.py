"""Gives the cluster's secret to a machine that proves a join token, on ``node.join_listen``.

This is not part of the gateway, for two reasons. The gateway may have the operator's certificate
or a proxy, which a token cannot pin. And its port is public, while this one is open only to the
cluster's own network, so that a leaked token is useless elsewhere.

A connection has one request, ``POST /v1/join/<expiry>/<proof>``. The response is a
:class:`Welcome`, or one line of text with the reason.
"""

from __future__ import annotations

import hmac
import re
import socket
from collections.abc import Callable
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, Final

import msgspec
import structlog
import trio

from protocol.wire.versions import Versions
from runtime.common.machine import clock
from runtime.common.settings import tls_pair
from runtime.common.settings.kinds import Address
from runtime.common.settings.load import Settings
from runtime.node.network.cluster_ca import ClusterCa, der
from runtime.node.network.join.tokens import LIFETIME_S, Token

PATH: Final = "/v1/join"
PROOF: Final = "X-Torpor-Proof"
NEW_TOKEN: Final = "for a new one, run `torpor node token` on a node"
_REQUEST: Final = re.compile(rb"POST %b/([0-9]{1,12})/([0-9a-f]{64}) HTTP/1\.1\r\n" % PATH.encode())
_HEAD_BYTES: Final = 4096
_CONNECTIONS: Final = 32
_WITHIN_S: Final = 10.0
_PAUSE_S: Final = 0.05
"""The pause in seconds after each accepted connection. Each handshake takes some milliseconds of
the engine's event loop, and anybody can request one."""

log = structlog.stdlib.get_logger("join")


class Welcome(msgspec.Struct, frozen=True):
    """The response to a machine with a valid join token. It has the secrets, addresses and settings
    with which that machine sets up its node."""

    secret: bytes
    """The contents of the file ``identity/cluster.secret``."""
    peers: list[str]
    """The multiaddrs of the responding node."""
    settings: list[str]
    """The settings that all nodes should share, in the form that ``--set`` takes."""
    history_secret: bytes
    """The keys that encrypt the cluster's backup, concatenated. It is empty if the cluster has no
    bucket."""
    versions: Versions
    """The release and the protocol versions of the responding node. Later releases may only add
    fields to this message, so that any joining machine can read this one."""


def invitation(
    ca: ClusterCa, secret: bytes, at: Address, lifetime_s: float = LIFETIME_S
) -> dict[str, Any]:
    """Issue a join token from the cluster's current ``secret``. The result has the ``token``, the
    ``url`` of the join port ``at``, the time at which the token ``expires`` (Unix seconds), and the
    ``command`` with which a machine joins."""
    token = Token.issue(secret, ca.hash, round(clock.now() + lifetime_s))
    url = f"https://{at}"
    command = f"torpor join {url} --token {token.text}"
    return {"url": url, "token": token.text, "expires": token.expires, "command": command}


def instructions(
    settings: Settings, ca: ClusterCa, issued: dict[str, Any] | None, gateway: Address
) -> str:
    """Return the instructions that ``torpor init`` prints. ``issued`` is the result of
    :func:`invitation`, or None if machines cannot join. ``gateway`` is the address at which clients
    reach this node."""
    text = ""
    if issued is not None:
        text += f"\nTo add a machine, run this on it before {_utc(issued['expires'])}:\n\n"
        text += f"  {issued['command']}\n"
    if settings.gateway.uses_cluster_ca:
        text += "\nTo log in from elsewhere, with a key from `torpor key create`:\n\n"
        text += f"  torpor login https://{gateway} --ca-hash sha256:{ca.hash}\n"
    return text


class JoinServer:
    """Serves one node's join port, and sends a :class:`Welcome` to each machine that proves a valid
    token.

    Args:
        listener: The bound socket, which this object closes.
        host: The address at which other machines reach this one.
        ca: The cluster's CA.
        secret: Returns the cluster's current secret.
        welcome: Returns what a new node gets; None while this node is syncing, since it may have
            missed a rotation that has ended the token.
        admitted: Is called with the address of each machine that is sent a welcome.
        preshared: Returns the preshared token that is valid now, if any.
    """

    def __init__(
        self,
        listener: socket.socket,
        host: str,
        ca: ClusterCa,
        secret: Callable[[], bytes],
        welcome: Callable[[], Welcome | None],
        admitted: Callable[[str], None],
        preshared: Callable[[], Token | None] = lambda: None,
    ) -> None:
        self._listener = listener
        self._address = Address(host, listener.getsockname()[1])
        self._ca = ca
        self._secret = secret
        self._welcome = welcome
        self._admitted = admitted
        self._preshared = preshared

    def invitation(self, lifetime_s: float = LIFETIME_S) -> dict[str, Any]:
        """Issue a token with which a machine can join through this node. The result is that of the
        function :func:`invitation`."""
        return invitation(self._ca, self._secret(), self._address, lifetime_s)

    async def run(self) -> None:
        """Serve until cancelled."""
        slots = trio.Semaphore(_CONNECTIONS)
        with trio.socket.from_stdlib_socket(self._listener) as listener:
            async with trio.open_nursery() as nursery:
                while True:
                    await slots.acquire()
                    try:
                        connection, (host, *_) = await listener.accept()
                    except OSError:  # The client has left, or no file descriptor is free just now.
                        slots.release()
                    else:
                        nursery.start_soon(self._serve, connection, host, slots.release)
                    await trio.sleep(_PAUSE_S)

    async def _serve(
        self, connection: trio.socket.SocketType, host: str, done: Callable[[], None]
    ) -> None:
        try:
            with connection, trio.move_on_after(_WITHIN_S):
                await self._exchange(trio.SocketStream(connection), host)
        except trio.BrokenResourceError, OSError:
            pass
        except Exception:
            # A request, which anybody can send without a token, must never end the node.
            log.exception("join failed", machine=host)
        finally:
            done()

    async def _exchange(self, plain: trio.SocketStream, host: str) -> None:
        # Issue a certificate for this connection alone, so that a proof cannot be replayed.
        pair = self._ca.issue([self._address.host])
        stream = trio.SSLStream(plain, tls_pair.context(pair), server_side=True)
        head = b""
        while b"\r\n\r\n" not in head and len(head) < _HEAD_BYTES:
            if not (more := await stream.receive_some(_HEAD_BYTES)):
                return
            head += more
        await stream.send_all(self._respond(head, der(pair), host))
        await stream.aclose()

    def _respond(self, head: bytes, certificate: bytes, host: str) -> bytes:
        if (request_line := _REQUEST.match(head)) is None:
            return _response(HTTPStatus.NOT_FOUND, b"this port is only for `torpor join`")
        expires = int(request_line[1])
        token = (
            Token.issue(self._secret(), self._ca.hash, expires) if expires else self._preshared()
        )
        if token is None or not hmac.compare_digest(
            token.request_proof(certificate).encode(), request_line[2]
        ):
            reason = "the token is wrong, or older than the last rotation of the cluster's secret"
        elif not token.is_preshared and token.expires <= clock.now():
            reason = f"the token expired at {_utc(token.expires)}"
        elif (welcome := self._welcome()) is None:
            later = (
                b"it is still syncing with its cluster; try again, or use another node. If half of "
                b"the machines or more are lost, first run `torpor node retire PEER` there for each"
            )
            return _response(HTTPStatus.SERVICE_UNAVAILABLE, later)
        else:
            body = msgspec.json.encode(welcome)
            self._admitted(host)
            return _response(HTTPStatus.OK, body, token.response_proof(certificate, body))
        log.warning("join rejected", machine=host, because=reason)
        return _response(HTTPStatus.FORBIDDEN, f"{reason}; {NEW_TOKEN}".encode())


def _utc(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"


def _response(status: HTTPStatus, body: bytes, proof: str = "") -> bytes:
    head = f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Length: {len(body)}\r\n"
    return f"{head}{PROOF}: {proof}\r\nConnection: close\r\n\r\n".encode() + body
