"""A worker reads the newest rows of a sleeping database from its sealed replica only if its node has confirmed, after the request arrived, that the database sleeps on (P35)."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from attrs import define, evolve, field

from protocol.workers import ReadSealed, SealedReadServed
from runtime.common.channel.frames import SealedReplica
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call, Caller
from runtime.common.sql.messages import Outcome, Reply
from runtime.gateway.database.gates import Gates
from runtime.gateway.pool.sandboxes import Source
from runtime.gateway.routing import sealed
from runtime.gateway.routing.routes import Routes
from tests.gateway.sealed_world import sealed_copy

COPY = SealedReplica("one", "users", "one-users", 1, True, "the copy")


@define
class Node:
    """The worker's frames. ``read`` has the paths of the replicas that were read."""

    frames: list[Any] = field(factory=list[Any])
    read: list[str] = field(factory=list[str])

    def checks(self) -> int:
        return sum(isinstance(frame, ReadSealed) for frame in self.frames)


@pytest.fixture(autouse=True)
def every_file_is_sealed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sealed, "is_sealed", lambda _path, _stamp: True)


def reader(node: Node) -> sealed.SealedReader:
    clock = asyncio.get_running_loop().time
    gates = Gates(1, 1e6, node.frames.append, clock)
    config = WorkerConfig(worker=1, keys={})
    return sealed.SealedReader(config, gates, Routes(clock), node.frames.append)


async def read(here: sealed.SealedReader, node: Node, *, wake_later: bool = False) -> object:
    async def run(source: Source, _max_size: int) -> Reply:
        node.read += source.paths
        return Reply("done", [Outcome()])

    call = Call(Caller("one"), "", "query", b"", 1e6, asyncio.get_running_loop().time() + 1e6)
    return await here.read(call, "users", run, wake_later=wake_later)


async def turns() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


def test_late_confirmation_is_not_used_for_a_read_that_arrived_after_it_was_requested(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story() -> None:
        node = Node()
        here = reader(node)
        monkeypatch.setattr(sealed, "NEWEST_S", 0)
        assert await read(here, node) is None, "the node is too slow"
        monkeypatch.setattr(sealed, "NEWEST_S", 1e6)
        later = asyncio.create_task(read(here, node))
        await turns()
        here.learn(COPY)
        await turns()
        assert node.read == []
        assert node.checks() == 2
        here.learn(evolve(COPY, path="the same copy, later"))
        assert await later is not None
        assert node.read == ["the same copy, later"]

    asyncio.run(story())


def test_close_that_crosses_a_request_is_not_taken_for_its_response() -> None:
    async def story() -> None:
        node = Node()
        here = reader(node)
        earlier = asyncio.create_task(read(here, node))
        await turns()
        here.learn(SealedReplica("one", "users", COPY.incarnation, revision=1))
        later = asyncio.create_task(read(here, node))
        await turns()
        here.learn(evolve(COPY, revision=2))
        await earlier
        await turns()
        assert not later.done(), "that confirmation was requested before it arrived"
        here.learn(evolve(COPY, revision=2))
        assert await later is not None

    asyncio.run(story())


def test_sealed_read_interrupted_by_a_start_is_retried_a_limited_number_of_times(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sealed, "RETRY_S", (0, 0))
    not_yet = SealedReplica("one", "users", retry=True)

    async def story() -> None:
        node = Node()
        here = reader(node)
        cut_off = asyncio.create_task(read(here, node))
        await turns()
        here.learn(COPY)
        while not node.read:  # noqa: ASYNC110 (stop between the read and its answer)
            await asyncio.sleep(0)
        here.learn(evolve(not_yet, incarnation=COPY.incarnation, revision=2))
        for answer in (not_yet, evolve(COPY, path="the retained copy", revision=3)):
            await turns()
            here.learn(answer)
        assert await cut_off is not None
        assert node.read == ["the copy", "the retained copy"]

        without_result = asyncio.create_task(read(here, node))
        for _ in range(3):
            await turns()
            assert not without_result.done()
            here.learn(not_yet)
        assert await without_result is None

    asyncio.run(story())


@pytest.mark.parametrize(
    ("reads", "seconds_apart", "reports"), [(99, 0, 0), (100, 0.5, 1), (250, 0, 2), (250, 1, 0)]
)
def test_R39_only_frequent_reads_are_a_reason_to_wake(
    reads: int, seconds_apart: float, reports: int
) -> None:
    async def story() -> None:
        node, now = Node(), [0.0]
        gates = Gates(1, 1e6, node.frames.append, lambda: now[0])
        config = WorkerConfig(worker=1, keys={})
        here = sealed.SealedReader(config, gates, Routes(gates.clock), node.frames.append)
        for _ in range(reads):
            reading = asyncio.create_task(read(here, node, wake_later=True))
            await turns()
            here.learn(COPY)
            assert await reading is not None
            now[0] += seconds_apart
        assert sum(isinstance(frame, SealedReadServed) for frame in node.frames) == reports

    asyncio.run(story())


@pytest.mark.slow
def test_token_of_a_dropped_database_cannot_export_its_successor(tmp_path: Path) -> None:
    (tmp_path / "rqlite").mkdir()
    successor = sealed_copy(tmp_path / "rqlite")

    async def export(incarnation: str) -> Any:
        here = reader(Node())
        call = Call(Caller("one", incarnation=incarnation), "", "backup", b"", 1e6, 1e12)
        exporting = asyncio.create_task(here.whole(call, "users", as_sql=False))
        await turns()
        here.learn(successor)
        return await exporting

    with asyncio.run(export(successor.incarnation)) as file:
        assert file.read(6) == b"SQLite"
    assert asyncio.run(export("dropped")) is None
