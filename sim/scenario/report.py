"""Formats the outcome of a scenario for the terminal.

Each line is an engine's decision with its reason and invariant, a fault, or something that clients
noticed. Decisions read exactly as in a real node's log. A scenario with ``show: states`` gets a
table of its replicas' states instead, unless an invariant was violated. The list of a run's lines
is called its *story*.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from protocol.cluster.replica_status import RUNNING
from sim.scenario.play import Outcome
from sim.scenario.states import StateRow
from sim.world.environment import StoryLine

MERGE_WITHIN = 100_000
"""Equal lines about clients' queries are printed as one if they come within this many µs of the
first."""
_STATE_WIDTH = len("hibernating  ")


def grouped(story: list[StoryLine]) -> Iterator[tuple[StoryLine, int]]:
    """Yield the lines of a run's story, each with a count. Equal lines about clients' queries that
    are close in time are merged, and the count says how many there were. For all other lines it is
    1."""
    waiting: dict[tuple[str, str, str, str], tuple[StoryLine, int]] = {}
    for entry in story:
        stale = [
            key
            for key, (first, _) in waiting.items()
            if entry.kind != "client" or entry.at - first.at > MERGE_WITHIN
        ]
        for key in stale:
            yield waiting.pop(key)
        if entry.kind != "client":
            yield entry, 1
            continue
        key = (entry.node, entry.database, entry.event, entry.because)
        first, count = waiting.get(key, (entry, 0))
        waiting[key] = (evolve(first, fields=max(first.fields, entry.fields)), count + 1)
    yield from waiting.values()


def event(entry: StoryLine, count: int) -> str:
    """Return the text that describes the event of a story line. For a line that stands for
    ``count`` queries of clients, the text also gives that count and the longest wait."""
    if entry.kind != "client":
        return entry.event
    waited = dict(entry.fields).get("waited_ms", 0)
    if count == 1:
        return f"client: {entry.event}, after {waited} ms"
    return f"clients: {count} × {entry.event}, after up to {waited} ms"


def line(entry: StoryLine, count: int = 1, node_width: int = 0, database_width: int = 0) -> str:
    """Format one line of the story. The node and the database are padded to the given widths."""
    mark = "⚡ " if entry.kind == "fault" else ""
    because = f" — {entry.because}" if entry.because else ""
    invariant = f" [{entry.invariant}]" if entry.invariant else ""
    return (
        f"{entry.at / 1e6:9.3f}s  {entry.node:{node_width}}  "
        f"{entry.database:{database_width}}  {mark}{event(entry, count)}{because}{invariant}"
    )


def _decisions(story: list[StoryLine]) -> Iterator[str]:
    node_width = max((len(entry.node) for entry in story), default=1)
    database_width = max((len(entry.database) for entry in story), default=1)
    for entry, count in grouped(story):
        yield line(entry, count, node_width, database_width).rstrip()


def _state_table(database: str, rows: list[StateRow]) -> Iterator[str]:
    """Yield the lines of a table of one database's replica states over time, with a column for each
    node."""
    if not rows:
        yield f"No node has had a replica of {database}."
        return
    yield f"The state of {database} on each node (* is the Raft leader, - has no replica):"
    yield f"{'time':>10}  " + "".join(node.ljust(_STATE_WIDTH) for node in rows[0].states).rstrip()
    for row in rows:
        cells = "".join(_cell(row, node).ljust(_STATE_WIDTH) for node in row.states)
        yield f"{row.at / 1e6:9.3f}s  {cells}{row.event}"


def _cell(row: StateRow, node: str) -> str:
    state = row.states[node]
    if state == "absent":
        return "-"
    # The rqlited of a replica that has begun to hibernate takes a moment to end.
    return f"{state}*" if node in row.leaders and state in RUNNING else state


def lines(outcome: Outcome) -> Iterator[str]:
    """Yield the lines of the whole report: title, story, events, expectations, verdict and
    digest."""
    scenario = outcome.scenario
    yield f"{scenario.title}  (seed {scenario.seed})"
    if scenario.story:
        yield from (f"  {text}".rstrip() for text in scenario.story.strip().splitlines())
    yield ""
    if outcome.states and not outcome.broken:
        for database, rows in outcome.states.items():
            yield from _state_table(database, rows)
            yield ""
    else:
        yield from _decisions(outcome.story)
        yield ""
    if outcome.stopped_early:
        yield f"stopped at {outcome.now / 1e6:.3f} s, as requested, without final checks"
    else:
        yield from (f"  {finding}" for finding in outcome.findings)
        yield from (f"  {text}" for text in outcome.missed)
        passed = (
            "no invariant was violated, and every database recovered once the faults were healed"
        )
        yield f"  ✗ {outcome.broken}" if outcome.broken else f"  ✓ {passed}"
        yield f"verdict: {'held' if outcome.held else 'FAILED'}"
    yield f"digest:  {outcome.digest}  ({outcome.events} events)"
