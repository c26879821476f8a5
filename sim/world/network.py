"""The simulated network between machines.

Every message of an engine passes through ``protocol.wire.codec``, so the codec is tested too. A
direct stream is FIFO, but gossip may be reordered. A cut link affects both the nodes and their
rqlited processes. Held messages arrive when the hold ends, however late. Machines with different
swarm keys never reach each other.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Protocol

from attrs import frozen

from protocol.inputs import PeerConnected, Received
from protocol.wire.messages import HealthReport, Message
from sim import timings
from sim.streams import between
from sim.world import wire
from sim.world.environment import Environment
from sim.world.site import NodeHandle, Settings, Site

Link = tuple[str, str]
"""One direction between two machines, as the names (from, to)."""


@frozen
class Conditions:
    """The quality of the network. ``loss`` is the fraction of messages that are lost, and ``twice``
    that of gossip messages that are duplicated. ``slowest`` is the longest delay in µs, or 0 for
    the usual one."""

    loss: float = 0.0
    twice: float = 0.0
    slowest: int = 0


NORMAL: Final = Conditions()


class Endpoint(Protocol):
    """A machine as the network sees it."""

    name: str
    peer: str
    settings: Settings

    @property
    def node(self) -> NodeHandle | None: ...


class Network:
    """Carries messages between the nodes. ``twins`` maps a peer id to the machine on which a second
    process may run under that id (P63)."""

    def __init__(
        self, world: Environment, machines: Mapping[str, Endpoint], twins: Mapping[str, Endpoint]
    ) -> None:
        self.conditions = NORMAL
        self._machines = machines
        self._twins = twins
        self._schedule = world.schedule
        self._groups = world.groups
        self._cuts: dict[Link, int] = {}
        """Each link that is cut → the number of faults that currently cut it."""
        self._holds: dict[Link, int] = {}
        """Each link whose messages are held back → the number of faults that currently hold
        them."""
        self._held: list[tuple[Link, bytes, bool]] = []
        self._last_arrival: dict[Link, int] = {}
        """Link → when the newest message of its direct stream arrives. The next one arrives no
        earlier."""
        self._rng = world.streams["network"]
        self._broadcast_links: dict[str, tuple[Link, ...]] = {}
        """Machine → the links to all other machines of its swarm. They are cached at its first
        broadcast, which is safe because a swarm never changes."""

    # Messages.

    def send(self, sender: Site, to: str, message: Message) -> None:
        """Send a message over the direct stream to one peer. Nothing happens if the sender's swarm
        has no such machine."""
        if (link := self._link(sender, to)) is not None:
            self._transmit(link, wire.encode(message), ordered=True)

    def report(self, sender: Site, to: str, report: HealthReport) -> None:
        """Send a health report to one peer. On a link without faults or backlog it arrives at once,
        because its receiver dates it only to the second, and scheduling and encoding every report
        would double the cost of simulating an idle cluster."""
        if (link := self._link(sender, to)) is None:
            return
        is_backlogged = self._last_arrival.get(link, 0) > self._schedule.now + timings.HOP[1]
        if self.conditions is not NORMAL or link in self._holds or is_backlogged:
            self._transmit(link, wire.encode(report), ordered=True)
        elif (node := self._receiving_node(link)) is not None:
            node.feed(Received, sender.peer, report)

    def _link(self, sender: Site, to: str) -> Link | None:
        """Return the link to a peer, or None if the sender's swarm has no such machine."""
        receiver = self._machine_of(to) if to in self._twins else self._machines.get(to)
        if receiver is None or not self._can_communicate(sender, receiver):
            return None
        return sender.name, receiver.name

    def _machine_of(self, peer: str) -> Endpoint:
        """Of the two machines that have this peer id, return the one that gets the peer's messages.
        That is the duplicate (the twin) while its node runs, and otherwise the original."""
        twin = self._twins[peer]
        return twin if twin.node is not None and twin.node.alive else self._machines[peer]

    def broadcast(self, sender: Site, message: Message) -> None:
        """Send a message as gossip to all other machines of the sender's swarm."""
        outgoing = self._broadcast_links.get(sender.name)
        if outgoing is None:
            others = [
                machine
                for machine in self._machines.values()
                if self._can_communicate(sender, machine)
            ]
            outgoing = self._broadcast_links[sender.name] = tuple(
                (sender.name, machine.name) for machine in others
            )
        if outgoing:
            data = wire.encode(message)
            for link in outgoing:
                self._transmit(link, data, ordered=False)

    @staticmethod
    def _can_communicate(first: Site | Endpoint, other: Endpoint) -> bool:
        """Return whether two machines can exchange messages, which needs the same swarm key and
        different peer ids. A node ignores messages that carry its own signature (P63)."""
        return first.settings.swarm == other.settings.swarm and first.peer != other.peer

    def _transmit(self, link: Link, data: bytes, ordered: bool) -> None:
        if link in self._groups.cut:
            return
        if self._holds and link in self._holds:
            self._held.append((link, data, ordered))
            return
        conditions = self.conditions
        random = self._rng.random
        if conditions.loss and random() < conditions.loss:
            return
        self._schedule_arrival(link, data, ordered)
        if not ordered and conditions.twice and random() < conditions.twice:
            self._schedule_arrival(link, data, ordered)

    def _schedule_arrival(self, link: Link, data: bytes, ordered: bool) -> None:
        slowest = self.conditions.slowest
        hop = timings.HOP
        schedule = self._schedule
        at = schedule.now + between(self._rng, (hop[0], slowest) if slowest > hop[1] else hop)
        if ordered:
            at = self._last_arrival[link] = max(self._last_arrival.get(link, 0), at)
        schedule.at(at, self._arrive, link, data)

    def _arrive(self, link: Link, data: bytes) -> None:
        if (node := self._receiving_node(link)) is not None:
            node.feed(Received, self._machines[link[0]].peer, wire.decode(data))

    def _receiving_node(self, link: Link) -> NodeHandle | None:
        """Return the node at the receiving end of this link, or None if that node is not up or the
        link is cut."""
        node = self._machines[link[1]].node
        listens = node is not None and node.alive and node.booted and link not in self._groups.cut
        return node if listens else None

    # Connections.

    def up(self, name: str) -> None:
        """Connect a node that has just booted to all nodes that are up. Both sides of each
        connection are notified."""
        machine = self._machines[name]
        for other in self._machines.values():
            if self._can_communicate(machine, other):
                self._connect_soon(machine, other)

    def _connect_soon(self, first: Endpoint, other: Endpoint) -> None:
        self._schedule.after(between(self._rng, timings.CONNECT), self._connected, first, other)

    def _connected(self, first: Endpoint, other: Endpoint) -> None:
        cut = self._groups.cut
        if (first.name, other.name) in cut or (other.name, first.name) in cut:
            return
        nodes = (first.node, other.node)
        if all(node is not None and node.alive and node.booted for node in nodes):
            for node, peer in zip(nodes, (other.peer, first.peer), strict=True):
                assert node is not None
                node.feed(PeerConnected, peer)

    # Faults.

    def cut(self, links: Iterable[Link]) -> None:
        """Drop all traffic on these links, including messages in flight. A link works again once
        :meth:`reconnect` has been called as often as this method."""
        self._count_faults(self._cuts, links, 1)

    def reconnect(self, links: Iterable[Link]) -> None:
        links = list(links)
        self._count_faults(self._cuts, links, -1)
        machines = self._machines
        for first, other in sorted({(min(link), max(link)) for link in links}):
            if self._can_communicate(machines[first], machines[other]):
                self._connect_soon(machines[first], machines[other])

    def hold(self, links: Iterable[Link]) -> None:
        """Hold back the messages on these links. They are delivered once :meth:`release` has been
        called as often as this method."""
        self._count_faults(self._holds, links, 1)

    def release(self, links: Iterable[Link]) -> None:
        self._count_faults(self._holds, links, -1)
        held, self._held = self._held, []
        for link, data, ordered in held:
            self._transmit(link, data, ordered)

    def heal(self) -> None:
        """End all faults of the network. Messages that were held arrive now."""
        self.conditions = NORMAL
        self._holds.clear()
        self.reconnect([link for link, times in self._cuts.items() for _ in range(times)])
        self.release(())

    def _count_faults(self, counts: dict[Link, int], links: Iterable[Link], by: int) -> None:
        """Add ``by`` to each link's number of faults in ``counts``. If those are the cuts, also let
        the Raft groups react."""
        for link in links:
            counts[link] = max(0, counts.get(link, 0) + by)
            if not counts[link]:
                del counts[link]
        if counts is self._cuts:
            self._groups.cut.clear()
            self._groups.cut.update(counts)
            self._groups.disturbed()


def links(side: tuple[str, ...], everybody: Iterable[str], direction: str) -> list[Link]:
    """Return the links between the machines of ``side`` and all other machines. ``direction``
    selects those that lead ``out`` of ``side``, ``in`` to it, or ``both``."""
    rest = [name for name in everybody if name not in side]
    outgoing = [(first, other) for first in side for other in rest]
    incoming = [(other, first) for first in side for other in rest]
    return {"out": outgoing, "in": incoming, "both": outgoing + incoming}[direction]
