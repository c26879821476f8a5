"""Before the supervisor starts rqlited, it checks the ports, the disk, the binary and the markers
(P54)."""

import glob
import socket
import stat
from pathlib import Path

import attrs
import pytest

from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.outcomes import cause_of
from runtime.node.rqlited.preparation import StartSpec, Timers, arguments, environment
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, binary, world

pytestmark = pytest.mark.real


def listener(port: int) -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("127.0.0.1", port))
    sock.listen()
    return sock


def listing(directory: Path) -> dict[Path, tuple[int, bytes]]:
    """List everything below a directory, with its modification time and its contents."""
    found = sorted(directory.rglob("*"))
    return {
        path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"")
        for path in found
    }


@pytest.mark.parametrize("which", ["http_port", "raft_port"])
async def test_a_port_taken_by_another_process_is_reported_and_the_next_start_works(
    tmp_path: Path, which: str
) -> None:
    async with world(tmp_path) as w:
        spec = w.spec("bootstrap")
        with listener(getattr(spec, which)):
            ended = await w.launch(spec).until_ended()
            assert ended.cause == "port_taken"
            assert str(getattr(spec, which)) in ended.detail
        run = await w.start("bootstrap")
        await run.stop()


@pytest.mark.parametrize("lost", ["marker", "raft.db", "everything", "another node id"])
async def test_a_wiped_directory_never_starts_by_itself(tmp_path: Path, lost: str) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        await run.stop()
        spec = w.spec("restart")
        if lost == "marker":
            run.files.marker.unlink()
        elif lost == "raft.db":
            run.files.raft_log.unlink()
        elif lost == "everything":
            w.directories.set_aside(run.files)
        else:
            spec = attrs.evolve(spec, node_id="QmPeer.s1-1-abcd.2")
        refused = w.launch(spec)
        ended = await refused.until_ended()
        assert (ended.cause, ended.code, refused.ready) == ("data_missing", None, None)
        assert "does not start by itself" in ended.detail
        if lost != "everything":
            assert run.files.database.exists(), "nothing was touched"


@pytest.mark.parametrize("left", ["clean_snapshot", "wsnapshots"])
@pytest.mark.parametrize("mode", ["restart", "bootstrap"])
async def test_directory_written_by_another_major_version_is_rejected_and_not_modified(
    tmp_path: Path, left: str, mode: str
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        await run.stop()
        run.files.rqlite.joinpath(left).mkdir()
        run.files.temporary.joinpath("left").touch()  # the first thing that a start would remove
        before = listing(run.files.path)
        refused = w.launch(w.spec(mode))
        ended = await refused.until_ended()
        assert (ended.cause, ended.code, refused.ready) == ("data_foreign", None, None)
        assert str(run.files.rqlite) in ended.detail
        assert ended.detail.endswith("into a new database"), "it says what to do, to the end"
        assert listing(run.files.path) == before
        run.files.rqlite.joinpath(left).rmdir()
        again = await w.start("restart")
        assert await again.rows() == [[1]]
        await again.stop()


async def test_P54_bootstrap_sets_unknown_files_aside_instead_of_using_or_deleting_them(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        await run.stop()
        run.files.marker.unlink()
        again = await w.start("bootstrap")
        assert await again.rows() == []
        await again.stop()
    kept = Path(".history", INCARNATION, "aside", "*", NAME, "rqlite", "raft.db")
    assert len(glob.glob(str(kept), root_dir=tmp_path)) == 1  # noqa: PTH207 (pathlib's own is refused in async code)


async def test_repeated_bootstrap_of_the_same_replica_keeps_its_data(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        await run.stop()
        again = await w.start("bootstrap")
        assert await again.rows() == [[1]]
        await again.stop()


async def test_R61_a_binary_that_vanished_or_is_no_program_is_reported(tmp_path: Path) -> None:
    for make in (None, "#!/no/such/interpreter\n"):
        path = tmp_path / "rqlited"
        if make is not None:
            path.write_text(make)
            path.chmod(path.stat().st_mode | stat.S_IXUSR)
        async with world(tmp_path / "data", of=Binary(path, "8", binary().flags)) as w:
            run = w.launch(w.spec("bootstrap"))
            ended = await run.until_ended()
            assert (ended.cause, ended.code) == ("binary_missing", None)
            assert str(path) in ended.detail
            assert not run.files.run.exists()


async def test_a_directory_that_cannot_be_made_is_a_fault_of_the_disk(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        (tmp_path / NAME).write_text("a file where a directory has to be")
        ended = await w.launch(w.spec("bootstrap")).until_ended()
        assert (ended.cause, ended.code) == ("disk", None)
        assert NAME in ended.detail


async def test_a_directory_that_rqlited_cannot_use_is_a_fault_of_the_disk(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.stop()
        snapshots = run.files.rqlite / "rsnapshots"
        for entry in sorted(snapshots.rglob("*"), reverse=True):
            entry.unlink() if entry.is_file() else entry.rmdir()
        snapshots.rmdir()
        snapshots.write_text("a file where a directory has to be")
        ended = await w.launch(w.spec("restart")).until_ended()
        assert ended.cause == "disk", ended


def test_exit_cause_is_derived_from_stderr_and_the_signals_sent() -> None:
    taken = (
        "failed to listen on 127.0.0.1:7501: listen tcp 127.0.0.1:7501: bind: address "
        "already in use"
    )
    assert cause_of(1, ["starting", taken], terminated=False, killed=False) == ("port_taken", taken)
    full = "failed to open store: write /x/raft.db: no space left on device"
    assert cause_of(1, [full, "bye"], terminated=False, killed=False) == ("disk", full)
    assert cause_of(2, ["panic: x", "goroutine 1"], terminated=True, killed=False) == (
        "crashed",
        "exit status 2: panic: x | goroutine 1",
    )
    assert cause_of(0, [taken], terminated=True, killed=False) == ("stopped", "")
    assert cause_of(-9, [], terminated=True, killed=True) == ("killed", "by this node")
    assert cause_of(-11, [], terminated=False, killed=False) == ("crashed", "signal 11: ")
    long = cause_of(1, ["x" * 5000], terminated=False, killed=False)[1]
    assert len(long) <= 500


def test_command_line_of_rqlited_follows_from_its_start_spec() -> None:
    old, newer = (
        Binary(Path("/rqlited"), "8", frozenset(flags)) for flags in ((), ("auto-optimize-int",))
    )
    spec = StartSpec(
        "n", "i", 1, "id", 5001, 7001, mode="join", join=("10.0.0.1:7001", "10.0.0.2:7002")
    )
    for which in (old, newer):
        line = arguments(
            which,
            spec,
            Timers(0.25),
            Path("/data/n/i/rqlite"),
            ReplicaFiles("n", "i", Path("/data/n/i")),
        )
        assert line[0] == "/rqlited"
        assert line[-1] == "/data/n/i/rqlite"
        assert {"-node-id=id", "-http-addr=127.0.0.1:5001", "-raft-adv-addr=127.0.0.1:7001"} < set(
            line
        )
        assert {
            "-raft-timeout=250ms",
            "-raft-election-timeout=250ms",
            "-raft-leader-lease-timeout=250ms",
        } < set(line)
        assert {"-auth=/data/n/i/users.json", "-join-as=torpor"} < set(line)
        assert {"-raft-shutdown-stepdown=false", "-join=10.0.0.1:7001,10.0.0.2:7002"} < set(line)
        assert not [flag for flag in line if "cluster-remove-shutdown" in flag or "reap" in flag]
        assert ("-auto-optimize-int=0h" in line) == (which is newer)
    alone = arguments(old, attrs.evolve(spec, mode="restart", join=()), Timers(), Path("/d"), None)
    assert not [flag for flag in alone if "join" in flag or "-node-c" in flag]
    with pytest.raises(ValueError, match="heartbeat"):
        Timers(0.004)


def test_members_on_different_machines_advertise_different_http_addresses() -> None:
    """A strong read uses this address to detect that the same member has answered twice."""
    binary = Binary(Path("/rqlited"), "8.26.8", frozenset())
    names: set[str] = set()
    for host in ("10.0.0.1", "10.0.0.2", "[::1]"):
        spec = StartSpec("n", "i", 1, "id", 5001, 7001, f"{host}:7000")
        line = arguments(binary, spec, Timers(0.25), Path("/d"), None)
        names |= {flag for flag in line if flag.startswith("-http-adv-addr=")}
    assert names == {f"-http-adv-addr={host}:5001" for host in ("10.0.0.1", "10.0.0.2", "[::1]")}


def test_R36_secrets_of_the_node_are_not_in_the_environment_of_rqlited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("TORPOR_API_KEY", "secret")
    monkeypatch.setenv("PATH", "/bin")
    assert environment()["PATH"] == "/bin"
    assert "TORPOR_API_KEY" not in environment()


def test_replica_name_that_escapes_the_data_directory_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="cannot be"):
        Directories(tmp_path).replica("..", "x")
