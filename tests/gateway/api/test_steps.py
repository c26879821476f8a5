"""Steps of open transactions may arrive late, twice, or after the transaction has ended."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.requests.shares import Shares
from runtime.gateway.pool.sandboxes import SESSIONS
from tests.gateway.gateway_world import World, one_database, prepare, rows
from tests.gateway.transaction import Transaction, failure_of

pytestmark = pytest.mark.real

LOG = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)",
    "CREATE TABLE log (what)",
)
ONES = f"json_each('{[1] * 1500}')"
SLOW = f"SELECT count(*) FROM {ONES} a JOIN {ONES} b ON a.value = b.value"
LONG = "INSERT INTO t(name) VALUES ('ghost')" + ",(NULL)" * 6000


async def test_a_late_duplicate_of_a_step_has_no_effect(empty: World) -> None:
    await prepare(empty, *LOG)
    async with empty.client() as client:
        tx = Transaction(client)
        await tx.do("INSERT INTO log VALUES ('one')")
        await tx.do("INSERT INTO log VALUES ('two')")
        late = Transaction(client, tx.token)  # it sends the first step, which was still in flight
        assert failure_of(await late.send("INSERT INTO log VALUES ('one')")) == "bad-request"
        await tx.commit()
        assert await rows(client, "SELECT what FROM log") == [["one"], ["two"]]


async def test_R36_transaction_never_sees_the_uncommitted_steps_of_another(empty: World) -> None:
    told: list[object] = []
    await prepare(empty, *LOG)
    async with empty.client() as client:
        for _ in range(2):
            one, ended = Transaction(client), trio.Event()
            if (await one.send("INSERT INTO log VALUES (1)")).status_code != 200:
                continue

            async def commit(one: Transaction = one, ended: trio.Event = ended) -> None:
                await one.send("COMMIT")
                ended.set()

            async def other(ended: trio.Event = ended) -> None:
                await ended.wait()
                two = Transaction(client)
                for _ in range(6):
                    answer = await two.send("SELECT name FROM t WHERE name IS NOT NULL")
                    told.append(answer.json().get("results", answer.status_code))
                    await trio.sleep(0.05)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(one.send, SLOW)
                await trio.sleep(0.05)
                nursery.start_soon(commit)
                await trio.sleep(0.03)
                nursery.start_soon(one.send, LONG)
                nursery.start_soon(other)
    assert "ghost" not in str(told)
    assert 500 not in told


async def test_concurrent_begins_cannot_exceed_the_session_limit(tmp_path: Path) -> None:
    told: list[int] = []
    share = Shares("sessions", SESSIONS, print)
    most = sum(share.try_take(("one", "users")) for _ in range(SESSIONS))

    async def begin() -> None:
        told.append((await Transaction(client).send("SELECT 1")).status_code)

    async with (
        one_database(tmp_path, *LOG) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):
        for _ in range(most + 8):
            nursery.start_soon(begin)
    assert sorted(told) == [200] * most + [503] * 8
