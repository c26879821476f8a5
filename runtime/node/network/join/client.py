"""Requests the cluster's secret from a node. Nothing here writes to the disk."""

from __future__ import annotations

import hmac
import http.client
import socket
import ssl
from contextlib import closing
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import msgspec

from protocol.wire import versions
from runtime import __version__
from runtime.node.network.addresses import parse
from runtime.node.network.join.server import PATH, PROOF, Welcome
from runtime.node.network.join.tokens import Token
from torpor import pins

_BODY_BYTES: Final = 1 << 20
_WHICH_URL: Final = "use the URL that `torpor node token` prints"


class NotJoined(Exception):
    """This machine has not joined. The text is one line: the cause and what to do."""


class NotYet(NotJoined):
    """No node at the URL can admit a machine now, but one may later."""


def request(url: str, token: Token) -> tuple[Welcome, str]:
    """Request the cluster's secrets and settings from the node at ``url``. The proof of ``token``
    is sent only after that node has shown the certificate authority that the token pins. A
    preshared token pins none, so only the node's proof of that token identifies the cluster.

    Returns:
        The node's response, and this machine's own address on the connection to it.

    Raises:
        NotJoined: The node is not reachable, is not of the token's cluster, or rejects the token.
            It is also raised if this release does not fit the cluster, or if this machine cannot
            reach that node's libp2p port.
    """
    host, port = address(url)
    try:
        authority = pins.presented(host, port)
        if not token.is_preshared and (shown := pins.hash_of(authority)) != token.ca_hash:
            raise NotJoined(
                f"{url} is not a node of the token's cluster: its CA has the hash {shown[:16]}…, "
                f"and the token pins {token.ca_hash[:16]}…; {_WHICH_URL}"
            )
        welcome, own_host = _exchange(url, host, port, authority, token)
    except ssl.SSLCertVerificationError as error:
        raise NotJoined(
            f"{url} cannot prove that it is a node of the token's cluster "
            f"({error.verify_message}); check the URL, and the clocks of both machines"
        ) from None
    except ssl.SSLError, http.client.HTTPException, ValueError:
        raise NotYet(f"{url} is not a node's port for joining; {_WHICH_URL}") from None
    except OSError as error:
        raise NotYet(
            f"{url} is not reachable ({error.strerror or 'timed out'}); check that its node "
            f"runs, and that port {port} is open to this machine"
        ) from None
    if mismatch := versions.mismatch(versions.Versions(__version__), welcome.versions):
        raise NotJoined(mismatch)
    _check_reachable(welcome.peers)
    return welcome, own_host


def address(url: str) -> tuple[str, int]:
    """Return the host and the port of a node's URL. Raises :class:`NotJoined`."""
    try:
        parts = urlsplit(url)
        if parts.scheme == "https" and parts.hostname and parts.port:
            return parts.hostname, parts.port
    except ValueError:
        pass
    raise NotJoined(f"the URL is not https://host:port; {_WHICH_URL}")


def _exchange(url: str, host: str, port: int, authority: str, token: Token) -> tuple[Welcome, str]:
    context = ssl.create_default_context(cadata=authority)
    # Any node with a certificate from the cluster's CA is accepted, under any address.
    context.check_hostname = False
    connection = http.client.HTTPSConnection(host, port, timeout=pins.TIMEOUT_S, context=context)
    with closing(connection):
        connection.connect()
        assert isinstance(connection.sock, ssl.SSLSocket)
        certificate = connection.sock.getpeercert(binary_form=True) or b""
        own_host = connection.sock.getsockname()[0]
        connection.request("POST", f"{PATH}/{token.expires}/{token.request_proof(certificate)}")
        response = connection.getresponse()
        body = response.read(_BODY_BYTES)
        proof = response.getheader(PROOF)
    if proof is None:
        raise NotJoined(f"{url} is a gateway for clients; {_WHICH_URL}")
    if response.status != HTTPStatus.OK:
        reason = "".join(filter(str.isprintable, body[:300].decode(errors="replace")))
        kind = NotYet if response.status == HTTPStatus.SERVICE_UNAVAILABLE else NotJoined
        raise kind(f"{url} has rejected this machine: {reason}")
    if not hmac.compare_digest(proof.encode(), token.response_proof(certificate, body).encode()):
        raise NotJoined(
            f"{url} does not have the cluster's current secret, and may be a retired machine; "
            f"{_WHICH_URL}"
        )
    try:
        return msgspec.json.decode(body, type=Welcome), own_host
    except msgspec.MsgspecError as error:
        raise NotJoined(
            f"the response of {url} is not understood ({error}); install the release of Torpor "
            "that it runs"
        ) from None


def _check_reachable(peers: list[str]) -> None:
    """Raise :class:`NotJoined` unless one of these multiaddrs accepts a connection. Without this
    check the new node would start, and wait for its cluster without saying why."""
    failure = "it has no address"
    for peer in filter(None, map(parse, peers)):
        try:
            socket.create_connection((peer.host, peer.port), pins.TIMEOUT_S).close()
        except OSError as error:
            failure = f"{peer.host}, port {peer.port}: {error.strerror or error}"
        else:
            return
    raise NotJoined(
        f"that node is not reachable where it listens for other nodes ({failure}); open that "
        "port to this machine, or correct node.advertise_host there"
    )
