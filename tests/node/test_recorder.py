"""Tests of the flight recorder with a real driver and a real node. Its recordings replay in the
simulator and contain no secret, its ring stays within its bound, and a failing disk affects only
the recordings."""

from __future__ import annotations

import base64
import hashlib
import os
import signal
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing

from protocol import recording
from protocol.effects import Effects
from protocol.inputs import Boot, DatabaseRequest, Input, Probed, Tick
from protocol.limits import SECOND
from protocol.node import Config, Node
from protocol.wire import codec
from runtime.common.machine import threads
from runtime.node import recorder as recorder_module
from runtime.node.driver import Driver, EngineFailed
from runtime.node.network import identity
from runtime.node.recorder import LAST_FLUSH, PAUSE, Recorder
from runtime.node.store import Store
from tests.launcher import DEBUG, action, event, single_node
from tests.protocol import samples
from tests.sim.command import command, in_new_process

KIB = 1024


def replay(where: Path) -> str:
    done = command("replay", str(where))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def noise(size: int) -> str:
    """Text that cannot be compressed to less than ``size`` bytes."""
    return base64.b64encode(hashlib.shake_128().digest(size)).decode()


class Fed:
    """An engine on a clock of its own, stepped and recorded as the driver would."""

    def __init__(self, directory: Path, segment_kib: int = 64, segments: int = 4) -> None:
        self.now = 1
        self.engine = Node(Config("p1", replication_factor=1))
        self.directory = directory
        self.recorder = Recorder(
            directory,
            self.engine,
            segment_bytes=segment_kib * KIB,
            segments=segments,
            clock=lambda: self.now,
        )
        self._asked = 0

    def boot(self, databases: int = 0) -> None:
        """``databases``: so many hibernate here."""
        found = [
            row
            for n in range(databases)
            for row in samples.member_rows(
                samples.record(incarnation=f"s9-{n + 1}-00", name=f"d{n}")
            )
        ]
        rows = tuple(("", codec.encode(row)) for row in found)
        self.step(Boot(self.now, bytes(32), rows, found=True))

    def step(self, given: Input) -> Effects:
        wanted = self.engine.step(given)
        self.recorder.record(given, wanted)
        return wanted

    def flush(self) -> None:
        """Write everything now, however long the disk takes."""
        self.recorder._finish_checkpoint(wait=True)
        self.recorder._add_waiting_steps(recorder_module.WAITING)
        self.recorder._pass_to_ring()
        self.recorder._ring.drain()

    def ask(self, times: int = 1) -> None:
        """A request with an invalid name, which leaves nothing behind in the engine's state, and
        much in a recording."""
        for _ in range(times):
            self._asked += 1
            self.now += SECOND
            self.step(DatabaseRequest(self.now, self._asked, "app", "not a name " * 80))

    @property
    def files(self) -> list[Path]:
        return sorted(self.directory.glob("*.rec"))

    @property
    def bytes(self) -> int:
        return sum(path.stat().st_size for path in self.files)


# --- the ring -------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_R65_recorder_ring_stays_within_its_bound_and_each_segment_replays(
    tmp_path: Path,
) -> None:
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
        while int(fed.files[-1].stem if fed.files else 0) < 12:
            fed.ask(5)
            fed.flush()
            assert fed.bytes <= 4 * 64 * KIB
    names = [path.name for path in fed.files]
    assert names[-1] == "000012.rec"
    assert len(names) in (3, 4)
    assert fed.recorder.left_out == 0
    assert {path.stat().st_mode & 0o777 for path in fed.files} == {0o600}
    assert fed.directory.stat().st_mode & 0o777 == 0o700
    said = replay(fed.directory)
    assert f"continues {int(fed.files[0].stem) - 1:06d}.rec, which is not here" in said
    assert f"segments: {len(names)}," in said
    for path in fed.files:
        replay(path)
    assert in_new_process("replay", str(fed.directory)).stdout == said


async def test_restarted_recorder_continues_the_existing_ring(tmp_path: Path) -> None:
    lives = [Fed(tmp_path / "recorder") for _ in range(3)]
    for fed in lives:
        async with fed.recorder.running():
            fed.boot()
            fed.ask()
    assert [path.name for path in lives[-1].files] == ["000001.rec", "000002.rec", "000003.rec"]
    assert replay(lives[-1].directory).count("a process begins") == 3


async def test_a_restart_with_a_smaller_ring_keeps_the_smaller_bound(tmp_path: Path) -> None:
    fed = Fed(tmp_path / "recorder", segments=40)
    async with fed.recorder.running():
        fed.boot()
        fed.ask(2000)
    assert fed.bytes > 4 * 64 * KIB
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
    assert fed.bytes <= 4 * 64 * KIB


async def test_recorded_steps_reach_the_disk_within_a_second(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def at_once(
        write: Callable[[], None], *, abandon_on_cancel: bool
    ) -> None:  # the clock that jumps does not wait for a thread
        write()

    monkeypatch.setattr(threads, "run", at_once)
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
        fed.ask(3)
        await trio.sleep(1.5)
        segment = recording.read(fed.files[0].read_bytes())
        assert (len(segment), segment.torn) == (fed.recorder.steps, 0)


# --- a large state --------------------------------------------------------------------------------


def stopping(checkpoint: Callable[[Node], bytes]) -> Callable[[Node], bytes]:
    """The child stops before it encodes, so that it cannot end before the test has seen it."""
    parent = os.getpid()

    def stop_first(node: Node) -> bytes:
        assert os.getpid() != parent, "it is encoded in the node's loop"
        os.kill(os.getpid(), signal.SIGSTOP)
        return checkpoint(node)

    return stop_first


def until_forked(fed: Fed) -> psutil.Process:
    """The recorder's next child, once it has stopped."""
    before = set(psutil.Process().children())
    while not (new := set(psutil.Process().children()) - before):
        fed.ask(20)
    (child,) = new
    os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)
    return child


@pytest.mark.slow
async def test_R65_a_state_larger_than_the_ring_is_recorded_and_encoded_outside_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fed = Fed(tmp_path / "recorder", segments=8)
    checkpoint = recording.checkpoint
    async with fed.recorder.running():
        monkeypatch.setattr(recording, "checkpoint", stopping(checkpoint))
        fed.boot(1000)
        for _ in range(2):
            child = until_forked(fed)
            fed.ask(5)  # the state changes before the child has encoded it
            child.resume()
            fed.flush()
    monkeypatch.undo()
    assert len(checkpoint(fed.engine)) > 8 * 64 * KIB
    assert (fed.recorder.left_out, len(fed.files)) == (0, 3)
    assert f"{fed.recorder.steps:,}" in replay(fed.directory)
    replay(fed.files[-1])


@pytest.mark.parametrize("sent", [signal.SIGSTOP, signal.SIGKILL])
async def test_R65_steps_go_to_the_previous_segment_if_their_checkpoint_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sent: signal.Signals
) -> None:
    fed = Fed(tmp_path / "recorder", segments=8)
    async with fed.recorder.running():
        monkeypatch.setattr(recording, "checkpoint", stopping(recording.checkpoint))
        fed.boot(300)
        child = until_forked(fed)
        assert child.num_fds() == 1, "it holds no port and no lock of the node"
        if sent == signal.SIGKILL:
            child.kill()
            await trio.to_thread.run_sync(os.waitid, os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        fed.ask(5)
    assert not child.is_running()
    (path,) = fed.files
    assert (len(recording.read(path.read_bytes())), fed.recorder.left_out) == (
        fed.recorder.steps,
        0,
    )


# --- when it goes wrong ---------------------------------------------------------------------------


async def test_a_step_that_raises_is_on_the_disk_when_the_node_ends(tmp_path: Path) -> None:
    engine = Node(Config("p1", replication_factor=1))
    recorder = Recorder(tmp_path / "recorder", engine, segment_bytes=64 * KIB, segments=4)
    with Store(tmp_path, create=True) as store:
        driver = Driver(engine, store, lambda _: None, record=recorder.record)
        driver.feed(Boot(0, bytes(32), found=True))
        driver.feed(Tick(0))
        driver.feed(Boot(0, bytes(32), found=True))
        async with recorder.running():
            with pytest.raises(EngineFailed):
                await driver.run()
    (path,) = (tmp_path / "recorder").iterdir()
    last = list(recording.read(path.read_bytes()).steps())[-1]
    assert isinstance(last.input, Boot)
    assert last.effects is None
    assert last.error
    assert f"the engine failed, as it did then: {last.error}" in replay(path)


async def test_disk_failure_only_interrupts_the_recording(tmp_path: Path) -> None:
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
        fed.ask(3)
        fed.flush()
        for path in fed.files:
            path.unlink()
        fed.directory.rmdir()
        fed.directory.write_text("a file is in the way")
        while (
            fed.recorder.left_out == 0
        ):  # the open file takes what it is given; the next one cannot be made
            fed.ask(50)
            fed.flush()
        fed.ask(5)
        left_out = fed.recorder.left_out
        fed.directory.unlink()
        fed.directory.mkdir()
        fed.now += PAUSE
        fed.ask(5)
        assert fed.recorder.left_out == left_out + 1
        steps = fed.recorder.steps
        fed.ask(5)
        assert fed.recorder.steps > steps
    said = replay(fed.directory)
    assert "continues after steps that were not recorded" in said
    assert len(fed.files) == 1


async def test_recorder_skips_steps_if_its_directory_is_unusable(tmp_path: Path) -> None:
    (tmp_path / "recorder").write_text("a file is in the way")
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
        fed.flush()
        fed.ask(5)
        assert fed.recorder.left_out == 5
    assert fed.directory.read_text() == "a file is in the way"


async def test_a_node_that_never_took_a_step_leaves_no_recording(tmp_path: Path) -> None:
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.flush()
    assert not fed.directory.exists()


async def test_recorder_buffer_is_bounded_while_the_disk_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("runtime.node.recorder.WAITING", 100 * KIB)
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.boot()
        while fed.recorder.left_out == 0:
            fed.ask(10)  # nobody flushes
        fed.now += PAUSE
        fed.ask(10)
    assert replay(fed.directory).startswith("000001.rec")


async def test_step_larger_than_half_the_ring_pauses_the_recording_and_later_steps_replay(
    tmp_path: Path,
) -> None:
    fed = Fed(tmp_path / "recorder")
    async with fed.recorder.running():
        fed.step(Boot(fed.now, bytes(32), found=True))
        fed.step(Probed(fed.now, "aa-1-bb", 1, 1, False, detail=noise(150 * KIB)))
        assert (fed.recorder.steps, fed.recorder.left_out) == (1, 1)
        fed.now += PAUSE
        fed.ask(5)
        assert fed.recorder.left_out == 2
    assert fed.bytes <= 4 * 64 * KIB
    said = replay(fed.directory)
    assert said.count("a process begins") == 1
    assert said.count("continues after steps that were not recorded") == 1


async def test_shutdown_does_not_wait_for_a_recording_disk_that_hangs(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hangs(write: Callable[[], None], *, abandon_on_cancel: bool) -> None:
        assert abandon_on_cancel
        await trio.sleep_forever()

    monkeypatch.setattr(threads, "run", hangs)
    fed = Fed(tmp_path / "recorder")
    began = trio.current_time()
    async with fed.recorder.running():
        fed.boot()
        fed.ask()
    assert trio.current_time() - began <= LAST_FLUSH


async def test_state_too_large_for_the_ring_gives_a_warning_that_names_the_setting(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fed = Fed(tmp_path / "recorder")
    fed.boot()
    fed.engine.state.rejected_peers.update([noise(75 * KIB)])
    async with fed.recorder.running():
        fed.ask()
    assert fed.recorder.steps == 0
    assert "set recorder.segment_bytes to 1MiB" in capsys.readouterr().out


# --- a real node ----------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.real
async def test_R65_no_secret_is_in_a_recording_and_a_killed_node_leaves_one_that_replays(
    tmp_path: Path,
) -> None:
    statement, argument = "SELECT 'statement-9c1f' AS said", "argument-7b2e"
    async with single_node(tmp_path, hibernation_timeout="300ms", logging=DEBUG) as it:
        await it.execute("users", "CREATE TABLE t (secret TEXT)")
        await it.execute("users", "INSERT INTO t VALUES (?)", [argument])
        await it.rows("users", statement)
        await it.until(event("hibernated"))
        since = len(it.lines)
        await it.execute("users", "INSERT INTO t VALUES (?)", [argument])
        await it.until(action("Snapshot"), since=since)
        secrets = [it.key.encode(), statement.encode(), argument.encode(), b"CREATE TABLE"]
        who = identity.load(it.data)
        for key in (who.key, who.secret):
            secrets += [key, key.hex().encode(), base64.b64encode(key)[:40]]
        with trio.fail_after(20):
            while not (it.data / "recorder" / "000001.rec").exists():  # noqa: ASYNC110 (within a second)
                await trio.sleep(0.05)
        await it.killed()
        await it.start()
        await it.rows("users", "SELECT secret FROM t")
    recorded = it.data / "recorder"
    assert [path.name for path in sorted(recorded.iterdir())] == ["000001.rec", "000002.rec"]
    kept = b"".join(path.read_bytes() for path in recorded.iterdir())
    assert b"shop_users" in kept
    assert [secret for secret in secrets if secret in kept] == []
    assert replay(recorded).count("a process begins") == 2


@pytest.mark.real
async def test_disabled_recorder_creates_no_directory(tmp_path: Path) -> None:
    async with single_node(tmp_path, recorder={"enabled": False}) as it:
        await it.execute("users", "CREATE TABLE t (n INTEGER)")
    assert not (it.data / "recorder").exists()
