"""Memoizes the steps of the real engine for the explorer.

The engine is pure, so it runs only once for each pair of node state and input. A search of a
million world states needs far fewer real steps.

Two node states are equal if the engine cannot distinguish them. Times are relative to the node's
clock, and sets and mappings are unordered. Derived fields are ignored, as are the numbers of probes
and gate revisions, whose responses arrive within the same step. Any other field is compared as it
is, so a new field can enlarge the search but never hide a state.

A node's state includes its durable rows, and a crash keeps only those. A crash within a step needs
no state of its own: it equals a crash before the step, or one after it with its messages lost.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, cast

import attrs

from protocol import effects as fx
from protocol import inputs as ip
from protocol.node import Config, Node
from protocol.state.clocks import Context
from protocol.state.node import NodeState
from protocol.timers import Timers
from protocol.wire.messages import Message
from sim.violation import Violation
from tests.explore import invariants

TIMES: Final = frozenset(
    {
        "ready_at",
        "last_used",
        "woken_at",
        "begun",
        "last_seen",
        "deadline",
        "set_aside_at",
        "until",
    }
)
"""Fields with a time on the node's own clock."""
DERIVED: Final = frozenset(
    {
        "config",
        "decisions",
        "hashes",
        "leaves",
        "in_leaf",
        "root",
        "dots",
        "catalog",
        "sorted_names",
        "troubled",
        "probes",
        "revision",
        "spawned_at",
    }
)
WORKER: Final = 1
NEVER: Final = 10**13
"""The health interval of an explored node, in µs: so long that a live peer stays live. The story
decides which peers are live."""


class NodeSnapshot(NamedTuple):
    """A node between two steps. ``blob`` is the pickled engine state, or empty while it is down."""

    blob: bytes
    now: int
    boots: int
    rows: Mapping[str, bytes]
    deadline: int
    """When its next timer expires, on its own clock; 0: there is none within the bounds."""
    open: tuple[str, ...]
    """The incarnations whose gate is open here."""


class Step(NamedTuple):
    """The result of a step. ``after`` is a snapshot's number, and ``sends`` a bit set of
    messages."""

    after: int
    sends: int
    actions: tuple[fx.Action, ...]
    events: tuple[invariants.Event, ...]
    decisions: tuple[fx.Decision, ...]
    broken: Violation | None


class Messages:
    """Gives each distinct (sender, receiver, message) a bit, so that sets of them are integers."""

    def __init__(self, peers: tuple[str, ...]) -> None:
        self.peers = peers
        self.all: list[tuple[int, int, Message]] = []
        self.to = [0] * len(peers)
        """For each node, the bits of all messages to it."""
        self._bits: dict[tuple[int, int, Message], int] = {}

    def bit(self, sender: int, to: int, message: Message) -> int:
        key = (sender, to, message)
        number = self._bits.get(key)
        if number is None:
            number = self._bits[key] = len(self.all)
            self.all.append(key)
            self.to[to] |= 1 << number
        return 1 << number

    def posted(self, sender: int, effects: fx.Effects) -> int:
        bits = 0
        for send in effects.sends:
            if send.to in self.peers:
                bits |= self.bit(sender, self.peers.index(send.to), send.message)
        for message in effects.broadcasts:
            for to in range(len(self.peers)):
                if to != sender:
                    bits |= self.bit(sender, to, message)
        return bits


class StepCache:
    """All node snapshots, by number, and all steps taken so far."""

    def __init__(self, configs: tuple[Config, ...]) -> None:
        self.configs = configs
        self.messages = Messages(tuple(config.peer for config in configs))
        self.all: list[NodeSnapshot] = []
        self.idle: list[int] = []
        """For each snapshot, the messages (bits) that are known to change nothing."""
        self.steps = 0
        self._numbers: dict[Any, int] = {}
        self._taken: dict[tuple[int, Any], Step] = {}

    def down(self, node: int, boots: int, rows: Mapping[str, bytes]) -> int:
        """A node that does not run: it only has its rows."""
        return self._number(
            (node, boots, frozenset(rows.items())), NodeSnapshot(b"", 0, boots, rows, 0, ())
        )

    def step(self, node: int, snapshot: int, key: Any, make: Callable[[int], ip.Input]) -> Step:
        """Step a snapshot with the input ``make(now)``, which ``key`` identifies in the cache."""
        known = self._taken.get((snapshot, key))
        if known is None:
            known = self._taken[snapshot, key] = self._run(node, self.all[snapshot], make)
            self.steps += 1
        return known

    def boot(self, node: int, snapshot: int, found: bool = False) -> Step:
        was = self.all[snapshot]
        entropy = f"{self.configs[node].peer}:{was.boots}".encode().ljust(32, b".")
        rows = tuple(sorted(was.rows.items()))
        return self.step(
            node, snapshot, ("boot", found), lambda now: ip.Boot(now, entropy, rows, found)
        )

    def tick(self, node: int, snapshot: int) -> Step:
        deadline = self.all[snapshot].deadline
        return self.step(node, snapshot, "tick", lambda _now: ip.Tick(deadline))

    def engine(self, node: int, snapshot: int) -> Node:
        """A private copy of the snapshot's engine."""
        return self._engine(node, self.all[snapshot])

    def _engine(self, node: int, snapshot: NodeSnapshot) -> Node:
        if not snapshot.blob:
            return Node(self.configs[node])
        return Node.resumed(pickle.loads(snapshot.blob), snapshot.now)

    def _run(self, node: int, was: NodeSnapshot, make: Callable[[int], ip.Input]) -> Step:
        engine = self._engine(node, was)
        rows = dict(was.rows)
        first = make(was.now)
        queue: list[ip.Input] = [first]
        if isinstance(first, ip.Boot):
            queue.append(ip.WorkerJoined(first.now, WORKER))
        sends = 0
        actions: list[fx.Action] = []
        events: list[invariants.Event] = []
        decisions: list[fx.Decision] = []
        broken: Violation | None = None
        while queue and broken is None:
            given = queue.pop(0)
            before = invariants.capture(engine.state)
            effects = fx.NOTHING
            try:
                effects = engine.step(given)
                events += invariants.check_step(before, given, engine.state, effects)
            except AssertionError as error:
                broken = Violation("invariant", f"an assertion of the engine fails: {error}")
            except Violation as violation:
                broken = violation
            for write in effects.writes:
                if write.value is None:
                    rows.pop(write.key, None)
                else:
                    rows[write.key] = write.value
            sends |= self.messages.posted(node, effects)
            decisions += effects.decisions
            for action in effects.actions:
                answer = at_once(action, given.now)
                if answer is None:
                    actions.append(action)
                else:
                    queue.append(answer)
        after = self._intern(node, engine, first.now, was.boots + isinstance(first, ip.Boot), rows)
        return Step(after, sends, tuple(actions), tuple(events), tuple(decisions), broken)

    def _intern(self, node: int, engine: Node, now: int, boots: int, rows: dict[str, bytes]) -> int:
        key = (node, boots, canonical(engine.state, now), frozenset(rows.items()))
        number = self._numbers.get(key)
        if number is not None:
            return number
        blob = pickle.dumps(engine.state, pickle.HIGHEST_PROTOCOL)
        deadline = engine.deadline
        soon = deadline if deadline is not None and deadline < now + NEVER // 2 else 0
        gates = tuple(
            sorted(
                replica.incarnation
                for replica in engine.state.replicas.values()
                if replica.gate.open
            )
        )
        return self._number(key, NodeSnapshot(blob, now, boots, rows, soon, gates))

    def _number(self, key: Any, snapshot: NodeSnapshot) -> int:
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = len(self.all)
            self.all.append(snapshot)
            self.idle.append(0)
        return number


def at_once(action: fx.Action, now: int) -> ip.Input | None:
    """The immediate response to an action, or None. An origin is always at hand, and a worker
    always acknowledges its gate."""
    match action:
        case fx.Fetch(request=request, incarnation=incarnation):
            return ip.Fetched(now, request, incarnation)
        case fx.Gate(incarnation=incarnation, revision=revision):
            return ip.GateAck(now, WORKER, incarnation, revision, 0)
        case _:
            return None


def canonical(state: NodeState, now: int) -> Any:
    """A hashable value that is equal for two states only if the engine cannot distinguish them."""
    return _Plain(now).of(state)


class _Plain:
    """Makes plain values. Times count from ``now``."""

    def __init__(self, now: int) -> None:
        self.now = now

    def of(self, value: Any) -> Any:
        if isinstance(value, Timers):
            return self._timers(value)
        if isinstance(value, Context):
            return tuple(value.rows())
        if isinstance(value, dict):
            return tuple(
                sorted((key, self.of(item)) for key, item in cast("dict[Any, Any]", value).items())
            )
        if isinstance(value, set):
            return frozenset(cast("set[Any]", value))
        if isinstance(value, list):
            return tuple(self.of(item) for item in cast("list[Any]", value))
        kind = cast("type[Any]", type(value))
        if attrs.has(kind) and kind.__hash__ is None:
            return tuple(
                self._field(field.name, getattr(value, field.name)) for field in attrs.fields(kind)
            )
        return value

    def _timers(self, timers: Timers) -> Any:
        """The timers in the order in which they expire."""
        copy: Timers = pickle.loads(pickle.dumps(timers))
        order: list[tuple[int, str, Any]] = []
        while (at := copy.deadline) is not None:
            expired = copy.expired(at)
            assert expired is not None
            kind, key = expired
            order.append((at - self.now, kind, key))
        return tuple(order)

    def _field(self, name: str, value: Any) -> Any:
        if name in DERIVED:
            return None
        if name == "until" and value == 0:  # not set, so it has passed at any time
            return None
        if name in TIMES:
            return value - self.now
        match name:
            case "created_at" | "not_before" | "waits_since":
                return value and value - self.now
            case "probe":
                return value[1]
            case "requested_at":
                return tuple(sorted((peer, at - self.now) for peer, at in value.items()))
            case _:
                return self.of(value)
