"""The state space of the explorer: nodes, messages in flight, pending outcomes and Raft groups.

A state is an immutable value. An action returns a new state, or raises a violation. These actions
may happen in any order, as often as the bounds allow:

- A message is delivered, possibly twice. A lost message is one that is never delivered.
- A pending start, snapshot, removal of voters or stop succeeds or fails.
- A node's next timer fires. Its clock moves only then, so clocks may differ by any amount.
- A node crashes with its rqlited, or boots from its rows.
- A client sends a query.

Left to the simulator (``sim.world``): late responses from gates and probes, queries in
flight in a worker, and followers that lag.

There are three reductions, all lossless: a message that changes nothing is not delivered,
indistinguishable states are merged (``tests.explore.steps``), and equal messages in flight are one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Final, NamedTuple

from attrs import evolve, frozen

from protocol import effects as fx
from protocol import inputs as ip
from protocol.node import Config
from protocol.wire.records import LogEnd
from sim.violation import Violation
from tests.explore.group import NOTHING, Group
from tests.explore.history import History, called_current, newest, record_event, written
from tests.explore.steps import WORKER, Step, StepCache

APP: Final = "myapp"
NAME: Final = "users"
FOUNDS: Final = "founds"
"""Marks a boot whose process bootstraps the cluster (P60)."""
_FAILED: Final[dict[str, ip.Cause]] = {
    "bootstrap": "disk",
    "ready": "crashed",
    "exit": "killed",
    "missing": "data_missing",
}


@frozen
class Bounds:
    """How often something may happen along one path."""

    timers: int = 0
    """Deadlines that pass."""
    crashes: int = 0
    again: int = 0
    """Messages that arrive once more."""
    failures: int = 0
    """Outcomes that fail."""
    direct: int = 0
    """Writes that no gate reports, such as a batch that arrives after its request has timed out."""
    queries: tuple[int, ...] = ()
    """The nodes that get one query each."""
    reads: tuple[int, ...] = ()
    """The nodes at which a client wants the newest rows, without waking the database, once each."""
    down: tuple[int, ...] = ()
    """The nodes that take no action at all."""


class Due(NamedTuple):
    """The pending outcome of an effect."""

    node: int
    what: str
    incarnation: str
    run: int
    joins: bool = False
    """A start that makes it a voter."""
    removal: tuple[int, tuple[str, ...]] = (0, ())
    """The epoch of a removal, and its voters."""
    voters: tuple[str, ...] = ()
    generation: int = 1
    """The node ids that a bootstrap writes, and for which generation."""


class Outside(NamedTuple):
    """Everything outside the nodes and the network. ``left``: the unused bounds."""

    groups: tuple[Group, ...] = ()
    due: tuple[Due, ...] = ()
    left: Bounds = Bounds()
    history: History = History()


class State(NamedTuple):
    """``nodes``: a snapshot's number for each node. ``sent``: the bits of the messages in flight.
    ``outside``: the number of an :class:`Outside`."""

    nodes: tuple[int, ...]
    sent: int
    outside: int


class Action(NamedTuple):
    """``what`` happens at ``node``; ``which``: the message's number, or the outcome that is due."""

    what: str
    node: int
    which: Any = None


class World:
    def __init__(self, configs: tuple[Config, ...]) -> None:
        self.configs = configs
        self.peers = tuple(config.peer for config in configs)
        self.cache = StepCache(configs)
        self.outsides: list[Outside] = []
        self._numbers: dict[Outside, int] = {}
        self.decisions: list[tuple[str, fx.Decision]] | None = None
        """Collects decisions while a counterexample is printed; None during a search."""

    def new(self, bounds: Bounds) -> State:
        """The state in which no node has ever run."""
        downs = tuple(self.cache.down(node, 0, {}) for node in range(len(self.peers)))
        return State(downs, 0, self.number(Outside(left=bounds)))

    def number(self, outside: Outside) -> int:
        found = self._numbers.get(outside)
        if found is None:
            found = self._numbers[outside] = len(self.outsides)
            self.outsides.append(outside)
        return found

    def bounded(self, state: State, bounds: Bounds) -> State:
        return state._replace(
            outside=self.number(self.outsides[state.outside]._replace(left=bounds))
        )

    def up(self, state: State, node: int) -> bool:
        return bool(self.cache.all[state.nodes[node]].blob)

    # What can happen.

    def actions(self, state: State) -> Iterator[Action]:
        outside = self.outsides[state.outside]
        left = outside.left
        cache = self.cache
        for node, snapshot in enumerate(state.nodes):
            now = cache.all[snapshot]
            if node in left.down:
                continue
            if not now.blob:
                yield Action("boot", node)
                continue
            bits = state.sent & cache.messages.to[node] & ~cache.idle[snapshot]
            while bits:
                lowest = bits & -bits
                yield Action("message", node, lowest.bit_length() - 1)
                if left.again:
                    yield Action("again", node, lowest.bit_length() - 1)
                bits ^= lowest
            if left.timers and now.deadline:
                yield Action("deadline", node)
            if left.crashes:
                yield Action("crash", node)
            if node in left.queries:
                yield Action("query", node)
            if node in left.reads:
                yield Action("read", node)
        for due in outside.due:
            if self.can(outside, due):
                yield Action("outcome", due.node, due)
            if left.failures and due.what != "missing":
                yield Action("failure", due.node, due)
        if left.direct:
            for group in outside.groups:
                for node in sorted(group.voters):
                    if group.quorum and group.runs[node]:
                        yield Action("direct", node, group.incarnation)

    @staticmethod
    def can(outside: Outside, due: Due) -> bool:
        """Whether a due outcome can come now. A start gets ready only while a majority of the
        voters runs, and only if it is one of them or joins."""
        if due.what != "ready":
            return True
        group = next(
            other
            for other in outside.groups
            if other.incarnation == due.incarnation and other.runs[due.node]
        )
        return group.quorum and (due.joins or due.node in group.voters)

    # What happens.

    def after(self, state: State, action: Action) -> State:
        """The next state. Raises Violation if the action violates an invariant."""
        node, snapshot = action.node, state.nodes[action.node]
        outside = self.outsides[state.outside]
        left = outside.left
        if action.what in ("message", "again"):
            if action.what == "again":
                outside = outside._replace(left=evolve(left, again=left.again - 1))
            return self._arrived(state, outside, node, action.which, action.what == "again")
        match action.what:
            case "deadline":
                used = outside._replace(left=evolve(left, timers=left.timers - 1))
                return self._took(state, used, node, self.cache.tick(node, snapshot))
            case "boot":
                return self._took(
                    state, outside, node, self.cache.boot(node, snapshot, action.which == FOUNDS)
                )
            case "crash":
                used = outside._replace(left=evolve(left, crashes=left.crashes - 1))
                return self._crashed(state, used, node)
            case "query":
                used = outside._replace(
                    left=evolve(
                        left, queries=tuple(other for other in left.queries if other != node)
                    )
                )
                return self._queried(state, used, node)
            case "read":
                reads = tuple(other for other in left.reads if other != node)
                return self._read(state, outside._replace(left=evolve(left, reads=reads)), node)
            case "direct":
                groups = tuple(
                    g.write() if g.incarnation == action.which and g.runs[node] else g
                    for g in outside.groups
                )
                used = outside._replace(left=evolve(left, direct=left.direct - 1), groups=groups)
                return state._replace(outside=self.number(used))
            case "outcome":
                return self._outcome(state, outside, action.which, True)
            case "failure":
                used = outside._replace(left=evolve(left, failures=left.failures - 1))
                return self._outcome(state, used, action.which, False)
            case _:
                raise AssertionError(action)

    def _arrived(
        self, state: State, outside: Outside, node: int, number: int, again: bool
    ) -> State:
        sender, _to, message = self.cache.messages.all[number]
        peer, snapshot = self.peers[sender], state.nodes[node]
        step = self.cache.step(node, snapshot, number, lambda now: ip.Received(now, peer, message))
        if step.after == snapshot and not (
            step.actions or step.events or step.sends or step.broken
        ):
            self.cache.idle[snapshot] |= 1 << number
            return state
        kept = state if again else state._replace(sent=state.sent & ~(1 << number))
        return self._took(kept, outside, node, step)

    def given(self, state: State, node: int, key: Any, make: Callable[[int], ip.Input]) -> State:
        """The next state after an input that no search uses; ``key`` names it."""
        step = self.cache.step(node, state.nodes[node], key, make)
        return self._took(state, self.outsides[state.outside], node, step)

    def _took(self, state: State, outside: Outside, node: int, step: Step) -> State:
        """The world after a step: with the messages that it sent, and with everything that its
        actions led to at once."""
        if self.decisions is not None:
            self.decisions += [(self.peers[node], decision) for decision in step.decisions]
        if step.broken is not None:
            raise step.broken
        nodes = (*state.nodes[:node], step.after, *state.nodes[node + 1 :])
        state = State(nodes, state.sent | step.sends, -1)
        if step.events:
            history = outside.history
            for event in step.events:
                number = event.generation.number - (event.what == "published")
                group = self.group(outside, event.incarnation, number)
                history = record_event(history, node, self.peers, event, group)
            outside = outside._replace(history=history)
        for action in step.actions:
            state, outside = self._do(state, outside, node, action)
        return state._replace(outside=self.number(outside))

    def _more(self, state: State, outside: Outside, node: int, step: Step) -> tuple[State, Outside]:
        state = self._took(state, outside, node, step)
        return state, self.outsides[state.outside]

    def _do(
        self, state: State, outside: Outside, node: int, action: fx.Action
    ) -> tuple[State, Outside]:
        snapshot = state.nodes[node]
        match action:
            case fx.Start():
                return state, self._started(outside, node, action)
            case fx.Probe(incarnation, run, token, strong):
                group = self.group_at(outside, incarnation, node)
                ok = group.runs[node] == run and (group.quorum or not strong)
                facts = (
                    ok,
                    group.applied[node],
                    ok and group.leads(node),
                    group.names(),
                )
                step = self.cache.step(
                    node,
                    snapshot,
                    ("probed", *facts, token),
                    lambda now: ip.Probed(now, incarnation, run, token, *facts),
                )
                return self._more(state, outside, node, step)
            case fx.Snapshot(incarnation, run):
                return state, self._owe(outside, Due(node, "snapshot", incarnation, run))
            case fx.RemoveVoters(incarnation, run, epoch, voters):
                due = Due(node, "removal", incarnation, run, removal=(epoch, voters))
                return state, self._owe(outside, due)
            case fx.Contents(_, incarnation, run):
                applied = self.group_at(outside, incarnation, node).applied[node]
                reading = (incarnation, run, applied, b"alike")
                step = self.cache.step(
                    node,
                    snapshot,
                    ("contents", *reading),
                    lambda now: ip.ContentsRead(now, *reading),
                )
                return self._more(state, outside, node, step)
            case fx.Terminate(incarnation, run):
                due = tuple(
                    effect
                    for effect in outside.due
                    if (effect.node, effect.incarnation) != (node, incarnation)
                )
                return state, self._owe(
                    outside._replace(due=due), Due(node, "exit", incarnation, run)
                )
            case fx.ReadLogEnd(request, _, incarnation, generation):
                has = self.group(outside, incarnation, generation).applied[node]
                end = None if has == NOTHING else LogEnd(generation, 2, has)
                read = ip.LogEndRead(0, request, incarnation, end)
                step = self.cache.step(node, snapshot, read, lambda now: evolve(read, now=now))
                return self._more(state, outside, node, step)
            case fx.RemoveReplica(_, incarnation):
                return state, self._grouped(
                    outside, self.group_at(outside, incarnation, node).wipe(node)
                )
            case fx.Answer(problem=None):
                return self._written(state, outside, node)
            case fx.SealedCopy(incarnation=incarnation, open=True):
                record = self.cache.engine(node, snapshot).state.records[incarnation]
                group = self.group(outside, incarnation, record.generation.number)
                called_current(outside.history, node, self.peers, group)
                return state, outside
            case _:
                return state, outside

    def _started(self, outside: Outside, node: int, start: fx.Start) -> Outside:
        number = start.generation.number
        group = self.group(outside, start.incarnation, number)
        if (node, start.incarnation, number) in outside.history.fenced:
            raise Violation("H5", f"{self.peers[node]} starts a generation that it has ended")
        if self.group_at(outside, start.incarnation, node).runs[node]:
            raise Violation(
                "one-process", f"two rqlited of {start.incarnation} on {self.peers[node]}"
            )
        if start.mode == "restart" and group.applied[node] == NOTHING:
            return self._owe(outside, Due(node, "missing", start.incarnation, start.run))
        history = outside.history
        if start.mode == "bootstrap":
            if start.node_id in history.ran:
                raise Violation("P12", f"{self.peers[node]} bootstraps {start.incarnation} again")
            ids = tuple(node_id for node_id, _address in start.voters)
            due = Due(
                node, "bootstrap", start.incarnation, start.run, voters=ids, generation=number
            )
            return self._owe(outside, due)
        outside = outside._replace(history=history._replace(ran=history.ran | {start.node_id}))
        outside = self._grouped(outside, group.start(node, start.run, start.node_id))
        return self._owe(
            outside, Due(node, "ready", start.incarnation, start.run, bool(start.join))
        )

    def _outcome(self, state: State, outside: Outside, due: Due, well: bool) -> State:
        node, incarnation, run = due.node, due.incarnation, due.run
        outside = outside._replace(due=tuple(effect for effect in outside.due if effect != due))
        group = self.group_at(outside, incarnation, node)
        given: ip.Input
        match due.what:
            case "ready" if well:
                group = group.ready(node)
                facts = (
                    group.applied[node],
                    group.names(),
                    group.leads(node),
                )
                given = ip.ProcessReady(0, incarnation, run, *facts)
            case "bootstrap" if well:
                ids = {self.peers.index(voter.partition(".")[0]): voter for voter in due.voters}
                group = self.group(outside, incarnation, due.generation).bootstrap(node, ids)
                given = ip.ProcessExited(0, incarnation, run, None, "bootstrapped")
            case "snapshot":
                group = group.fold(node) if well else group
                given = ip.Snapshotted(0, incarnation, run, well, group.applied[node])
            case "removal":  # one that fails may have happened all the same
                epoch, voters = due.removal
                left = group.without(node, voters)
                group = left or group
                given = ip.VotersRemoved(0, incarnation, run, epoch, well and bool(left), group.log)
            case "exit" if well:
                group = group.end(node, True)
                empty = group.rested[node] != NOTHING
                given = ip.ProcessExited(0, incarnation, run, 0, "stopped", wal_empty=empty)
            case _:
                group = group.end(node, False)
                cause = _FAILED[due.what]
                given = ip.ProcessExited(0, incarnation, run, None, cause)
        step = self.cache.step(node, state.nodes[node], given, lambda now: evolve(given, now=now))
        return self._took(state, self._grouped(outside, group), node, step)

    def _crashed(self, state: State, outside: Outside, node: int) -> State:
        """The node and its rqlited end at once. Messages that it had sent may still arrive."""
        was = self.cache.all[state.nodes[node]]
        groups = tuple(g.end(node, False) if g.runs[node] else g for g in outside.groups)
        due = tuple(effect for effect in outside.due if effect.node != node)
        nodes = list(state.nodes)
        nodes[node] = self.cache.down(node, was.boots, was.rows)
        return State(
            tuple(nodes), state.sent, self.number(outside._replace(groups=groups, due=due))
        )

    def wiped(self, state: State, node: int) -> State:
        """A node that is down has lost its disk: its rows, its fences and its data."""
        outside = self.outsides[state.outside]
        nodes = list(state.nodes)
        nodes[node] = self.cache.down(node, self.cache.all[state.nodes[node]].boots, {})
        groups = tuple(group.wipe(node) for group in outside.groups)
        fenced = frozenset(entry for entry in outside.history.fenced if entry[0] != node)
        outside = outside._replace(groups=groups, history=outside.history._replace(fenced=fenced))
        return State(tuple(nodes), state.sent, self.number(outside))

    # Clients.

    def _queried(self, state: State, outside: Outside, node: int) -> State:
        """Run a query through an open gate, or else request the database from the engine."""
        if self.cache.all[state.nodes[node]].open:
            state, outside = self._written(state, outside, node)
            return state._replace(outside=self.number(outside))
        step = self.cache.step(
            node,
            state.nodes[node],
            "request",
            lambda now: ip.DatabaseRequest(now, node + 1, APP, NAME),
        )
        return self._took(state, outside, node, step)

    def _read(self, state: State, outside: Outside, node: int) -> State:
        """A client wants to see what was acknowledged until now."""
        incarnation = outside.groups[-1].incarnation
        group = self.group(outside, incarnation, newest(outside.history, incarnation))
        history = outside.history._replace(
            wanted=outside.history.wanted | {(node, group.generation, group.log)}
        )
        step = self.cache.step(
            node,
            state.nodes[node],
            "read",
            lambda now: ip.ReadSealed(now, WORKER, APP, NAME),
        )
        return self._took(state, outside._replace(history=history), node, step)

    def _written(self, state: State, outside: Outside, node: int) -> tuple[State, Outside]:
        """Acknowledge a client's write, and report it to the engine as use."""
        for incarnation in self.cache.all[state.nodes[node]].open:
            group = self.group_at(outside, incarnation, node)
            if group.quorum and group.runs[node] and node in group.voters:
                written(outside.history, self.peers[node], group)
                outside = self._grouped(outside, group.write())
                step = self.cache.step(
                    node,
                    state.nodes[node],
                    ("used", incarnation),
                    lambda now, incarnation=incarnation: ip.Used(now, WORKER, incarnation, 1, 0),
                )
                state, outside = self._more(state, outside, node, step)
        return state, outside

    @staticmethod
    def _grouped(outside: Outside, group: Group) -> Outside:
        key = attrgetter("incarnation", "generation")
        others = tuple(other for other in outside.groups if key(other) != key(group))
        return outside._replace(groups=tuple(sorted((*others, group), key=key)))

    def group(self, outside: Outside, incarnation: str, generation: int) -> Group:
        for other in outside.groups:
            if (other.incarnation, other.generation) == (incarnation, generation):
                return other
        return Group.of(incarnation, len(self.peers), generation)

    def group_at(self, outside: Outside, incarnation: str, node: int) -> Group:
        """The newest group in which the node runs or has data."""
        for group in reversed(outside.groups):
            if group.incarnation == incarnation and (
                group.runs[node] or group.applied[node] != NOTHING
            ):
                return group
        return self.group(outside, incarnation, 1)

    @staticmethod
    def _owe(outside: Outside, due: Due) -> Outside:
        return outside._replace(due=tuple(sorted({*outside.due, due})))
