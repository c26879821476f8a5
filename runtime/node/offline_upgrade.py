"""Keeps a node from being upgraded alone, if its upgrade needs all nodes to stop (P75).

Once the engine has booted on such a data directory, the old release refuses it. If the other nodes
still ran, this release would stop too, and the node would be down under both. So before it changes
anything, the node connects to its peers, each of which responds with a heartbeat.
"""

from __future__ import annotations

import socket
from typing import Final

import trio
from attrs import evolve

from protocol.inputs import Input, Received
from protocol.wire.messages import Heartbeat
from protocol.wire.versions import UNKNOWN, ClusterVersion, Versions, mismatch, upgrades_offline
from runtime import __version__
from runtime.common.settings import logs
from runtime.common.settings.load import Settings
from runtime.node import version_file
from runtime.node.network.addresses import PeerAddress, parse
from runtime.node.network.book import FILE, AddressBook
from runtime.node.network.identity import Identity
from runtime.node.network.network import Network

SILENCE: Final = 5.0
"""The seconds for which the node waits for the heartbeat of a peer that serves."""


def is_due(stored: ClusterVersion) -> bool:
    """Return whether a start on a data directory with this row begins an offline upgrade."""
    return upgrades_offline(Versions(), stored.active or stored.prepared)


def check_peers(settings: Settings, identity: Identity, listen: tuple[PeerAddress, ...]) -> None:
    """Raise ``WrongRelease`` if this start begins an offline upgrade, and the peers still serve
    with the old release, or may do so. The store must be open, which repairs ``version.json``."""
    data_dir = settings.node.data_dir
    stored = version_file.check(data_dir)
    if stored is None or not is_due(stored):
        return
    book = AddressBook(data_dir / FILE, identity.peer, settings.discovery.bootstrap_peers)
    if not book.peers():
        return
    # The network's log would bury the one line of a rejected start.
    logs.configure(evolve(settings.logging, level="error"), identity.peer)
    peers = _Peers()
    network = Network(
        identity,
        listen,
        book,
        offer=peers.offer,
        known=book.peers,
        max_connections=settings.node.max_connections,
        discovery_interval=settings.discovery.discovery_interval,
    )
    trio.run(peers.await_heartbeat, network)
    reason = mismatch(Versions(__version__), peers.serving)
    # Peers that cannot be reached may serve behind a partition. But one that has connected without
    # a heartbeat is being upgraded too, and one whose port is closed has stopped.
    if not peers.has_connected and not any(_is_closed(book, peer) for peer in book.peers()):
        reason = (
            f"Torpor {__version__} cannot run beside Torpor {stored.release}, and reaches no other "
            f"machine to see that it has stopped; start again once one is reachable, or delete "
            f"{data_dir / FILE} if all are gone"
        )
    if reason:
        raise version_file.WrongRelease(
            f"{reason}. Nothing was changed, so this node can go back to Torpor {stored.release}"
        )


class _Peers:
    """Takes the engine's place as the receiver of the network's events."""

    def __init__(self) -> None:
        self.has_connected = False
        self.serving = UNKNOWN
        """The versions of a peer that serves, if one has announced them."""
        self._has_announced = trio.Event()

    def offer(self, event: Input) -> bool:
        self.has_connected = True
        if isinstance(event, Received) and isinstance(event.message, Heartbeat):
            if event.message.versions.active:
                self.serving = event.message.versions
                self._has_announced.set()
        return True

    async def await_heartbeat(self, network: Network) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(network.run)
            with trio.move_on_after(SILENCE):
                await self._has_announced.wait()
            nursery.cancel_scope.cancel()


def _is_closed(book: AddressBook, peer: str) -> bool:
    """Return whether the peer's machine rejects connections to its port."""
    for address in filter(None, map(parse, book.addresses(peer))):
        try:
            socket.create_connection((address.host, address.port), SILENCE).close()
        except ConnectionRefusedError:
            return True
        except OSError:
            continue
    return False
