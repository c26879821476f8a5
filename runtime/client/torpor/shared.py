"""What all DB-API connections of a process share for one cluster.

Django closes its connection after each page, and a program may have an engine for each tenant. So
the sockets, the certificates and the list of silent gateways have to outlive a connection. Keys are
not kept here, so nothing grows with the number of tenants or tokens.
"""

from __future__ import annotations

import atexit
import ssl
import sys
from collections.abc import Sequence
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


# Threads agree on one entry through `setdefault`. A lock could be held at the time of a fork.
_clusters: Final[dict[tuple[object, ...], Cluster]] = {}
_contexts: Final[dict[str, ssl.SSLContext]] = {}


def cluster_of(peers: Sequence[str], tls: ssl.SSLContext | None) -> Cluster:
    """Return this process's state for these gateways. Raises ValueError for a malformed address."""
    identity = (*peers, tls)
    if identity not in _clusters:
        tls = tls or default_tls(peers)
        # With a limit on sockets, writers that wait for a lock could block its holder's commit.
        transport = Transport(tls, connections=sys.maxsize)
        _clusters.setdefault(identity, Cluster(Gateways(peers), tls, transport))
        atexit.register(transport.close)
    return _clusters[identity]


def trusting(ca: str | None) -> dict[str, ssl.SSLContext]:
    """Return the arguments with which a client trusts only the CA in this file, or none if there
    is no file. The file is read once. Raises ValueError if that fails."""
    if not ca:
        return {}
    if ca not in _contexts:
        try:
            _contexts.setdefault(ca, ssl.create_default_context(cafile=ca))
        except OSError as error:
            raise ValueError(f"cannot read a CA's certificate from {ca}: {error}") from None
    return {"tls": _contexts[ca]}


class SharedClient(Client):
    """A client that has only its application, key and timeout to itself."""

    def __init__(
        self,
        app: str,
        peers: Sequence[str],
        key: str,
        *,
        timeout: float,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        cluster = cluster_of(peers, tls)
        super().__init__(app, peers, key, timeout=timeout, tls=cluster.tls)
        self._gateways = cluster.gateways
        self._transport = cluster.transport

    def disconnect(self) -> None:
        """Leave the sockets open for the next connection."""
