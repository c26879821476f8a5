"""One real rqlited's life under the supervisor: start, ready, write, seal, stop, restart, and every
way to end."""

import signal
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing

from runtime.common.machine import processes
from runtime.node.rqlited import contents
from runtime.node.rqlited.supervisor import DAMAGE_KEPT_S
from tests.node.rqlited.rqlited_world import NODE_ID, SPEED, world

pytestmark = pytest.mark.real


async def test_ready_means_that_a_strong_read_passed_and_data_outlives_restarts(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        assert run.ready.voters == (NODE_ID,)
        assert run.ready.leader
        assert run.ready.http_url.endswith(f"@127.0.0.1:{run.spec.http_port}")
        applied = run.ready.applied_index
        async with run.client() as client:
            await client.strong_read(5)
        for n in range(3):
            await run.insert(n)
            ended = await run.stop()
            assert (ended.cause, ended.code, ended.run) == ("stopped", 0, run.spec.run)
            assert not run.files.run.exists()
            run = await w.start("restart")
            assert run.ready is not None
            assert run.ready.applied_index > applied
            applied = run.ready.applied_index
            assert len(await run.rows()) == n + 1
        assert (await run.stop()).cause == "stopped"


async def test_P34_snapshot_then_SIGTERM_leaves_exit_0_an_empty_WAL_and_the_whole_database_in_one_file(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.grow(100_000)
        written = contents.digest(run.files)
        for _again in range(2):
            before = await w.supervisor.probe(run.spec.incarnation, strong=True, timeout=5)
            sealed = await w.supervisor.snapshot(run.spec.incarnation, 5)
            assert sealed.ok, sealed.error
            assert sealed.applied_index == before.applied_index
            ended = await run.stop()
            assert (ended.cause, ended.code, ended.wal_empty) == ("stopped", 0, True)
            assert contents.digest_of_file(run.files.database) == written
            run = await w.start(
                "restart"
            )  # and once more, with nothing written since the last snapshot
        await run.stop()


async def test_P34_snapshot_without_new_writes_succeeds(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        for _ in range(3):
            taken = await w.supervisor.snapshot(run.spec.incarnation, 5)
            assert taken.ok, taken.error
        await run.stop()


async def test_a_killed_rqlited_is_noticed_at_once_and_leaves_no_zombie(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        psutil.Process(run.ready.pid).send_signal(signal.SIGKILL)
        with trio.fail_after(10):
            ended = await run.until_ended()
        assert (ended.cause, ended.code) == ("killed", -9)
        assert "from outside" in ended.detail
        assert not psutil.pid_exists(run.ready.pid), "reaped: not even a zombie is left"
        assert w.supervisor.pids() == {}
        assert (await w.supervisor.probe(run.spec.incarnation)).error == "not running"
        assert not (await w.supervisor.snapshot(run.spec.incarnation, 1)).ok
        again = await w.start("restart")
        assert again.ready is not None
        await again.stop()


async def test_an_unexpected_exit_is_a_crash_even_with_status_0(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        psutil.Process(run.ready.pid).terminate()
        ended = await run.until_ended()
        assert (ended.cause, ended.code) == ("crashed", 0)
        assert "exited unexpectedly" in ended.detail


async def test_cancelling_the_supervisor_kills_and_reaps(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        w.nursery.cancel_scope.cancel()
    assert not psutil.pid_exists(run.ready.pid)
    assert not run.files.run.exists()


async def test_P32_stop_for_another_run_is_ignored_and_a_repeated_stop_is_harmless(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        key, number = run.spec.incarnation, run.spec.run
        w.supervisor.terminate(key, number + 1, 0)
        w.supervisor.terminate(key, number - 1, 0)
        w.supervisor.terminate("another", number, 0)
        async with run.client() as client:
            await client.strong_read(5)
        w.supervisor.terminate(key, number, 10)
        w.supervisor.terminate(key, number, 20)
        assert (await run.until_ended()).cause == "stopped"
        w.supervisor.terminate(key, number, 10)  # after the end: nothing


async def test_P32_a_stop_that_comes_before_the_process_is_up_ends_it(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await (await w.start("bootstrap")).stop()
        run = w.launch(w.spec("restart"))
        await trio.testing.wait_all_tasks_blocked()
        w.supervisor.terminate(run.spec.incarnation, run.spec.run, 5)
        ended = await run.until_ended()
        assert ended.cause in ("stopped", "killed")
        assert run.ready is None


async def test_rqlited_that_hangs_is_killed_after_the_stop_deadline(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        psutil.Process(run.ready.pid).suspend()
        probe = await w.supervisor.probe(run.spec.incarnation, strong=True, timeout=0.5)
        assert not probe.ok
        assert "no answer" in probe.error
        w.supervisor.terminate(run.spec.incarnation, run.spec.run, 1.0)
        ended = await run.until_ended()
        assert (ended.cause, ended.code, ended.detail) == ("killed", -9, "by this node")


async def test_R62_supervisor_reports_pids_and_resources_of_running_processes(
    tmp_path: Path,
) -> None:
    async with world(tmp_path, SPEED) as w:
        run = await w.start("bootstrap")
        assert run.ready is not None
        assert w.supervisor.pids() == {run.spec.incarnation: run.ready.pid}
        assert w.supervisor.resources()[run.spec.incarnation].rss > 10_000_000
        assert processes.command(run.ready.pid)[-1] == str(run.files.rqlite)
        await run.stop()


async def test_damage_of_a_replica_is_forgotten_after_a_while(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        run = await here.start()
        running = here.supervisor.run_of(run.spec.incarnation)
        assert running is not None
        running.end_damaged("crashed", "a page has a wrong checksum")
        await run.until_ended()
        here.supervisor._damaged.expire(trio.current_time() + DAMAGE_KEPT_S / 2)
        assert here.supervisor.recently_damaged() == [run.spec.incarnation]
        here.supervisor._damaged.expire(trio.current_time() + DAMAGE_KEPT_S)
        assert here.supervisor.recently_damaged() == []
