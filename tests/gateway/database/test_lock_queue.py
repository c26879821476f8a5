"""The order in which waiters get the write lock, with clients that time out."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine
from typing import Any

import pytest

from runtime.common.machine import clock
from runtime.gateway.database.lock_queue import REMEMBERED_S, LockQueue
from runtime.gateway.routing.sessions import HOLDING_S

TIMEOUT_S = 2.0
ROUND_TRIP_S = 0.04


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 0.0
        self._selector.select = self._jump  # pyright: ignore[reportAttributeAccessIssue]

    def _jump(self, seconds: float) -> list[Any]:
        self._now += seconds
        return []

    def time(self) -> float:
        return self._now


def run(scene: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock, "monotonic", runner.get_loop().time)
        runner.run(scene)


async def transact(lock: LockQueue, hold_s: float = 0.02) -> bool:
    """Return whether the transaction has committed before its client's timeout."""
    since = clock.monotonic()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await lock.acquire(since)
    except TimeoutError:
        lock.note_departure(since)
        return False
    is_delivered = clock.monotonic() + ROUND_TRIP_S < since + TIMEOUT_S
    await asyncio.sleep(ROUND_TRIP_S + hold_s if is_delivered else HOLDING_S)
    lock.release()
    return is_delivered


@pytest.mark.parametrize("slow_s", [1.97, 3, 10])
@pytest.mark.parametrize("seed", range(4))
def test_writes_of_distant_clients_recover_from_a_slow_transaction(
    seed: int, slow_s: float
) -> None:
    async def scene() -> None:
        lock = LockQueue()
        arrivals = random.Random(seed)
        late: list[asyncio.Task[bool]] = []
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(transact(lock, slow_s))
            while clock.monotonic() < 40:
                await asyncio.sleep(arrivals.expovariate(10))
                transaction = tasks.create_task(transact(lock))
                if clock.monotonic() > slow_s + 6:
                    late.append(transaction)
        assert all(transaction.result() for transaction in late)

    run(scene())


@pytest.mark.parametrize(
    ("departed_s_ago", "order"),
    [(0, [9, None, 0.5, 1.2, 1.9]), (REMEMBERED_S, [9, 1.9, None, 1.2, 0.5])],
)
def test_only_waiters_of_about_the_age_of_a_recent_departure_are_passed_over(
    departed_s_ago: float, order: list[float | None]
) -> None:
    async def scene() -> None:
        lock = LockQueue()
        served: list[float | None] = []

        async def wait(age_s: float | None) -> None:
            await lock.acquire(None if age_s is None else clock.monotonic() - age_s)
            served.append(age_s)
            lock.release()

        await lock.acquire()
        lock.note_departure(clock.monotonic() - TIMEOUT_S)
        await asyncio.sleep(departed_s_ago)
        async with asyncio.TaskGroup() as tasks:
            for age_s in (9, 1.9, None, 1.2, 0.5):
                tasks.create_task(wait(age_s))
            await asyncio.sleep(0)
            lock.release()
        assert served == order

    run(scene())


@pytest.mark.parametrize("is_granted", [False, True])
def test_waiter_that_is_cancelled_as_it_gets_the_lock_passes_it_on(is_granted: bool) -> None:
    async def scene() -> None:
        lock = LockQueue()
        await lock.acquire()
        first, second, third = (asyncio.create_task(lock.acquire()) for _ in range(3))
        await asyncio.sleep(0)
        for step in (lock.release, first.cancel) if is_granted else (first.cancel, lock.release):
            step()
        await asyncio.sleep(1)
        assert (first.cancelled(), second.done(), third.done()) == (True, True, False)

    run(scene())
