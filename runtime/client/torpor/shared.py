"""What all DB-API connections of a process share for one cluster.

Django closes its connection after each page, and a program may have an engine for each tenant. So
the sockets, the certificates and the list of gateways that do not respond have to outlive a
connection. Keys are not kept here, so nothing grows with the number of tenants or tokens.
"""

from __future__ import annotations

import atexit
import ssl
from collections.abc import Hashable, Sequence
from typing import Final

from attrs import frozen

from torpor.blocking import Client
from torpor.blocking_transport import Transport
from torpor.policy import Gateways
from torpor.sockets import default_tls


@frozen
class Cluster:
    gateways: Gateways
    tls: ssl.SSLContext | None
    transport: Transport


# Entries are added with `setdefault`, so that racing threads get the same one. No lock is used,
# because a lock that is held during a fork would never be released in the child.
_clusters: Final[dict[tuple[object, ...], Cluster]] = {}
_contexts: Final[dict[str, ssl.SSLContext]] = {}


def cluster_of(peers: Sequence[str], tls: ssl.SSLContext | None) -> Cluster:
    """Return the gateway order, TLS context and transport that all of this process's connections to
    these gateways share. Raises ValueError for a malformed address."""
    identity = (*peers, tls)
    if identity not in _clusters:
        tls = tls or default_tls(peers)
        # The number of sockets is unlimited. Otherwise writers that wait for a database's write
        # lock could occupy all sockets, and the lock's holder could not send its commit.
        transport = Transport(tls, connections=None)
        _clusters.setdefault(identity, Cluster(Gateways(peers), tls, transport))
        atexit.register(transport.close)
    return _clusters[identity]


def trusting(ca: str | None) -> dict[str, ssl.SSLContext]:
    """Return the keyword arguments that make a client trust only the CA in the file ``ca``, or an
    empty dict if no file is given. Each file is read once. Raises ValueError if it cannot be
    read."""
    if not ca:
        return {}
    if ca not in _contexts:
        try:
            _contexts.setdefault(ca, ssl.create_default_context(cafile=ca))
        except OSError as error:
            raise ValueError(f"cannot read a CA's certificate from {ca}: {error}") from None
    return {"tls": _contexts[ca]}


def identity_of(client: Client) -> Hashable:
    """Return a value that is equal for two clients only if they have the same gateways, application
    and key, require the same schema, and treat blocks alike."""
    return client._gateways.peer_set, client._headers  # pyright: ignore[reportPrivateUsage]


class SharedClient(Client):
    """A client that shares its sockets and its knowledge of the gateways with the process's other
    clients of the same gateways. Only its application, key and options are its own."""

    def __init__(
        self,
        app: str,
        peers: Sequence[str],
        key: str,
        *,
        timeout: float,
        tls: ssl.SSLContext | None = None,
        ignore_blocks: bool = False,
    ) -> None:
        cluster = cluster_of(peers, tls)
        super().__init__(
            app, peers, key, timeout=timeout, tls=cluster.tls, ignore_blocks=ignore_blocks
        )
        self._gateways = cluster.gateways
        self._transport = cluster.transport

    def disconnect(self) -> None:
        """Do nothing, because other connections of this process share the sockets."""
