"""A node that is killed may leave an rqlited behind. The next node stops that process and no other,
and never starts a second one on its directory."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

from runtime.common.machine import processes
from runtime.common.machine.processes import Identity
from runtime.node.rqlited import orphans as rqlited_orphans
from runtime.node.rqlited.preparation import Timers, arguments
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, NODE_ID, SPEED, World, binary, world
from tests.ports import free_port

pytestmark = pytest.mark.real

NODE = """
import sys, trio
from attrs import evolve
from pathlib import Path
from runtime.common.machine import processes
from runtime.common.machine.directories import Directories
from runtime.node.rqlited.supervisor import StartSpec, Supervisor
from runtime.node.rqlited.binary import find_binary

processes.kill_at_eof = lambda *_: None  # the node dies before it gets there

async def main(data, name, incarnation, node_id, http, raft, heartbeat):
    supervisor = Supervisor(find_binary(), Directories(data), secret=lambda: b"s" * 32, heartbeat_timeout=float(heartbeat))
    spec = StartSpec(name, incarnation, 1, node_id, int(http), int(raft))
    await supervisor.run(evolve(spec, mode="bootstrap", voters=((node_id, spec.raft_address),)), print)
    await supervisor.run(spec, lambda ready: print(ready.pid, flush=True))

trio.run(main, *sys.argv[1:])
"""


def killed_node(data: Path, http: int, raft: int) -> int:
    """A node process that starts an rqlited, waits until it is ready and is SIGKILLed: the pid of
    the orphan."""
    argv = [
        sys.executable,
        "-c",
        NODE,
        str(data),
        NAME,
        INCARNATION,
        NODE_ID,
        str(http),
        str(raft),
        str(SPEED),
    ]
    root = Path(__file__).parents[3]
    with subprocess.Popen(
        argv, stdout=subprocess.PIPE, cwd=root, env=os.environ | {"PYTHONPATH": str(root)}
    ) as node:
        assert node.stdout is not None
        pid = int(node.stdout.readline())
        node.kill()
    return pid


def background(argv: list[str]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def ended_but_not_reaped() -> subprocess.Popen[bytes]:
    process = background([sys.executable, "-c", ""])
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    return process


def alive(pid: int) -> bool:
    return processes.identity(pid) is not None


async def orphaned(w: World) -> int:
    return await trio.to_thread.run_sync(killed_node, w.data, *w.ports())


async def test_orphan_of_a_killed_node_is_stopped_cleanly_and_its_replica_starts_again(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        pid = await orphaned(w)
        assert alive(pid), "it outlives its node"
        (orphan,) = await w.supervisor.sweep_orphans()
        assert (orphan.pid, orphan.incarnation, orphan.stopped) == (pid, INCARNATION, True)
        assert not alive(pid)
        assert await w.supervisor.sweep_orphans() == ()
        run = await w.start("restart")
        assert run.ready is not None
        await run.stop()


async def test_second_rqlited_is_not_started_while_an_orphan_uses_the_directory(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        pid = await orphaned(w)
        ended = await w.launch(w.spec("restart")).until_ended()
        assert (ended.cause, ended.code) == ("crashed", None)
        assert f"process {pid} already runs" in ended.detail
        assert alive(pid)
        assert [orphan.pid for orphan in await w.supervisor.sweep_orphans()] == [pid]


async def test_two_starts_of_one_directory_run_only_one_process(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        first = w.launch(w.spec("bootstrap"))
        await trio.testing.wait_all_tasks_blocked()  # trio begins its tasks in no fixed order
        second = w.launch(attrs.evolve(first.spec, run=99))
        refused = await second.until_ended()
        assert (refused.run, refused.cause) == (99, "crashed")
        assert "has not ended" in refused.detail
        await first.until_ready()
        assert len(w.supervisor.pids()) == 1
        assert (await first.stop()).cause == "stopped"


async def test_an_orphan_whose_pid_was_never_recorded_is_found_by_its_directory(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        pid = await orphaned(w)
        files = w.directories.replica(NAME, INCARNATION)
        rqlited_orphans.record(
            files, 1, str(binary().path), None
        )  # killed between the spawn and the record
        (orphan,) = await w.supervisor.sweep_orphans()
        assert (orphan.pid, orphan.stopped) == (pid, True)
        assert not alive(pid)


async def test_an_orphan_whose_directory_was_deleted_is_found_by_its_command_line(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        pid = await orphaned(w)
        shutil.rmtree(w.data / NAME)
        (orphan,) = await w.supervisor.sweep_orphans()
        assert (orphan.pid, orphan.incarnation, orphan.stopped) == (pid, INCARNATION, True)
        assert not alive(pid)


async def test_the_sweep_stops_neither_other_processes_nor_recycled_pids_nor_zombies(
    tmp_path: Path,
) -> None:
    async with world(tmp_path / "data") as w:
        http, raft = free_port(), free_port()
        spec = attrs.evolve(w.spec("restart"), http_port=http, raft_port=raft)
        foreign = background(arguments(binary(), spec, Timers(SPEED), tmp_path / "elsewhere", None))
        zombie = ended_but_not_reaped()
        try:
            who = processes.identity(foreign.pid)
            assert who is not None
            boot = who.started.partition(":")[0]
            cases = {
                "s1-2-recycled": attrs.evolve(
                    who, started=f"{boot}:1"
                ),  # the same pid, another process
                # pid and start time match, but it does not run on that directory
                "s1-3-other-program": who,
                "s1-4-zombie": Identity(zombie.pid, f"{boot}:1"),
                "s1-5-gone": Identity(2**22 - 7, f"{boot}:1"),
                "s1-6-mine": processes.identity(os.getpid()),
            }
            for incarnation, identity in cases.items():
                files = w.directories.create(NAME, incarnation, NODE_ID)
                rqlited_orphans.record(files, 1, str(binary().path), identity)
            torn = w.directories.create(NAME, "s1-7-torn", NODE_ID)
            for n, text in enumerate(
                (b"", b"{", b"[]", json.dumps({"pid": "x"}).encode(), b'{"run": 1}')
            ):
                torn.run.write_bytes(text)
                assert rqlited_orphans.running(torn) == (), n
            assert await w.supervisor.sweep_orphans() == ()
            assert foreign.poll() is None
            assert processes.alive(who)
            assert not list(
                w.directories.replica(NAME, "s1-2-recycled").path.parent.glob("*/run.json")
            )
        finally:
            foreign.kill()
            foreign.wait()
            zombie.wait()
