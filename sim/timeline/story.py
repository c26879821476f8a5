"""Collects the steps of several engines as the rows of a timeline.

A row is a decision, a message other than a heartbeat, the start or exit of a process, or a fault. A
message is shown as lost only if its receiver was being recorded at the time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final, Literal

from attrs import Factory, asdict, define, evolve

from protocol import inputs
from protocol.effects import Effects, Start
from protocol.ids import DatabaseName
from protocol.limits import MILLISECOND
from protocol.wire.messages import Heartbeat, Message
from sim.timeline.arrows import Arrow, Arrows

LATE: Final = 250 * MILLISECOND
"""A message that took longer than this gets a second row at the time of its arrival."""


@define
class Row:
    at: int
    node: str
    kind: Literal["decision", "message", "start", "exit", "boot", "end", "fault", "client"]
    """``start`` and ``exit`` refer to an rqlited process, and ``boot`` and ``end`` to a node's
    process."""
    event: str
    database: str = ""
    because: str = ""
    invariant: str = ""
    fields: dict[str, Any] = Factory(dict[str, Any])
    to: dict[str, int | str] = Factory(dict[str, int | str])
    """For a message, this maps each receiver to how many µs the message took, or to ``lost`` or
    ``unknown``."""


class Story:
    """Collects the events of several nodes, and turns them into rows. Nodes are identified by their
    peer ids, and times are in µs."""

    def __init__(self) -> None:
        self.spans: dict[str, list[list[int]]] = {}
        """Maps each node to the periods in which it was recorded, each as ``[first, last]``. A node
        that is known only from messages has no periods."""
        self.notes: list[str] = []
        """Caveats for the reader, such as missing recordings or shifted clocks."""
        self._entries: list[Row | Arrow] = []
        self._arrows = Arrows()
        self._last: dict[str, int] = {}
        """Maps each node to the time of its latest step."""
        self._internal: dict[str, str] = {}
        """Maps each incarnation to the internal name of its database."""
        self._names: dict[str, str] = {}
        """Maps each internal name to ``app/name``."""

    def add(self, row: Row) -> None:
        self._entries.append(row)

    def no_step_since(self, node: str, at: int) -> bool:
        return self._last.get(node, at) < at

    def step(self, at: int, node: str, step_input: inputs.Input, output: Effects) -> None:
        self.spans.setdefault(node, [])
        match step_input:
            case inputs.Boot():
                self.end(node)
                self.add(Row(at, node, "boot", "node starts"))
            case inputs.Received() if not isinstance(step_input.message, Heartbeat):
                self.spans.setdefault(step_input.sender, [])
                self._arrows.arrived(at, step_input.sender, step_input.message, node)
                self.database(step_input.message)
            case inputs.ProcessExited():
                because = ": ".join(filter(None, (step_input.cause, step_input.detail)))
                self.add(
                    Row(at, node, "exit", "rqlited has ended", self.database(step_input), because)
                )
            case inputs.DatabaseRequest():
                self.database(step_input)
            case _:
                pass
        self._last[node] = at
        for decision in output.decisions:
            parts = (
                decision.event,
                decision.database,
                decision.because,
                decision.invariant,
                dict(decision.fields),
            )
            self.add(Row(at, node, "decision", *parts))
        for action in output.actions:
            if isinstance(action, Start):
                self._internal[action.incarnation] = action.internal
                mode = {"mode": action.mode}
                self.add(Row(at, node, "start", "rqlited starts", action.internal, fields=mode))
        receivers = defaultdict[Message, tuple[str, ...]](tuple)
        for send in output.sends:
            self.spans.setdefault(send.to, [])
            receivers[send.message] += (send.to,)
        for message, to in (*receivers.items(), *((message, ()) for message in output.broadcasts)):
            if not isinstance(message, Heartbeat):
                arrow = Arrow(at, node, message, to)
                self._entries.append(arrow)
                self._arrows.sent(arrow)
                self.database(message)

    def end(self, node: str) -> None:
        """Add a row that marks the end of this node's process, at the time of its last recorded
        step. Does nothing if the process has made no step."""
        if node in self._last:
            self.add(Row(self._last.pop(node), node, "end", "last recorded step of this process"))

    def database(self, value: Any) -> str:
        """Return the internal name of the database that a message, an input or a record is about,
        or an empty string. Most values name only an incarnation, so this remembers the names that
        it sees in the others. An incarnation whose name is still unknown is returned as it is."""
        for inner in ("record", "creation", "outcome"):
            value = getattr(value, inner, None) or value
        incarnation = getattr(value, "incarnation", "")
        if not hasattr(value, "app"):
            return self._internal.get(incarnation, incarnation)
        try:
            internal = DatabaseName.internal_of(value.app, value.name)
        except ValueError:
            return ""
        self._names[internal] = f"{value.app}/{value.name}"
        if incarnation:
            self._internal[incarnation] = internal
        return internal

    def align(self) -> dict[str, int]:
        """Return how many µs to add to the times of each node, for nodes that have their own
        clocks. Each shift of a millisecond or more is mentioned in ``notes``."""
        shifts = self._arrows.shifts(list(self.spans))
        self.notes += [
            f"The clock of {node} was behind. Its times are moved by {shift / 1000:,.0f} ms."
            for node, shift in shifts.items()
            if shift >= MILLISECOND
        ]
        return shifts

    def rows(self, shifts: dict[str, int]) -> list[Row]:
        """Return all rows in order of time, after adding ``shifts`` to the times of each node.
        Databases are named ``app/name``, as clients know them."""
        shifts = defaultdict(int, shifts)
        rows = [
            self._message(at + shifts[receiver], sender, message, {receiver: "unknown"}, "arrives")
            for at, sender, message, receiver in self._arrows.match(shifts)
        ]
        for entry in self._entries:
            if isinstance(entry, Row):
                rows.append(evolve(entry, at=entry.at + shifts[entry.node]))
            else:
                rows += self._rows_of_arrow(entry, shifts)
        for row in rows:
            row.database = self._names.get(row.database, row.database)
        return sorted(rows, key=lambda row: row.at)

    def _rows_of_arrow(self, arrow: Arrow, shifts: dict[str, int]) -> Iterator[Row]:
        sent = arrow.at + shifts[arrow.sender]
        outcomes: dict[str, int | str] = {}
        for node in arrow.to or sorted(self.spans.keys() - {arrow.sender}):
            sent_on_its_clock = sent - shifts[node]
            if node in arrow.arrived:
                took = outcomes[node] = arrow.arrived[node] - sent_on_its_clock
                if took > LATE:
                    # Put the row one µs earlier, so that it comes before the rows that the message
                    # caused.
                    late = sent + took - 1, arrow.sender, arrow.message
                    yield self._message(*late, {node: took}, "arrives late")
            else:
                recorded = any(
                    first <= sent_on_its_clock <= last - LATE for first, last in self.spans[node]
                )
                outcomes[node] = "lost" if recorded else "unknown"
        yield self._message(sent, arrow.sender, arrow.message, outcomes)

    def _message(
        self, at: int, sender: str, message: Message, to: dict[str, int | str], remark: str = ""
    ) -> Row:
        parts = asdict(message, recurse=False)
        fields = {
            name: value
            for name, value in parts.items()
            if isinstance(value, int | str) and value != ""
            if name not in ("incarnation", "app", "name")
        }
        if record := parts.get("record"):
            fields = {"phase": record.phase, "epoch": record.version.epoch} | fields
        event = type(message).__name__
        return Row(at, sender, "message", event, self.database(message), remark, "", fields, to)
