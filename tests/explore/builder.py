"""Drives an explored world to the state in which a story begins.

It uses only the real engine's own steps, so every initial state is reachable. All earlier messages
have been delivered, except those that the story chooses to keep in flight.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import evolve

from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.node import Config, Node
from protocol.wire.messages import Dropped, Heartbeat, Message
from protocol.wire.records import Origin, Position
from tests.explore.steps import NEVER
from tests.explore.world import FOUNDS, Action, Bounds, World

CLUSTER: Final = "c"
ENOUGH: Final = Bounds(timers=1000, crashes=1000, failures=1000, direct=1000)
Lost = Callable[[int, int, Message], bool]
NOTHING_LOST: Final[Lost] = lambda _from, _to, _message: False  # noqa: E731 (a default, named)

EVERYTHING: Final[Lost] = lambda _from, _to, _message: True  # noqa: E731


class Builder:
    """A world and its current state. Nodes are numbered from 0; node 0 is the peer ``p1``."""

    def __init__(self, nodes: int, replication_factor: int, *, unknown_peers: bool = False) -> None:
        """``unknown_peers``: no node knows another one before it gets a message of it."""
        peers = tuple(f"p{number}" for number in range(1, nodes + 1))
        configs = tuple(
            Config(
                peer,
                host=f"h{peer[1:]}",
                known=() if unknown_peers else peers,
                cluster=CLUSTER,
                health_interval=NEVER,
                replication_factor=replication_factor,
                hibernation_timeout=60 * SECOND,
            )
            for peer in peers
        )
        self.world = World(configs)
        self.nodes = range(nodes)
        self.state = self.world.new(ENOUGH)

    @property
    def under_way(self) -> int:
        return self.state.sent

    def do(self, action: Action) -> None:
        self.state = self.world.after(self.state, action)

    def found(self) -> None:
        """Let the first node bootstrap the cluster, and the others join it."""
        self.do(Action("boot", 0, FOUNDS))
        self.boot(*self.nodes[1:])
        self.exchange_heartbeats(*self.everyone())

    def boot(self, *nodes: int) -> None:
        for node in nodes:
            self.do(Action("boot", node))

    def query(self, node: int) -> None:
        """Send a client's query to this node."""
        self.state = self.world.bounded(self.state, evolve(ENOUGH, queries=(node,)))
        self.do(Action("query", node))

    def meet(self, node: int, other: int) -> None:
        """``node`` connects to ``other``, and its heartbeat is under way."""
        peer = self.world.peers[other]
        self.state = self.world.given(
            self.state, node, ("connected", other), lambda now: ip.PeerConnected(now, peer)
        )

    def exchange_heartbeats(self, *pairs: tuple[int, int], lost: tuple[int, ...] = ()) -> None:
        """Deliver a heartbeat from each ``node`` to its ``other``, twice, so that each also learns
        whom the other sees as live. Messages to the nodes in ``lost`` are dropped."""
        for _ in range(2):
            for node, other in pairs:
                self.meet(node, other)
            self.settle(lambda _from, to, _message: to in lost)

    def everyone(self) -> tuple[tuple[int, int], ...]:
        return tuple((a, b) for a in self.nodes for b in self.nodes if a != b)

    def settle(self, lost: Lost = NOTHING_LOST) -> int:
        """Deliver all messages that are not ``lost``, oldest first, and all due outcomes, until
        none is left. Returns the bits of all messages that were in flight meanwhile."""
        table, passed = self.world.cache.messages, 0
        while True:
            outside = self.world.outsides[self.state.outside]
            due = [effect for effect in outside.due if self.world.can(outside, effect)]
            passed |= self.state.sent
            if self.state.sent:
                number = (self.state.sent & -self.state.sent).bit_length() - 1
                self.state = self.state._replace(sent=self.state.sent & ~(1 << number))
                sender, to, message = table.all[number]
                if not lost(sender, to, message) and self.world.up(self.state, to):
                    self.do(Action("message", to, number))
            elif due:
                self.do(Action("outcome", due[0].node, due[0]))
            else:
                return passed

    def drop(self, which: Lost = EVERYTHING) -> None:
        """Lose all messages under way, or ``which`` of them."""
        for number, message in enumerate(self.world.cache.messages.all):
            if self.state.sent >> number & 1 and which(*message):
                self.state = self.state._replace(sent=self.state.sent & ~(1 << number))

    def late(self, messages: int) -> None:
        """Put these messages under way too: late, or once more."""
        self.state = self.state._replace(sent=self.state.sent | messages)

    def deadline(self, node: int) -> None:
        self.do(Action("deadline", node))

    def pass_due(self, node: int) -> None:
        """Let those of the node's deadlines pass that are due now."""
        self.order(node, ip.Tick)

    def until(
        self, node: int, there: Callable[[Node], bool], lost: Lost | None = NOTHING_LOST
    ) -> None:
        """Let the node's deadlines pass, one by one, until ``there`` holds. Messages that this
        causes arrive at once, except those that are ``lost``. None: they are left under way."""
        for _ in range(100):
            if there(self.engine(node)):
                return
            self.deadline(node)
            if lost is not None:
                self.settle(lost)
        raise AssertionError(f"{self.world.peers[node]} never comes to where the story begins")

    def pause(self, node: int, other: int) -> None:
        """Pause a node until it sees no peer as live except ``other``. The peers do not notice."""
        self.drop()
        self.meet(other, node)
        table, later = (
            self.world.cache.messages,
            self.world.cache.all[self.state.nodes[node]].now + 4 * NEVER,
        )
        sender, _to, beat = table.all[self.state.sent.bit_length() - 1]
        self.drop()
        peer = self.world.peers[sender]
        self.state = self.world.given(
            self.state, node, ("paused", other), lambda _now: ip.Received(later, peer, beat)
        )
        self.drop(lambda _from, _to, message: isinstance(message, Heartbeat))

    def crash(self, node: int) -> None:
        self.do(Action("crash", node))

    def wipe(self, node: int) -> None:
        self.state = self.world.wiped(self.state, node)

    def settle_except(self, held: Lost) -> None:
        """As :meth:`settle`, but the ``held`` messages stay in flight."""
        self.late(self.settle(held))
        self.drop(lambda sender, to, message: not held(sender, to, message))

    def request_restore(self, node: int) -> None:
        """An operator on this node restores the database to its beginning."""
        (incarnation,) = self.engine(node).state.records
        origin = Origin(incarnation, Position(1, 0))
        self.order(node, lambda now: ip.Restore(now, 0, incarnation, origin, f"key {node}"))

    def drop_database(self, incarnation: str, nodes: tuple[int, ...]) -> None:
        """Drop the database: these nodes get the message, and its process ends."""
        self._remember("dropped", incarnation)
        for node in nodes:
            sender = nodes[0] if node != nodes[0] else nodes[1]
            self.late(self.world.cache.messages.bit(sender, node, Dropped(incarnation)))
        self.settle()

    def order(self, node: int, make: Callable[[int], ip.Input]) -> None:
        """An operator gives this node a command."""
        self.state = self.world.given(self.state, node, make, make)

    def request_drop(self, node: int, incarnation: str) -> None:
        """An operator requests the drop on this node."""
        self._remember("drop_requested", incarnation)
        self.order(node, lambda now: ip.DropDatabase(now, 0, incarnation))

    def _remember(self, field_name: str, incarnation: str) -> None:
        """Add the incarnation to a set in the history."""
        outside = self.world.outsides[self.state.outside]
        history = outside.history._replace(
            **{field_name: getattr(outside.history, field_name) | {incarnation}}
        )
        self.state = self.state._replace(
            outside=self.world.number(outside._replace(history=history))
        )

    def engine(self, node: int) -> Node:
        """A copy of the node's engine, for inspection."""
        return self.world.cache.engine(node, self.state.nodes[node])
