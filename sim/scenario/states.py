"""Records the lifecycle states of all replicas, for a scenario that has ``show: states``.

The states are read from the engines, and the leaders from the model of rqlited, after each step.
That only observes, so the run and its digest are the same without it.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from protocol.effects import Effects
from protocol.inputs import Input
from sim.scenario.faults import internal_of
from sim.world.world import World

MERGE_WITHIN: Final = 500_000
"""Replicas that enter the same state within this many µs are shown in one row of the table, unless
another row lies between them."""

_MEANINGS: Final = {
    "creating": "the first replicas start",
    "active": "ready for queries",
    "idle": "queries have stopped coming",
    "hibernating": "only the files remain",
    "waking": "rqlited starts",
    "replacing": "serving, while the members change",
    "fenced": "the replica's generation has ended",
    "quarantined": "another database has this name",
    "dropping": "the replica is about to be deleted",
    "dropped": "the replica is deleted",
    "absent": "the node runs, and has no replica",
    "down": "the node does not run",
}


@frozen
class StateRow:
    """One row of the table of a database's replica states: an event, and the state on each machine
    after it."""

    at: int
    """The time of the row, in µs. If the row merges several changes of state, this is the time of
    the last."""
    event: str
    states: dict[str, str]
    """Each machine's name → its replica's lifecycle state, or ``absent`` or ``down``
    (``Machine.state_of_name``)."""
    leaders: tuple[str, ...]
    """The machines whose rqlited is the Raft leader."""


class StateRecorder:
    """Records the replica states of a world after each engine step. ``rows`` has a table for each
    database that a client uses, by ``app/name``, with a row for each fault, election and change of
    state."""

    def __init__(self, world: World) -> None:
        self.rows: dict[str, list[StateRow]] = {}
        self._world = world
        self._story_read = 0
        self._leaders: dict[str, tuple[str, ...]] = {}
        world.on_step.append(self._on_step)

    def _on_step(self, _at: int, _node: str, _event: Input, _output: Effects) -> None:
        for database in dict.fromkeys(database for _, database in self._world.clients):
            self._observe(database)
        self._story_read = len(self._world.story)

    def _observe(self, database: str) -> None:
        world = self._world
        now = world.schedule.now
        internal = internal_of(database)
        states = {name: machine.state_of_name(internal) for name, machine in world.machines.items()}
        leaders = tuple(
            name
            for name, machine in world.machines.items()
            for process in machine.processes.values()
            if process.start.internal == internal and process.leader
        )
        down = {name: state for name, state in states.items() if state == "down"}
        rows = self.rows.setdefault(database, [])
        before = rows[-1].states if rows else dict.fromkeys(states, "absent") | down

        for line in world.story[self._story_read :]:
            if line.kind == "fault" and line.database in ("", internal):
                # Show a node that the fault has ended as down in the fault's own row. All other
                # consequences of a fault need a step of an engine, and get their own rows.
                if line.node in down:
                    before = before | {line.node: "down"}
                where = f"{line.node}: " if line.node else ""
                rows.append(StateRow(line.at, f"⚡ {where}{line.event}", before, leaders))

        for name in leaders:
            if name not in self._leaders.get(database, ()):
                rows.append(StateRow(now, f"{name} is elected leader", before, leaders))
        self._leaders[database] = leaders

        for name, state in states.items():
            if state == before[name]:
                continue
            before = before | {name: state}
            if rows and rows[-1].event == _MEANINGS[state] and now - rows[-1].at < MERGE_WITHIN:
                rows.pop()
            rows.append(StateRow(now, _MEANINGS[state], before, leaders))
