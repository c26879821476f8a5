"""The context of one step: handlers reach the state through it, and it collects their effects.

A step's rows are durable before any of its messages is sent. So a message from a node to itself can
go to ``inbox`` and be handled in the same step: nothing is visible outside before the commit.

A *dot* identifies one creation of a database by the id of the store that began it, and a number.
The *causal context* is the set of the dots that this node has seen. It is saved in one row for each
store id.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from protocol.charts.compiler import Chart, Transition
from protocol.effects import NOTHING, Action, Answer, Decision, Effects, Problem, Send, Write
from protocol.ids import Dot
from protocol.limits import DECISIONS_KEPT, DETAIL
from protocol.state.node import NodeState
from protocol.state.replica import Decided, Replica
from protocol.wire import codec
from protocol.wire.messages import Heartbeat, Message, RecordUpdate
from protocol.wire.records import Record
from protocol.wire.rows import NamePromise
from protocol.wire.versions import NEWEST

PROMISES = ("promise/", "name/", "withdrawn/", "accepted/")
"""The key prefixes of the rows that hold promises to other nodes. A step that writes such a row
raises the store's count of promises. Peers remember that count, and so notice if the store is
rolled back (P62)."""


class Turn:
    """The node's state and the time of one step, and the effects that its handlers have produced so
    far. ``me`` is this node's peer id."""

    __slots__ = (
        "actions",
        "broadcasts",
        "decisions",
        "inbox",
        "me",
        "now",
        "promised",
        "seen",
        "sends",
        "state",
        "transitions",
        "writes",
    )

    def __init__(self, state: NodeState, now: int) -> None:
        self.state = state
        self.me = state.config.peer
        self.transitions: list[Transition] = []
        self.now = now
        self.writes: list[Write] = []
        self.actions: list[Action] = []
        self.sends: list[Send] = []
        self.broadcasts: list[Message] = []
        self.decisions: list[Decision] = []
        self.inbox: deque[Message] = deque()
        self.promised = False
        self.seen: tuple[str, ...] = ()

    def effects(self) -> Effects:
        """End the step: write the rows that were left for its end, and return all its effects."""
        for store in self.seen:
            self.write(f"seen/{store}", self.state.context.row(store))
        if self.promised:
            self.state.promised += 1
            self.write_identity()
        if not (self.writes or self.actions or self.sends or self.broadcasts or self.decisions):
            return NOTHING
        if (version := self.state.versions.written) < NEWEST:
            self._restrict(version)
        return Effects(
            tuple(self.writes),
            tuple(self.actions),
            tuple(self.sends),
            tuple(self.broadcasts),
            tuple(self.decisions),
        )

    def _restrict(self, version: int) -> None:
        """Remove the fields and messages that are newer than ``version``, so that every node can
        read what this step sends (P75)."""

        def readable(message: Message) -> Message | None:
            # Every release ignores the fields of a heartbeat that it does not know, and no node
            # stores a heartbeat or passes it on. So those fields need not wait for the upgrade.
            is_heartbeat = isinstance(message, Heartbeat)
            return codec.as_of(message, self.state.versions.newest if is_heartbeat else version)

        sends = [(send.to, readable(send.message)) for send in self.sends]
        self.sends = [Send(to, message) for to, message in sends if message is not None]
        broadcasts = [readable(message) for message in self.broadcasts]
        self.broadcasts = [message for message in broadcasts if message is not None]

    # These methods collect the rows that the step makes durable.

    def write(self, key: str, row: Any) -> bytes:
        """Store a row under ``key``. Returns the stored bytes."""
        if key.startswith(PROMISES):
            self.promised = True
        if (version := self.state.versions.written) < NEWEST:
            # A newer row would keep the previous release from reading this store after the upgrade
            # is rolled back (P75).
            assert codec.as_of(row, version) == row, f"{key} is newer than version {version}"
        data = codec.encode(row)
        self.writes.append(Write(key, data))
        return data

    def write_identity(self) -> None:
        """Write the store's ``identity`` row. It has the count of promises, and so must be
        committed in the same transaction as the promises that it counts (P62)."""
        self.write("identity", self.state.identity)

    def write_name(self, promise: NamePromise) -> None:
        """Store durably to which attempt at a creation this node has promised a database name
        (P10)."""
        self.state.put_name(promise)
        self.write(f"name/{promise.internal}", promise)

    def erase(self, key: str) -> None:
        self.writes.append(Write(key, None))

    def see(self, dot: Dot) -> None:
        """Note durably that this node has seen the creation ``dot``, by adding it to the causal
        context."""
        is_new = self.state.context.add(dot)
        # While the writes of this row are postponed, even a known dot may be only in memory.
        if is_new or self.defers_seen(dot.store):
            self.write_seen(dot.store)

    def defers_seen(self, store: str) -> bool:
        """Return whether this node postpones writing the causal context's row for ``store`` when a
        new record arrives.

        A joining node gets its records in the order of their hashes, so the row has a gap for up to
        every fourth database, and writing it in each step would take quadratic time. It is written
        when syncing ends. After a crash, the boot takes the missing dots from the records."""
        return self.state.syncing and self.state.context.is_fragmented(store)

    def write_seen(self, store: str) -> None:
        """Have the causal context's row for ``store`` written at the end of this step. It is
        written only once, however often this is called."""
        if store not in self.seen:
            self.seen += (store,)

    # These methods collect the step's actions, messages and decisions.

    def act(self, action: Action) -> None:
        self.actions.append(action)

    def answer(self, request: int, problem: Problem | None = None, detail: str = "") -> None:
        """Respond to a request, and forget it. Without a ``problem``, the request has succeeded."""
        self.state.forwarded.discard(request)
        self.state.lookups.discard(request)
        self.state.room_waits.pop(request, None)
        self.actions.append(Answer(request, problem, detail[:DETAIL]))

    def send(self, to: str, message: Message) -> None:
        if to == self.me:
            self.inbox.append(message)
        else:
            self.sends.append(Send(to, message))

    def broadcast(self, message: Message) -> None:
        """Send a message to every node, including this one."""
        self.inbox.append(message)
        if len(self.state.known) > 1:
            self.broadcasts.append(message)

    def learn(self, record: Record) -> None:
        """Merge a database's record that came inside another message. It is handled later in this
        step, as if it had arrived in a :class:`RecordUpdate`."""
        self.inbox.append(RecordUpdate(record))

    def decide(
        self,
        event: str,
        replica: Replica | None = None,
        because: str = "",
        invariant: str = "",
        /,
        **fields: str | int | float,
    ) -> None:
        """Log a decision, with its reason and the number of its rule. If a ``replica`` is given, it
        also keeps the decision, so that operators can inspect it later."""
        name = replica.internal if replica is not None else str(fields.pop("database", ""))
        decision = Decision(event, name, because, invariant, tuple(fields.items()))
        self.decisions.append(decision)
        if replica is not None:
            kept = replica.decisions[1 - DECISIONS_KEPT :]
            replica.decisions = (*kept, Decided(self.now, decision))

    # These methods drive the state machines.

    def fire(self, chart: Chart, state: str, event: str, subject: object = None) -> str | None:
        """Send an event to a state machine that is in ``state``. Its guards and actions run on
        ``subject``. Returns the new state, or None if no transition was taken."""
        transition = chart.fire(state, event, subject)
        if transition is None:
            return None
        self.transitions.append(transition)
        return transition.target

    def advance(self, chart: Chart, state: str, event: str) -> str:
        """Like :meth:`fire`, for a state machine without guards. An event for which ``state`` has
        no transition is a bug there, and fails an assertion."""
        target = self.fire(chart, state, event)
        assert target is not None, f"{chart.declaration.__name__}: no {event!r} in {state!r}"
        return target

    # These methods set and cancel timers.

    def after(self, kind: str, key: str, delay: int) -> None:
        """Set the timer (kind, key) to expire in ``delay`` µs."""
        self.state.timers.set(kind, key, self.now + delay)

    def timeout(self, kind: str, key: str, length: int) -> None:
        """Like :meth:`after`, but the timer lasts longer while this node lags. Use this where the
        expiry causes work, and no client's deadline or lease depends on it."""
        self.state.timers.set_timeout(kind, key, self.now, length)

    def cancel(self, kind: str, key: str) -> None:
        self.state.timers.clear(kind, key)
