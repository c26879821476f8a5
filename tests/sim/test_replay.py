"""``python -m sim replay`` repeats the recorded steps, and shows the first difference."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from protocol import recording
from protocol.effects import Effects
from protocol.hibernate import voting
from protocol.local import gates
from protocol.node import Node
from protocol.recording import Header, Writer, step_as_bytes
from protocol.state.replica import Replica
from sim.__main__ import main
from sim.scenario import loader
from sim.scenario.play import play
from tests.protocol.solo import Solo

ROOT = Path(__file__).resolve().parents[2]


class Recorded:
    """Records every engine of this process into segments of ``length`` steps, each engine from its
    own beginning."""

    def __init__(self, directory: Path, length: int) -> None:
        self.directory = directory
        self.length = length
        self.number = 0
        self.steps = 0
        self._engine: Node | None = None
        self._writer = Writer()
        self._written = 0
        self.real = Node.step

    def begin(self, engine: Node, follows: int) -> None:
        self.number += 1
        self._engine, self._writer, self._written = engine, Writer(), 0
        header = Header(
            recording.SHAPE, "0.1.0", 1_800_000_000_000_000 + engine.now, engine.now, follows
        )
        self.path.write_bytes(self._writer.begin(header, recording.checkpoint(engine)))

    @property
    def path(self) -> Path:
        return self.directory / f"{self.number:06d}.rec"

    def step(self, engine: Node, given: Any) -> Effects:
        if engine is not self._engine:
            self.begin(engine, 0)
        elif self._written == self.length:
            self.begin(engine, self.number)
        outcome: Effects | Exception
        try:
            outcome = self.real(engine, given)
        except Exception as error:
            self._write(given, error)
            raise
        self._write(given, outcome)
        return outcome

    def _write(self, given: Any, outcome: Effects | Exception) -> None:
        self._written += 1
        self.steps += 1
        with self.path.open("ab") as file:
            file.write(self._writer.frame(step_as_bytes(given, outcome)))


def a_life(directory: Path, length: int) -> Recorded:
    """Record a database that is created, sleeps and wakes, then a restart and a second database."""
    it = Recorded(directory, length)
    it.directory.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "step", stepped_by(it))
        solo = Solo()
        solo.awake().asleep().query()
        solo.boot()
        solo.query("orders")
    return it


def stepped_by(it: Recorded) -> Callable[[Node, Any], Effects]:
    """A replacement for ``Node.step``. A bound method would not receive the engine."""
    return lambda engine, given: it.step(engine, given)  # noqa: PLW0108


@pytest.fixture
def recorded(tmp_path: Path) -> Recorded:
    return a_life(tmp_path / "recorder", 7)


def replayed(capsys: pytest.CaptureFixture[str], *arguments: object) -> tuple[int, str]:
    code = main(["replay", *map(str, arguments)])
    output = capsys.readouterr()
    return code, output.out + output.err


def test_R65_replay_reproduces_every_recorded_step(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    code, output = replayed(capsys, recorded.directory)
    assert code == 0, output
    assert (
        f"segments: {recorded.number}, steps: {recorded.steps}; every effect is the one recorded"
        in output
    )
    assert output.count("a process begins") == 2


def test_each_segment_replays_by_itself(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    paths = sorted(recorded.directory.iterdir())
    assert len(paths) > 3
    steps = 0
    for path in paths:
        code, output = replayed(capsys, path)
        assert code == 0, output
        steps += int(output.partition("steps: ")[2].partition(";")[0])
    assert steps == recorded.steps


def test_story_is_printed_with_times_and_reasons(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    _, output = replayed(capsys, recorded.directory, "--story")
    events = (
        "database created",
        "sleep committed",
        "hibernated",
        "wakeup request received",
        "woken",
    )
    first_process = output.rpartition("a process begins")[0]
    assert [
        event for line in first_process.splitlines() for event in events if f"  {event} — " in line
    ] == list(events)
    assert "s    myapp_users  hibernated — all stopped cleanly at index 5 [P34]" in output


def test_until_option_stops_at_that_step_and_shows_it(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    code, output = replayed(capsys, recorded.directory, "--until", 3)
    assert code == 0
    assert "000001.rec, step 3, at 0.000002 s: DatabaseRequest(2, 1, 'myapp', 'users', " in output
    assert "! Start(" in output
    assert "steps: 3;" in output


@pytest.mark.slow
def test_replay_does_not_depend_on_the_order_of_hashes(recorded: Recorded) -> None:
    for seed in ("1", "4711"):
        done = subprocess.run(
            [sys.executable, "-m", "sim", "replay", str(recorded.directory)],
            cwd=ROOT,
            env=os.environ | {"PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr


def stays_busy(_replica: Replica) -> bool:
    return True  # The database then never falls asleep.


def test_replay_shows_the_first_step_with_different_effects(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded = a_life(tmp_path / "recorder", 1000)
    monkeypatch.setattr(gates, "busy", stays_busy)
    code, output = replayed(capsys, recorded.directory)
    assert code == 1
    assert "then the replay diverges" in output
    assert "step 12, at 2.000004 s: Tick(2000004)" in output
    assert [line[:9] for line in output.splitlines() if line.startswith(("-", "+"))] == [
        "- ! Probe",
        "+ nothing",
    ]


def test_replay_detects_a_different_state_at_the_next_segment(
    recorded: Recorded, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    real = Node.step

    def step(engine: Node, given: Any) -> Effects:
        wanted = real(engine, given)
        engine.state.rejected_peers.add("nobody")  # No effect reveals this change.
        return wanted

    monkeypatch.setattr(Node, "step", step)
    code, output = replayed(capsys, recorded.directory)
    assert code == 1
    assert "7 steps match" in output
    assert "000001.rec does not lead to the state with which 000002.rec begins" in output
    assert [line for line in output.splitlines() if line.startswith(("-", "+"))] == [
        "- rejected_peers: set()",
        "+ rejected_peers: {'nobody'}",
    ]


def test_failure_of_the_engine_is_replayed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    it = Recorded(tmp_path, 1000)

    def fails(*_: object) -> None:
        raise KeyError("a bug")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "step", stepped_by(it))
        solo = Solo().awake()
        with pytest.MonkeyPatch.context() as bug:
            bug.setattr(voting, "propose", fails)
            bug.setattr("protocol.node._WON", {"sleep": fails})
            with pytest.raises(KeyError):
                solo.asleep()
    code, output = replayed(capsys, it.path)
    assert code == 1  # the bug is fixed: the step does not raise any more
    assert "- raised KeyError: 'a bug'" in output
    monkeypatch.setattr("protocol.node._WON", {"sleep": fails})
    code, output = replayed(capsys, it.path)
    assert code == 0
    assert "the engine failed, as it did then: KeyError: 'a bug' [test_replay.py:" in output


def test_torn_end_is_reported_and_replays(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    data = recorded.path.read_bytes()
    recorded.path.write_bytes(data[:-5])
    code, output = replayed(capsys, recorded.directory)
    assert code == 0, output
    assert f"steps: {recorded.steps - 1};" in output
    assert "bytes are half a step, cut off by a crash" in output
    recorded.path.write_bytes(data[:40])
    code, output = replayed(capsys, recorded.directory)
    assert code == 0, output
    assert "a crash came before its first step" in output
    assert replayed(capsys, recorded.path)[0] == 2


def test_torn_segment_in_the_middle_is_reported_as_damage(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    first = recorded.directory / "000001.rec"
    first.write_bytes(first.read_bytes()[:-5])
    code, output = replayed(capsys, recorded.directory)
    assert code == 2
    assert "000002.rec: it continues 000001.rec, which ends in the middle of a step" in output


def test_unreadable_recording_gives_one_error_line_and_status_2(
    recorded: Recorded, capsys: pytest.CaptureFixture[str]
) -> None:
    first = recorded.directory / "000001.rec"
    data = first.read_bytes()
    first.write_bytes(data[:-100] + bytes([data[-100] ^ 1]) + data[-99:])
    other = recorded.directory / "README"
    other.write_text("no recording")
    (recorded.directory / "empty").mkdir()
    for where, why in (
        (recorded.directory, "000001.rec: it is damaged at byte "),
        (first, "000001.rec: it is damaged at byte "),
        (other, "it does not begin with 'torpor flight recording 1'"),
        (recorded.directory / "empty", "no recording (.rec) is in "),
        (recorded.directory / "none.rec", "No such file"),
    ):
        code, output = replayed(capsys, where)
        assert (code, output.count("\n")) == (2, 1), output
        assert why in output


@pytest.mark.slow
def test_each_node_of_a_simulated_cluster_replays(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each engine of the scenario gets its own recording."""
    recorders: dict[int, Recorded] = {}
    engines: list[Node] = []  # Keep the engines alive, so that their ids are not reused.
    real = Node.step

    def step(engine: Node, given: Any) -> Effects:
        if id(engine) not in recorders:
            engines.append(engine)
            recorders[id(engine)] = it = Recorded(tmp_path / f"{len(engines)}", 100)
            it.real = real
            it.directory.mkdir()
        return recorders[id(engine)].step(engine, given)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "step", step)
        outcome = play(loader.load(loader.find("failover_without_spare_node")))
    assert outcome.held, outcome.broken
    assert len(engines) > 3  # one machine came back
    for recorder in recorders.values():
        code, output = replayed(capsys, recorder.directory)
        assert code == 0, output
        assert f"steps: {recorder.steps};" in output
