"""Reads the recordings of real nodes into one timeline.

No engine runs, so the page shows what was decided at the time. An unreadable file is skipped with a
note, because the others may be all that is left of an incident.

A *recording* has the inputs and effects of a node's engine, in files that are called *segments*. A
*story* collects their events for the timeline.
"""

from __future__ import annotations

from pathlib import Path

from protocol import recording
from protocol.recording import RecordingError, Segment
from sim import replay
from sim.timeline.story import Row, Story


def read(places: list[Path]) -> Story:
    """Read the recordings at ``places`` into one story, whose times are Unix times in µs. Each
    place is a segment, a directory of segments, or a node's data directory. Raises
    :class:`RecordingError` if nothing can be read at one of the places."""
    story = Story()
    seen: set[tuple[recording.Header, bytes]] = set()
    newest: dict[str, str] = {}
    for place in places:
        paths = replay.files(place / "recorder" if (place / "recorder").is_dir() else place)
        problems: list[str] = []
        for path in paths:
            try:
                segment = recording.read(path.read_bytes())
                if (beginning := (segment.header, segment.state)) not in seen:
                    seen.add(beginning)
                    _add_segment(story, segment, path.stem, newest)
            except RecordingError as error:
                problems.append(f"{path}: {error}")
            except OSError as error:
                problems.append(f"{path}: {error.strerror}")
        if len(problems) == len(paths):
            raise RecordingError(problems[-1])
        story.notes += [f"Left out: {problem}." for problem in problems]
    for node in newest:
        story.end(node)
    return story


def _add_segment(story: Story, segment: Segment, name: str, newest: dict[str, str]) -> None:
    """Add the steps of one segment to the story. ``newest`` maps each node to the name of the last
    segment that was read for it, which shows whether this segment continues that one."""
    header = segment.header
    state = recording.restored(segment.state).state
    node = state.config.peer
    spans = story.spans.setdefault(node, [])
    for record in state.records.values():
        story.database(record)
    if newest.get(node) != f"{header.follows:06d}":
        story.end(node)
        spans.append([header.wall, header.wall])
        if state.store:
            story.add(Row(header.wall, node, "boot", "its recording begins"))
        for replica in state.replicas.values():
            if (
                replica.process.state not in ("none", "requesting")
                and replica.process.queued is None
            ):
                story.add(Row(header.wall, node, "start", "rqlited runs", replica.internal))
    newest[node] = name
    for step in segment.steps():
        at = spans[-1][1] = step.input.now - header.clock + header.wall
        story.step(at, node, step.input, recording.effects_of(step.effects or b""))
        if step.error:
            story.add(Row(at, node, "fault", "the engine failed", because=step.error))
