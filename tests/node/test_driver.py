"""The driver runs no action before the writes of its step are on the disk, and inputs that wait
together share one commit."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from pathlib import Path

import pytest
import trio
import trio.testing

from protocol.effects import Answer, Effects, Start, Write
from protocol.inputs import Boot, DatabaseRequest, Input, Tick
from protocol.limits import SECOND, WAKE_DEADLINE
from protocol.node import Config, Node
from runtime.node.driver import Driver, EngineFailed, QueueFull
from runtime.node.store import Store

SEED = bytes(range(32))


def node(**changes: int) -> Node:
    return Node(Config(peer="alone", replication_factor=1, **changes))


class Counting(Store):
    """The real store, which also counts its commits."""

    commits = 0

    async def commit(self, writes: Iterable[Write]) -> None:
        self.commits += 1
        await super().commit(writes)


async def test_P3_creation_is_durable_before_rqlited_is_started(tmp_path: Path) -> None:
    with Store(tmp_path, create=True) as store:
        started = trio.Event()

        def run_effects(effects: Effects) -> None:
            on_disk = dict(store.rows())
            for write in {write.key: write for write in effects.writes}.values():
                # A later step of the same transaction may have counted on in the store's own row.
                assert (
                    write.key in on_disk
                    if write.key == "identity"
                    else on_disk.get(write.key) == write.value
                )
            for action in effects.actions:
                if isinstance(action, Start):
                    assert any(key.startswith("record/") for key in on_disk)
                    started.set()

        driver = Driver(node(), store, run_effects)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run)
            driver.feed(Boot(0, SEED, found=True))
            driver.feed(DatabaseRequest(0, 1, "app", "users"))
            with trio.fail_after(10):
                await started.wait()
            nursery.cancel_scope.cancel()


async def test_queued_inputs_share_one_commit(tmp_path: Path) -> None:
    with Counting(tmp_path, create=True) as store:
        started: list[Start] = []
        everyone = trio.Event()

        def run_effects(effects: Effects) -> None:
            started.extend(action for action in effects.actions if isinstance(action, Start))
            if len(started) == 50:
                everyone.set()

        driver = Driver(node(starts=100), store, run_effects)
        driver.feed(Boot(0, SEED, found=True))
        for n in range(50):
            driver.feed(DatabaseRequest(0, n, "app", f"db{n}"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run)
            with trio.fail_after(10):
                await everyone.wait()
            nursery.cancel_scope.cancel()
        assert store.commits == 1


async def test_P1_failed_store_write_stops_the_driver_before_any_action(tmp_path: Path) -> None:
    with Store(tmp_path, create=True) as store:
        done: list[Effects] = []
        driver = Driver(node(), store, done.append)
        driver.feed(Boot(0, SEED, found=True))
        driver.feed(DatabaseRequest(0, 1, "app", "users"))
        store.close()
        with pytest.raises(sqlite3.Error):
            await driver.run()
        assert done == []


async def test_driver_ticks_at_deadlines_and_timestamps_each_input_at_its_step(
    tmp_path: Path,
) -> None:
    seen: list[Input] = []
    answered = trio.Event()
    now = 1_000_000
    with Store(tmp_path, create=True) as store:

        def run_effects(effects: Effects) -> None:
            nonlocal now
            if any(isinstance(action, Start) for action in effects.actions):
                now += WAKE_DEADLINE + SECOND  # the start never ends
            if any(isinstance(action, Answer) for action in effects.actions):
                answered.set()

        driver = Driver(
            node(),
            store,
            run_effects,
            clock=lambda: now,
            record=lambda given, _: seen.append(given),
        )
        driver.feed(Boot(0, SEED, found=True))
        driver.feed(DatabaseRequest(0, 1, "app", "users"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run)
            with trio.fail_after(10):
                await answered.wait()
            nursery.cancel_scope.cancel()
    assert [type(given) for given in seen] == [Boot, DatabaseRequest, Tick]
    assert [given.now for given in seen] == [1_000_000, 1_000_000, 2_000_000 + WAKE_DEADLINE]


async def test_exception_in_the_engine_stops_the_driver(tmp_path: Path) -> None:
    with Store(tmp_path, create=True) as store:
        driver = Driver(node(), store, lambda _effects: None)
        driver.feed(Boot(0, SEED, found=True))
        driver.feed(Boot(0, SEED, found=True))
        with pytest.raises(EngineFailed, match="at Boot"):
            await driver.run()


async def test_messages_from_peers_cannot_fill_the_queue_for_local_inputs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("runtime.node.driver.QUEUE", 10)
    with Store(tmp_path, create=True) as store:
        driver = Driver(node(), store, lambda _effects: None)
        assert [driver.offer(Tick(0)) for _ in range(7)] == [True] * 5 + [False] * 2
        for _ in range(5):
            driver.feed(Tick(0))
        with pytest.raises(QueueFull):
            driver.feed(Tick(0))


async def test_engine_keeps_up_beside_tasks_that_block_the_event_loop(tmp_path: Path) -> None:
    """Each step takes 5 ms, and the other tasks take 500 ms in each iteration of the loop."""
    now = 0
    effects: list[Effects] = []

    def take_time(*_: object) -> None:
        nonlocal now
        now += 5_000

    with Store(tmp_path, create=True) as store:
        engine = node()
        engine.step(Boot(0, SEED, found=True))
        driver = Driver(engine, store, effects.append, clock=lambda: now, record=take_time)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run)
            for _ in range(18):
                for _ in range(20):
                    driver.feed(Tick(0))
                now += 500_000
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
    assert len(effects) >= 100
