"""Reads share their messages to a real sandbox, and their barriers at a real rqlited."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import uvloop

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call, Caller
from runtime.common.sql import lexer
from runtime.common.sql.messages import Form, Reply, Request, SandboxJob, State, Statement
from runtime.gateway.database.reads import Reads
from runtime.gateway.pool.sandboxes import Sandboxes, Source
from tests.gateway.gateway_world import ENDLESS, ONE_STEP, one_database, post
from tests.gateway.proxy import behind_proxy

pytestmark = pytest.mark.real

READERS = 16
BARRIER = "/db/query?level=strong"


class Counted(Sandboxes):
    """``runs``: each message that has gone to a sandbox."""

    def __init__(self) -> None:
        super().__init__(WorkerConfig({}).of_sessions, lambda *_: None)
        self.runs: list[SandboxJob] = []
        self._grouped = Reads(self, "shop", "users", Source("an empty database", ()), 0)

    async def run(self, tenant: Any, source: Source, run: SandboxJob, *more: Any) -> Reply:
        self.runs.append(run)
        return await super().run(tenant, source, run, *more)

    async def value(self, script: str, state: State | None = None) -> object:
        """The first value that the last statement reads, or the text of the error."""
        statements = [Statement(sql, verb, None, 0) for sql, verb in lexer.split(script, 10)]
        request = Request(statements, Form(rows=True), state, database="users")
        call = Call(Caller("shop"), "0" * 16, "", b"", 60, time.monotonic() + 60)
        (outcome,) = (await self._grouped.run(call, request)).outcomes
        if outcome.error is not None:
            return outcome.error.detail
        return json.loads(outcome.results[-1].json())["rows"][0][0]


def with_sandboxes(story: Callable[[Counted], Awaitable[None]]) -> None:
    async def run() -> None:
        sandboxes = Counted()
        try:
            # The first statements of a process copy much memory, and may count as slow.
            for _ in range(3):
                await sandboxes.value("SELECT 'warm'")
            sandboxes.runs.clear()
            await story(sandboxes)
        finally:
            await sandboxes.end()

    uvloop.run(run())


def test_reads_that_wait_share_a_message_and_each_has_its_own_outcome() -> None:
    async def story(sandboxes: Counted) -> None:
        texts = [f"SELECT {n}" for n in range(READERS)]
        texts[5] = "SELECT nothing_at_all"
        expected: list[object] = [*range(READERS)]
        expected[5] = "no such column: nothing_at_all"
        assert await asyncio.gather(*map(sandboxes.value, texts)) == expected
        assert len(sandboxes.runs) <= 2

    with_sandboxes(story)


@pytest.mark.parametrize("slow", [ENDLESS, ONE_STEP], ids=["many steps", "one step"])
def test_slow_read_leaves_its_group_and_the_others_are_answered(slow: str) -> None:
    async def story(sandboxes: Counted) -> None:
        texts = ("SELECT 1", slow, "SELECT 3")
        before, stuck, after = [asyncio.create_task(sandboxes.value(text)) for text in texts]
        assert (await before, await after, await sandboxes.value("SELECT 4")) == (1, 3, 4)
        assert not stuck.done(), stuck.result()
        assert len(sandboxes.runs[0].requests) == len(texts)
        assert sandboxes.runs[-1].quick, "later reads form groups again"
        stuck.cancel()
        await asyncio.wait([stuck])

    with_sandboxes(story)


def test_slow_statement_is_not_grouped_until_it_has_run_quickly_again() -> None:
    count = ENDLESS.replace("FROM c)", "FROM c LIMIT 1 + 500000 * ('a' NOT LIKE 'A'))")
    slow = State({"case_sensitive_like": "1"})

    async def story(sandboxes: Counted) -> None:
        for state, rows in ((slow, 500_001), (slow, 500_001), (State(), 1), (State(), 1)):
            assert await sandboxes.value(count, state) == rows
        assert [run.quick for run in sandboxes.runs[:4]] == [True, False, False, False]
        assert sandboxes.runs[-1].quick

    with_sandboxes(story)


def test_waiting_reads_of_a_text_that_has_turned_out_slow_join_no_group() -> None:
    """Each would take the time of a whole group, and quick reads would wait behind them."""

    async def story(sandboxes: Counted) -> None:
        slow = [asyncio.create_task(sandboxes.value(ENDLESS)) for _ in range(3)]
        assert await asyncio.create_task(sandboxes.value("SELECT 1")) == 1
        assert [len(run.requests) for run in sandboxes.runs if run.quick] == [4, 1]
        for task in slow:
            task.cancel()
        await asyncio.wait(slow)

    with_sandboxes(story)


async def test_read_of_a_virtual_table_that_is_interrupted_in_its_group_gets_its_rows(
    tmp_path: Path,
) -> None:
    """sqlite-vec reports the interruption of one of its own statements as another error."""
    numbers = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 5000)"
    schema = (
        "CREATE VIRTUAL TABLE v USING vec0(e float[1], title text)",
        f"{numbers} INSERT INTO v (rowid, e, title) SELECT x, json_array(x), 'the title of document ' || x FROM c",
    )
    async with one_database(tmp_path, *schema) as world, world.client() as client:
        for number in range(4):
            answer = await post(client, "query", sql=f"SELECT title, {number} FROM v")
            assert answer.json().get("count") == 5000, answer.text


def test_no_state_of_a_read_reaches_the_next_one_in_its_group() -> None:
    async def story(sandboxes: Counted) -> None:
        values = await asyncio.gather(
            sandboxes.value("PRAGMA case_sensitive_like = ON; SELECT 'a' LIKE 'A'"),
            sandboxes.value("SELECT 'a' LIKE 'A'"),
            sandboxes.value("SELECT last_insert_rowid()", State(last_insert_rowid=7)),
            sandboxes.value("SELECT last_insert_rowid()", State()),
            sandboxes.value("BEGIN; SELECT nothing_at_all"),
            sandboxes.value("BEGIN; COMMIT; SELECT 'no transaction'"),
            sandboxes.value("CREATE TEMP TABLE secret AS SELECT 1; SELECT * FROM secret"),
            sandboxes.value("SELECT * FROM secret"),
        )
        assert len(sandboxes.runs[0].requests) == len(values)
        assert values[:4] == [0, 1, 7, 0]
        assert values[5:] == ["no transaction", 1, "no such table: secret"]

    with_sandboxes(story)


def test_pragma_of_one_group_does_not_reach_a_group_that_shares_a_read_lock() -> None:
    async def story(sandboxes: Counted) -> None:
        like = "SELECT 'a' LIKE 'A'"
        assert await sandboxes.value(like, State({"case_sensitive_like": "1"})) == 0
        assert await asyncio.gather(sandboxes.value(like), sandboxes.value(like)) == [1, 1]

    with_sandboxes(story)


async def test_strong_reads_share_a_barrier_that_was_sent_after_they_arrived(
    tmp_path: Path,
) -> None:
    """An earlier barrier does not show that this node still led when they arrived."""
    answered: list[int] = []

    async def read(n: int) -> None:
        (await post(client, "query", sql="SELECT 1", consistency="strong")).raise_for_status()
        answered.append(n)

    async with behind_proxy(tmp_path, "CREATE TABLE t (v)") as (world, client, proxy):
        first, second = (proxy.inject(hold="response", target=BARRIER) for _ in range(2))
        async with trio.open_nursery() as nursery:
            for n in range(READERS):
                nursery.start_soon(read, n)
                await first.held.wait()
            await world.engine.in_flight(READERS + 2)  # the barrier has two permits of its own
            first.release.set()
            await second.held.wait()
            await world.engine.in_flight(READERS + 1)
            assert answered in ([], [0])
            second.release.set()
        assert sum(target.startswith(BARRIER) for target, _ in proxy.requests) == 2
