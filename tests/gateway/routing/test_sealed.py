"""Reads of sealed replicas: a worker's frames, and how fast it releases a replica for a start."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import psutil
import pytest
import trio
from attrs import astuple, evolve

from protocol.workers import DatabaseRequest, ReadSealed, SealedAck, WorkerLeft
from runtime.common.channel.frames import SealedReplica
from runtime.common.machine.file_stat import FileStat
from tests.gateway.gateway_world import ENDLESS, World, gateway, kind_of, post
from tests.gateway.sealed_world import ASLEEP, sealed_copy

pytestmark = pytest.mark.slow


@pytest.fixture
def copy(tmp_path: Path) -> SealedReplica:
    return sealed_copy(tmp_path)


@pytest.fixture
async def asleep(copy: SealedReplica) -> AsyncIterator[World]:
    async with gateway(rows=50, cold_reads=True) as world:
        world.engine.refuse = ASLEEP
        world.engine.sealed["one", "users"] = copy
        yield world


def closed(copy: SealedReplica) -> SealedReplica:
    return SealedReplica(copy.app, copy.name, copy.incarnation, copy.revision + 1)


async def acknowledged(world: World, revision: int) -> SealedAck:
    return await world.engine.until(
        lambda: next(
            (a for a in world.engine.of(SealedAck) if (a.revision, a.in_flight) == (revision, 0)),
            None,
        )
    )


async def test_P35_each_sealed_read_is_confirmed_and_wakes_nothing(asleep: World) -> None:
    async with asleep.client() as client:
        for _ in range(3):
            answer = await post(client, "query", sql="SELECT count(*) AS n FROM t")
            assert answer.json() == {"items": [{"n": 100}], "count": 1, "asleep": True}
    assert asleep.engine.of(DatabaseRequest) == []
    assert len(asleep.engine.of(ReadSealed)) == 3


async def test_query_that_requests_a_wake_takes_the_ordinary_path(asleep: World) -> None:
    async with asleep.client() as client:
        assert kind_of(await post(client, "query", sql="SELECT 1", wake=True)) == ASLEEP.type
    assert len(asleep.engine.of(DatabaseRequest)) == 1


async def test_sealed_file_that_changed_after_the_stop_is_not_read(
    asleep: World, copy: SealedReplica
) -> None:
    await trio.Path(copy.path).touch()
    async with asleep.client() as client:
        assert kind_of(await post(client, "query", sql="SELECT 1")) == ASLEEP.type


async def test_sealed_file_that_is_missing_damaged_or_has_a_wal_is_not_read(
    asleep: World, tmp_path: Path
) -> None:
    gone, logged, damaged = (sealed_copy(tmp_path, name) for name in ("gone", "logged", "damaged"))
    await trio.Path(gone.path).unlink()
    await trio.Path(f"{logged.path}-wal").write_bytes(b"frames")
    await trio.Path(damaged.path).write_bytes(b"no database" * 1000)
    damaged = evolve(damaged, stat=astuple(FileStat.of(damaged.path)))
    async with asleep.client() as client:
        for n, copy in enumerate((gone, logged, damaged)):
            asleep.engine.sealed["one", f"db{n}"] = evolve(copy, name=f"db{n}")
            sql = "SELECT count(*) FROM t"
            answer = await post(client, "query", database=f"db{n}", sql=sql)
            assert kind_of(answer) == ASLEEP.type, copy.path


async def test_P34_a_sealed_read_changes_no_file_and_errors_wake_nothing(
    asleep: World, copy: SealedReplica, tmp_path: Path
) -> None:
    async with asleep.client() as client:
        missing = await post(client, "query", sql="SELECT * FROM nowhere")
        assert kind_of(missing) == "sql-error"
        checked = await post(client, "query", sql="PRAGMA integrity_check")
        assert checked.json()["items"] == [{"integrity_check": "ok"}]
    assert asleep.engine.of(DatabaseRequest) == []
    assert astuple(FileStat.of(copy.path)) == copy.stat
    assert [path.name for path in await trio.Path(tmp_path).iterdir()] == ["db.sqlite"]


async def test_R36_sealed_replica_is_not_readable_by_another_application(asleep: World) -> None:
    async with asleep.client("two") as client:
        assert kind_of(await post(client, "query", sql="SELECT 1")) == ASLEEP.type


async def test_sealed_read_obeys_the_row_limit(asleep: World) -> None:
    async with asleep.client() as client:
        large = await post(client, "query", sql="SELECT * FROM t")
        assert kind_of(large) == "too-large (rows)"


async def test_P34_closing_a_sealed_replica_interrupts_its_readers_and_reports_when_none_is_left(
    asleep: World, copy: SealedReplica
) -> None:
    """Three clients run endless reads. They fall back to the ordinary path at once, which returns
    an error in this test."""
    answers: list[httpx.Response] = []

    async def one(client: httpx.AsyncClient) -> None:
        answers.append(await post(client, "query", sql=ENDLESS))

    async with asleep.client() as client:
        assert "asleep" in (await post(client, "query", sql="SELECT 1")).json()
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(one, client)
            while used(asleep) < 0.5:  # some of them read
                assert len(answers) == 0
                await trio.sleep(0.02)
            del asleep.engine.sealed["one", "users"]
            asleep.host.send(1, closed(copy))
            await acknowledged(asleep, copy.revision + 1)
        assert [kind_of(answer) for answer in answers] == [ASLEEP.type] * 3
        first, last = (ack.in_flight for ack in asleep.engine.of(SealedAck))
        assert first > last == 0
        assert kind_of(await post(client, "query", sql="SELECT 1")) == ASLEEP.type


def used(world: World) -> float:
    """Seconds of CPU time that the processes have used that read for its worker."""
    seconds = 0.0
    for sandbox in world.sandboxes():
        with contextlib.suppress(psutil.NoSuchProcess):
            seconds += sandbox.cpu_times().user
    return seconds


async def test_P34_close_for_an_earlier_incarnation_leaves_the_sealed_replica_open(
    asleep: World, copy: SealedReplica
) -> None:
    async with asleep.client() as client:
        await post(client, "query", sql="SELECT 1")
        other = SealedReplica(copy.app, copy.name, "an earlier incarnation", 7)
        asleep.host.send(1, other)
        await acknowledged(asleep, 7)
        assert "asleep" in (await post(client, "query", sql="SELECT 1")).json()


async def test_P34_worker_that_does_not_release_a_sealed_replica_is_killed(
    asleep: World, copy: SealedReplica
) -> None:
    async with asleep.client() as client:
        await post(client, "query", sql="SELECT 1")
        (worker,) = asleep.workers()
        os.kill(worker.pid, signal.SIGSTOP)
        asleep.host.send(1, closed(copy))
        left = await asleep.engine.until(lambda: asleep.engine.of(WorkerLeft))
    assert left == [WorkerLeft(0, 1)]
