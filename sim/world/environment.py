"""What all machines of a world share: the clock, the random streams, the trace and the story.

The story is the readable log of a run: decisions, faults, and what clients noticed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Literal

from attrs import frozen

from protocol.effects import Decision, Effects
from protocol.inputs import Input
from sim.rqlite.bucket import Bucket
from sim.rqlite.raft import Groups
from sim.schedule import Schedule
from sim.streams import Streams
from sim.world import paths as names
from sim.world.moments import Moments
from sim.world.trace import Trace

OnStep = Callable[[int, str, Input, Effects], None]
"""A callback that gets the world's time, the peer id of a node, and the input and effects of one
step of that node's engine."""


@frozen
class StoryLine:
    """One line of a run's readable log: at the time ``at`` (µs), ``event`` happened to ``database``
    on ``node``. ``because`` is the reason, and ``invariant`` the rule that a decision cites."""

    at: int
    node: str
    database: str
    event: str
    because: str = ""
    invariant: str = ""
    kind: Literal["decision", "fault", "client"] = "decision"
    fields: tuple[tuple[str, str | int | float], ...] = ()


class Environment:
    """The state that all machines of a world share. Long benchmarks set ``keep_story`` to False, to
    save memory."""

    def __init__(
        self, seed: int, trace: Trace, keep_story: bool, paths: Counter[str] | None
    ) -> None:
        self.schedule = Schedule()
        self.streams = Streams(seed)
        self.trace = trace
        self.moments = Moments()
        self.groups = Groups()
        self.bucket = Bucket()
        self.story: list[StoryLine] = []
        self.on_decision: Callable[[str, Decision], None] | None = None
        """An optional callback, which gets the name of a node and each decision that the node
        makes."""
        self.on_step: list[OnStep] = []
        self.paths = paths
        """How often the run has taken each path (``sim.world.paths``), for the coverage report.
        This is None if coverage is not counted."""
        self.queries = 0
        """The number of queries that clients have sent so far."""
        self.values = 0
        """The number of writes that clients have sent so far. Each write inserts its own number."""
        self.on_command_done: dict[int, Callable[[bool], None]] = {}
        """The request number of an operator's command → a callback that gets whether it
        succeeded."""
        self._keep_story = keep_story

    def decided(self, node: str, decision: Decision) -> None:
        """Record a decision of this node's engine in the story and in the coverage counts."""
        if self.on_decision is not None:
            self.on_decision(node, decision)
        if self.paths is not None:
            self.paths[names.decision(decision.event, decision.invariant)] += 1
        if self._keep_story:
            entry = StoryLine(
                self.schedule.now,
                node,
                decision.database,
                decision.event,
                decision.because,
                decision.invariant,
                fields=decision.fields,
            )
            self.story.append(entry)

    def note(self, node: str, database: str, event: str, because: str = "") -> None:
        """Add a fault, or another event outside the engine, to the trace and the story."""
        self.trace.note(f"{node} * {self.schedule.now} {database} {event} {because}")
        if self._keep_story:
            self.story.append(
                StoryLine(self.schedule.now, node, database, event, because, kind="fault")
            )

    def noticed(self, node: str, database: str, event: str, detail: str, waited: int) -> None:
        """Add to the story that a client's query was slow or has failed, after ``waited`` µs."""
        if self._keep_story:
            fields = (("waited_ms", waited // 1000),)
            self.story.append(
                StoryLine(
                    self.schedule.now, node, database, event, detail, kind="client", fields=fields
                )
            )
