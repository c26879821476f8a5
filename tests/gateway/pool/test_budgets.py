"""The turns and budgets of databases, with real sandboxes and without a gateway."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from runtime.channel.worker_config import WorkerConfig
from runtime.gateway.pool.sandboxes import Sandbox, Sandboxes, Source
from runtime.machine import cores
from runtime.requests.problems import ApiError, Retry
from runtime.sql.messages import SandboxJob
from tests.pages.replica import replica_with_sandbox, request, rows_of


@asynccontextmanager
async def pool() -> AsyncIterator[Sandboxes]:
    sandboxes = Sandboxes(WorkerConfig({}).of_sessions, lambda *_: None)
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
