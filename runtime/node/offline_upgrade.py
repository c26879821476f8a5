"""Keeps a node from being upgraded alone, if its upgrade needs all nodes to stop (P75).

Once the engine has booted on such a data directory, the old release refuses it. If the other nodes
still ran, this release would stop too, and the node would be down under both. So before it changes
anything, the node connects to its peers, each of which responds with a heartbeat.
"""

from __future__ import annotations

from typing import Final

import trio

from protocol.inputs import Input, Received
from protocol.wire.messages import Heartbeat
from protocol.wire.versions import ClusterVersion, Versions, mismatch, upgrades_offline
from runtime import __version__
from runtime.common.settings.load import Settings
from runtime.node.network.addresses import PeerAddress
from runtime.node.network.book import FILE, AddressBook
from runtime.node.network.identity import Identity
from runtime.node.network.network import Network
from runtime.node.version_file import WrongRelease

SILENCE: Final = 5.0
"""The seconds after which the peers count as stopped, if none of them has said that it serves."""


def is_due(stored: ClusterVersion) -> bool:
    """Return whether a start on a data directory with this row begins an offline upgrade."""
    return upgrades_offline(Versions(), stored.active or stored.prepared)


def check_peers(
    stored: ClusterVersion, settings: Settings, identity: Identity, listen: tuple[PeerAddress, ...]
) -> None:
    """Raise :class:`WrongRelease` if a peer still serves with a release that cannot run beside this
    one. Also raises ``CannotListen``."""
    cluster = trio.run(_serving_versions, settings, identity, listen)
    if cluster is not None and (reason := mismatch(Versions(__version__), cluster)):
        raise WrongRelease(
            f"{reason}. Nothing was changed, so this node can go back to Torpor {stored.release}"
        )


async def _serving_versions(
    settings: Settings, identity: Identity, listen: tuple[PeerAddress, ...]
) -> Versions | None:
    """Return the versions of the first peer that has an active one, or None after ``SILENCE``."""
    book = AddressBook(
        settings.node.data_dir / FILE, identity.peer, settings.discovery.bootstrap_peers
    )
    peers = book.peers()
    if not peers:
        return None
    announced: list[Versions] = []
    has_announced = trio.Event()

    def offer(event: Input) -> bool:
        match event:
            case Received(message=Heartbeat(versions=versions)) if versions.active:
                announced.append(versions)
                has_announced.set()
            case _:
                pass
        return True

    network = Network(
        identity,
        listen,
        book,
        offer=offer,
        known=lambda: peers,
        max_connections=settings.node.max_connections,
        discovery_interval=settings.discovery.discovery_interval,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(network.run)
        with trio.move_on_after(SILENCE):
            await has_announced.wait()
        nursery.cancel_scope.cancel()
    return announced[0] if announced else None
