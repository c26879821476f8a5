"""Replays a node's flight recording through the real engine. A recording has the inputs and effects
of the engine's steps. It consists of *segments*: files that each begin with the engine's state.

A replay succeeds only if every step has the recorded effects, byte for byte, a recorded exception
is raised again with the same text, and each segment ends in the state with which the next begins.
"""

from __future__ import annotations

import difflib
import traceback
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, cast

import attrs
from attrs import define

from protocol import recording
from protocol.effects import Effects
from protocol.inputs import Input
from protocol.node import Node
from protocol.recording import EmptySegment, RecordingError, Segment, Step
from sim.scenario import report
from sim.world.environment import StoryLine
from sim.world.trace import INPUTS, Trace

SUFFIX: Final = ".rec"


class Diverged(Exception):
    """The replay differs from the recording. The message shows both versions."""


def files(where: Path) -> list[Path]:
    """Return ``where`` if it is a file, or else the segments in that directory, oldest first.
    Raises RecordingError if the directory has no segments."""
    if not where.is_dir():
        return [where]
    segments = sorted(
        (path for path in where.glob(f"*{SUFFIX}") if path.stem.isdigit()),
        key=lambda path: int(path.stem),
    )
    if not segments:
        raise RecordingError(f"no recording ({SUFFIX}) is in {where}")
    return segments


@define
class Replay:
    """Runs the engine through a recording, and compares each step with the recorded one. ``steps``
    and ``segments`` count what has been replayed so far.

    Args:
        echo: Receives each line of output.
        story: Also print every decision.
        until: Stop after this many steps and print the last one. 0 replays everything.
    """

    echo: Callable[[str], None]
    story: bool = False
    until: int = 0
    steps: int = 0
    segments: int = 0
    _node: Node | None = None
    _last: tuple[Path, Segment] | None = None
    _began: int = 0

    def run(self, where: Path) -> None:
        """Replay a segment, or a directory of segments.

        Raises:
            Diverged: The engine behaves differently from the recording.
            RecordingError, OSError: The recording cannot be read.
        """
        paths = files(where)
        for path in paths:
            try:
                segment = recording.read(path.read_bytes())
                self._begin(path, segment)
                for number, step in enumerate(segment.steps(), 1):
                    self._step(step, f"{path.name}, step {number}")
                    if self.steps == self.until:
                        return
            except EmptySegment as unbegun:
                if len(paths) == 1:
                    raise
                self.echo(f"{path.name}: {unbegun}")
            except RecordingError as error:
                raise RecordingError(f"{path.name}: {error}") from error
            else:
                if segment.torn:
                    self.echo(
                        f"{path.name}: its last {segment.torn} bytes are half a step, "
                        "cut off by a crash"
                    )

    def _begin(self, path: Path, segment: Segment) -> None:
        """Restore the engine from the state with which a segment begins. If the segment continues
        the previous one, that state must equal the one that the replay has reached. Raises Diverged
        if it does not."""
        before = self._last
        header = segment.header
        continues = (
            before is not None and header.follows > 0 and int(before[0].stem) == header.follows
        )
        if continues:
            assert before is not None
            assert self._node is not None
            if before[1].torn:
                raise RecordingError(
                    f"it continues {before[0].name}, which ends in the middle of a step"
                )
            if recording.checkpoint(self._node) != segment.state:
                recorded = _state_lines("", recording.restored(segment.state).state)
                divergence = _diff([*recorded], [*_state_lines("", self._node.state)])
                divergence = [line for line in divergence if not line.startswith(" ")]
                heading = (
                    f"{before[0].name} does not lead to the state with which {path.name} begins:"
                )
                raise Diverged("\n".join([heading, *divergence]))
        self._node = recording.restored(segment.state)
        if not continues:
            self._began = header.clock
            if header.follows:
                begins = f"continues {header.follows:06d}{SUFFIX}, which is not here"
            else:
                begins = (
                    "continues after steps that were not recorded"
                    if self._node.state.store
                    else "a process begins"
                )
            self.echo(f"{path.name}: torpor {header.version}, {_date(header.wall)}, {begins}")
        self._last = path, segment
        self.segments += 1

    def _step(self, step: Step, where: str) -> None:
        assert self._node is not None
        effects: Effects | None = None
        data = None
        error = ""
        raised_at = ""
        try:
            effects = self._node.step(step.input)
            data = recording.effects_as_bytes(effects)
        except Exception as failure:  # noqa: BLE001 (whatever the engine raises)
            frame = traceback.extract_tb(failure.__traceback__)[-1]
            error = recording.error_as_text(failure)
            raised_at = f"{Path(frame.filename).name}:{frame.lineno}"
        seconds = (step.input.now - self._began) / 1e6
        heading = f"{where}, at {seconds:.6f} s"
        if (data, error) != (step.effects, step.error):
            recorded = _outcome_lines(step.input, step.effects, step.error)
            replayed = _outcome_lines(step.input, data, error, raised_at)
            raise Diverged(
                "\n".join(
                    [
                        f"{heading}: {INPUTS[type(step.input)](step.input)}",
                        *_diff(recorded, replayed),
                    ]
                )
            )
        self.steps += 1
        if self.story and effects is not None:
            at_us = step.input.now - self._began
            for decision in effects.decisions:
                entry = StoryLine(
                    at_us,
                    "",
                    decision.database,
                    decision.event,
                    decision.because,
                    decision.invariant,
                )
                self.echo(report.line(entry))
        if error:
            self.echo(f"{heading}: the engine failed, as it did then: {error} [{raised_at}]")
        if self.steps == self.until:
            shown = _outcome_lines(step.input, step.effects, step.error)
            self.echo("\n".join([f"{heading}: {INPUTS[type(step.input)](step.input)}", *shown]))


def _date(wall: int) -> str:
    try:
        return f"{datetime.fromtimestamp(wall / 1e6, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except ValueError, OverflowError, OSError:
        raise RecordingError(f"its start time, {wall} µs after 1970, is no valid date") from None


def _outcome_lines(
    step_input: Input, effects: bytes | None, error: str, raised_at: str = ""
) -> list[str]:
    """Return a line for each of the encoded ``effects`` of a step, in the format of the simulator's
    traces. If ``effects`` is None, return one line with the ``error`` that the step has raised."""
    if effects is None:
        return [f"raised {error}" + (f" [{raised_at}]" if raised_at else "")]
    trace = Trace(keep=True)
    trace.step("", step_input, recording.effects_of(effects))
    return [line.strip() for line in trace.lines[1:]] or ["nothing"]


def _state_lines(name: str, value: Any) -> Iterator[str]:
    """Yield a line for each value in an engine's state, so that two states can be compared."""
    kind = cast("type[Any]", type(value))
    if attrs.has(kind):
        for field in [field for field in attrs.fields(kind) if field.init]:
            yield from _state_lines(
                f"{name}.{field.name}" if name else field.name, getattr(value, field.name)
            )
    elif isinstance(value, dict):
        for key, item in cast("dict[Any, Any]", value).items():
            yield from _state_lines(f"{name}[{key!r}]", item)
    else:
        yield f"{name}: {value!r}"


def _diff(recorded: list[str], replayed: list[str]) -> list[str]:
    """Return a line diff, in which ``-`` marks the recording and ``+`` marks the replay."""
    return [line for line in difflib.ndiff(recorded, replayed) if not line.startswith("?")]
