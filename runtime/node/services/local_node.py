"""The node as its features see it: the engine, the other nodes, and the other features."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import trio
from msgspec import Struct

from protocol.cluster.liveness import is_live
from protocol.effects import Answer, Write
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import DatabaseRequest, Input
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.records import Record
from runtime.common.operations.declaration import Operation, Rejected
from runtime.common.settings.node_names import Names
from runtime.node.network.network import Network
from runtime.node.services.service import Handler, Request, Service, handlers_of
from torpor.node_names import with_names


class LocalNode:
    """What all features of one node share.

    Args:
        state: The engine's state. Features only read it, and change it through :meth:`operate`.
        clock: Returns the engine's time, in microseconds.
        feed: Gives the engine an input.
    """

    def __init__(
        self,
        state: NodeState,
        clock: Callable[[], int],
        feed: Callable[[Input], None],
        network: Network,
        data_dir: Path,
    ) -> None:
        self.state: Final = state
        self.peer: Final = state.config.peer
        self.clock: Final = clock
        self.feed: Final = feed
        self.network: Final = network
        self.data_dir: Final = data_dir
        self.names: Final = Names(lambda: state.known, {})
        self.services: Final[list[Service]] = []
        self.handlers: Final[dict[str, Handler]] = {}
        """The handlers of all services, keyed by the name of the operation that each one runs."""
        self.on_record: Final[list[Callable[[str], None]]] = []
        """Callbacks that get the incarnation of each record that was added, changed or removed."""
        self._requests = 0
        self._waiting: dict[int, tuple[trio.Event, list[Answer]]] = {}

    # The features.

    def add(self, *services: Service) -> None:
        """Register services and their handlers with this node. Call this only before the node
        starts."""
        for service in services:
            self.services.append(service)
            for name, handler in handlers_of(service):
                assert name not in self.handlers, f"{name} has two handlers"
                self.handlers[name] = handler

    async def call[A: Struct](self, operation: Operation[A], arguments: A, request: Request) -> Any:
        """Run the handler of an operation, and return its result. Nothing is authorized or audited
        here, so a handler can use this for a step that belongs to another feature. Raises
        :class:`Rejected`."""
        return await self.handlers[operation.name](arguments, request)

    # The engine.

    def stored(self, writes: Iterable[Write]) -> None:
        """Call the :attr:`on_record` callbacks for each database record among the rows that a step
        of the engine has written to the store."""
        for write in writes:
            kind, _, incarnation = write.key.partition("/")
            for callback in self.on_record if kind == "record" else ():
                callback(incarnation)

    async def operate(self, make: Callable[[int], Input]) -> Answer:
        """Feed an operator's input to the engine, and return the engine's answer. ``make`` builds
        the input from a new request number. These numbers are negative, so that they cannot collide
        with those of gateway workers."""
        self._requests -= 1
        request = self._requests
        arrived, answers = self._waiting[request] = trio.Event(), list[Answer]()
        try:
            self.feed(make(request))
            await arrived.wait()
            return answers[0]
        finally:
            del self._waiting[request]

    async def command(self, make: Callable[[int], Input]) -> str:
        """As :meth:`operate`, but return only the answer's text. Raises :class:`Rejected` if the
        answer is an error."""
        names = self.names.shown()  # Read the names first, because the input may retire a node.
        answer = await self.operate(make)
        detail = with_names(answer.detail, names)
        if answer.problem is not None:
            raise Rejected(detail, answer.problem)
        return detail

    def answered(self, answer: Answer) -> None:
        """Pass the engine's answer to the call of :meth:`operate` that waits for it. The answer is
        ignored if that call has been cancelled."""
        if (waiting := self._waiting.get(answer.request)) is not None:
            arrived, answers = waiting
            answers.append(answer)
            arrived.set()

    async def wake(self, record: Record) -> Answer:
        """Wake a database with the same request that a gateway sends for a client's query, and
        return the engine's answer."""
        app = record.creation.app
        name = record.creation.name
        return await self.operate(lambda n: DatabaseRequest(0, n, app, name, creates=False))

    # Databases.

    def records(self, app: str, name: str) -> list[Record]:
        """Return the records of the databases with this name. There can be several if both parts of
        a split cluster have created it. Raises :class:`Rejected` if there is none."""
        try:
            records = [*self.state.living(DatabaseName(app, name).internal)]
        except InvalidName:
            records = []
        if not records:
            raise Rejected(
                f"no database {app}/{name} is known here; torpor databases lists those that are",
                "no-such-database",
            )
        return sorted(records, key=lambda record: record.incarnation)

    def record(self, app: str, name: str, incarnation: str = "") -> Record:
        """Return the record of the database with this name, preferring one that has not lost the
        name to another (is not quarantined). If ``incarnation`` is given, only that incarnation
        matches. Raises :class:`Rejected` if none does."""
        records = self.records(app, name)
        if incarnation:
            records = [record for record in records if record.incarnation == incarnation]
        if not records:
            raise Rejected(
                f"no incarnation {incarnation} of this name is known here", "no-such-database"
            )
        return next((record for record in records if record.phase != "quarantined"), records[0])

    # The other nodes.

    def live(self) -> set[str]:
        """Return the peer ids of the live nodes, this one included."""
        return live(self.state, self.clock())

    def coordinates(self, candidates: Iterable[str] | None = None) -> bool:
        """Return whether this node is to do a background job that only one node has to do.

        The coordinator is the live node with the lowest peer id among the ``candidates``, such as
        a database's members, or else among all nodes. A syncing node leaves its jobs undone,
        because its directory may be old.

        This is no lock. Nodes can disagree about who is live, so a job must be harmless when two
        nodes do it.
        """
        state = self.state
        peers = state.known if candidates is None else {*candidates}
        if state.syncing or self.peer not in peers:
            return False
        turn = Turn(state, self.clock())
        return not any(peer < self.peer and is_live(turn, peer) for peer in peers)

    def peer_named(self, text: str) -> str:
        """Return the peer id for a node's name or peer id. Raises :class:`Rejected`."""
        if text in self.state.known or text in self.state.retired:
            return text
        matching_peers = self.names.meant(text)
        if not matching_peers:
            raise Rejected(f"{text} is not a known node; torpor nodes lists the known ones")
        if len(matching_peers) > 1:
            choices = " or ".join(self.names.shown()[peer] for peer in matching_peers)
            raise Rejected(f"{len(matching_peers)} nodes are called {text}: write {choices}")
        return matching_peers[0]


def live(state: NodeState, now: int) -> set[str]:
    """Return the peer ids of the nodes that are live at the engine's time ``now``."""
    turn = Turn(state, now)
    return {peer for peer in state.known if is_live(turn, peer)}
