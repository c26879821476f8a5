"""The turns and budgets of databases, with real sandboxes and without a gateway."""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.confinement.sql_limits import Limits
from runtime.common.machine import cores
from runtime.common.pages.layout import PAGE
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql.messages import Reply, SandboxJob
from runtime.gateway.pool.budgets import LONG_S
from runtime.gateway.pool.sandboxes import Sandbox, Sandboxes, Source
from tests.common.pages.model import series
from tests.common.pages.replica import replica_with_sandbox, request, rows_of, stored
from tests.common.pages.reports import PAGES, REPORT, TABLE, TOTAL

DEFAULTS = WorkerConfig({}).of_sessions
SMALL = WorkerConfig({}, session_bytes=64 << 20).of_sessions
"""The least that ``gateway.max_session_memory`` may be."""


@asynccontextmanager
async def pool(limits: Limits = DEFAULTS) -> AsyncIterator[Sandboxes]:
    sandboxes = Sandboxes(limits, lambda *_: None)
    try:
        yield sandboxes
    finally:
        await sandboxes.end()


async def session(sandboxes: Sandboxes, name: str) -> Sandbox:
    return await sandboxes.for_session("shop", name, Source.empty("shop", name))


def test_database_that_has_had_few_turns_goes_before_those_that_have_had_many() -> None:
    async def story() -> None:
        async with pool() as sandboxes:
            count = 4 * cores.usable()
            loud = [(await session(sandboxes, f"loud{n}")).account for n in range(count)]
            quiet, budgets = (await session(sandboxes, "quiet")).account, sandboxes._budgets
            turns = Counter[object]()
            for _ in range(40):
                budgets._take_turns(loud)
                turns.update(account for account in loud if not account.process.stopped)
            assert [turns[account] for account in loud] == [10] * count
            for _ in range(8):
                budgets._take_turns([*loud, quiet])
                assert not quiet.process.stopped
            for account in (*loud, quiet):
                account.process.kill()

    asyncio.run(story())


def test_statements_that_get_no_cpu_time_take_no_turns_until_they_have_had_some() -> None:
    endless = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"

    async def story() -> None:
        async with pool() as sandboxes:
            starved = [await session(sandboxes, f"db{n}") for n in range(cores.usable() + 2)]
            processes = [sandbox.account.process for sandbox in starved]
            for process in processes:
                os.kill(process.pid, signal.SIGSTOP)
            steps = [asyncio.create_task(step(sandbox, endless)) for sandbox in starved]
            async with asyncio.timeout(30):
                while len(sandboxes._budgets.long()) < len(starved):  # noqa: ASYNC110
                    await asyncio.sleep(LONG_S)
            await asyncio.sleep(3 * LONG_S)
            assert not any(process.stopped for process in processes)
            for process in processes:
                os.kill(process.pid, signal.SIGCONT)
            async with asyncio.timeout(30):
                while sum(process.stopped for process in processes) < 2:  # noqa: ASYNC110
                    await asyncio.sleep(LONG_S)
            for process in processes:
                process.kill()
            await asyncio.gather(*steps, return_exceptions=True)

    asyncio.run(story())


def test_sandbox_that_is_ended_twice_takes_no_other_one_with_it() -> None:
    """A sandbox can be ended for its database's budget while its reply is on the way."""

    async def story() -> None:
        async with pool() as sandboxes:
            loud, quiet = await session(sandboxes, "loud"), await session(sandboxes, "quiet")
            for _ in range(2):
                loud.account.end(ApiError("busy", "it is over its budget"))
            sandboxes.release(loud)
            # The fork server takes its orders in sequence, so it has seen those above by now.
            (await sandboxes._processes.take("another", fresh=True)).kill()
            job = SandboxJob(quiet.source.name, [request("SELECT 7")], session="open")
            reply = await quiet.run(job, (), asyncio.get_running_loop().time() + 60)
            assert rows_of(reply) == [(7,)]
            sandboxes.release(quiet)

    asyncio.run(story())


def test_session_whose_replica_has_lost_its_files_is_retried_and_has_not_crashed(
    tmp_path: Path,
) -> None:
    async def story(path: Path) -> None:
        async with pool() as sandboxes:
            sandbox = await sandboxes.for_session("shop", "users", Source.running(str(path), 1))
            deadline = asyncio.get_running_loop().time() + 60
            job = SandboxJob(sandbox.source.name, [request("BEGIN")], session="open")
            assert (await sandbox.run(job, (), deadline)).in_transaction
            await asyncio.to_thread(Path(f"{path}-shm").unlink)  # rqlited does this when it stops.
            job = SandboxJob(sandbox.source.name, [request("SELECT * FROM t")], session="resume")
            with pytest.raises(Retry):
                await sandbox.run(job, (), deadline)
            sandboxes.release(sandbox)

    with replica_with_sandbox(tmp_path / "db") as (_, writer):
        writer.write(request("CREATE TABLE t (v)"))
        asyncio.run(story(tmp_path / "db"))


async def step(sandbox: Sandbox, *texts: str, fetch: int = 0) -> Reply:
    job = SandboxJob(sandbox.source.name, [request(*texts, fetch=fetch)], session="open")
    return await sandbox.run(job, (), asyncio.get_running_loop().time() + 60)


@pytest.mark.slow
def test_twenty_reports_at_once_stay_within_the_bound_and_give_their_memory_back(
    tmp_path: Path,
) -> None:
    """Together they could use nearly four times the bound. Each has an open cursor, so that all
    keep their caches until the kernel has measured them."""
    path = str(stored(tmp_path / "db", TABLE))

    async def story() -> None:
        async with pool(SMALL) as sandboxes:
            names = [f"tenant{n}" for n in range(20)]
            held = [await sandboxes.for_session("shop", n, Source(n, (path,))) for n in names]

            async def memory_after(*texts: str, fetch: int = 0, first: int) -> int:
                for reply in await asyncio.gather(*(step(s, *texts, fetch=fetch) for s in held)):
                    assert rows_of(reply) == [(first,)]
                return sum(sandbox.account.process.usage()[0] for sandbox in held)

            bound = SMALL.worker_cache_bytes
            before = await memory_after("SELECT max(k) FROM t", first=PAGES)
            during = await memory_after(f"SELECT ({REPORT}) FROM t", fetch=1, first=TOTAL)
            after = await memory_after("SELECT 7", first=7)
            assert bound / 4 < during - before < bound
            assert after - before < (during - before) / 2
            assert sandboxes._budgets.caches.used == 0
            for sandbox in held:
                sandboxes.release(sandbox)

    asyncio.run(story())


@pytest.mark.slow
def test_cache_takes_nothing_from_the_memory_of_its_database(tmp_path: Path) -> None:
    """Each statement has a cache of 14 MB, and a value that leaves less room than that."""
    rows = 3400
    table = f"CREATE TABLE t AS {series(rows)} SELECT i AS k, zeroblob(3000) AS v FROM s"
    source = Source("users", (str(stored(tmp_path / "db", table)),))
    passes = f"SELECT count(k) FROM ({series(4)} SELECT i FROM s) CROSS JOIN t"

    def holding(megabytes: int) -> str:
        return f"SELECT ({passes}), length(randomblob({megabytes}000000)) FROM t"

    async def story() -> None:
        async with pool(SMALL) as sandboxes:
            first, second = [await sandboxes.for_session("shop", "users", source) for _ in "12"]
            # The kernel limits one sandbox, and the worker limits both together.
            assert rows_of(await step(first, holding(56), fetch=1)) == [(4 * rows, 56_000_000)]
            assert first.account.cache > rows * PAGE
            await step(first, "SELECT 1")
            assert (await step(first, holding(26), fetch=1)).keeps_cache
            await step(second, holding(26), fetch=1)
            assert (first.account.problem, second.account.problem) == (None, None)
            sandboxes.release(first)
            sandboxes.release(second)
            assert sandboxes._budgets.caches.used == 0

    asyncio.run(story())
