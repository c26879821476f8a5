"""No tenant can hurt another: the attacks of :mod:`tests.bench.attacks` on three real nodes, the
budgets of a database, and the end of work that nobody wants.

These tests compare counts, sizes and CPU times. Latencies are left to ``bench neighbours``.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import psutil
import pytest
import trio

from runtime.common.machine import cores
from tests.bench import attacks
from tests.bench.attacks import (
    CASES,
    COUNT,
    ENDLESS,
    POLLS,
    SESSION,
    SQL,
    TABLE,
    Site,
    clients,
    sandboxes,
    series,
    until_busy,
    until_idle,
    until_served,
)
from tests.bench.measured import eventually, until
from tests.cli.command import answer, torpor
from tests.launcher import (
    APP,
    ELSE,
    POLL_INTERVAL,
    WAIT_TIMEOUT,
    Node,
    blocking,
    blocking_cluster,
    single_node,
)

pytestmark = pytest.mark.real

MIB: Final = 1 << 20
REQUESTS: Final = 10
"""The quiet tenant sends this many requests on each path during an attack."""
TESTED_APART: Final = ("abandoned-polls", "cursors", "followers")
"""These attacks have tests of their own, which also check what they cost."""
IN_CI: Final = ("slow-queries", "cold-reads", "unread-exports")
"""Of the other attacks, CI has time for these."""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with blocking_cluster(tmp_path_factory.mktemp("neighbours"), **attacks.OPTIONS) as nodes:
        yield blocking(attacks.prepare, nodes)


async def begin_transaction(site: Site, key: str, database: str, value: str) -> dict[str, Any]:
    """Insert a value in a new transaction, and return the body of the request that commits it."""
    queries = ["BEGIN IMMEDIATE", f"INSERT INTO t (v) VALUES ('{value}')"]
    begun = await site.result(key, SESSION, {"database": database, "queries": queries})
    return {"session": begun["session"], "n": 1, "database": database, "queries": ["COMMIT"]}


async def rows_with(site: Site, database: str, value: str) -> int:
    """Count a value's rows with a write, which waits for any write that is still running."""
    updated = await site.front.execute(database, "UPDATE t SET v = v WHERE v = ?", [value])
    return updated["rows_affected"]


def exists(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


async def until_gone(processes: Collection[psutil.Process]) -> None:
    """Wait for less time than a statement or an idle sandbox would last by itself."""
    await until(lambda: not any(map(exists, processes)), WAIT_TIMEOUT, "a sandbox is still there")


def cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system


# The share of requests.


async def until_share_is_free(site: Site, database: str) -> None:
    """Wait until a tenant is served, and check that it has room for most of its share again."""
    await until_served(site, database)
    async with clients(site) as followers:
        await followers.polls(await site.token(database), database, [300] * (POLLS // 2))
        await until_served(site, database)


@pytest.mark.long
async def test_tenant_with_a_full_share_is_named_can_commit_and_is_freed_by_a_revocation(
    site: Site,
) -> None:
    name = site.loud[0]
    key = await site.token(name, "write")
    commit = await begin_transaction(site, key, name, "committed")
    async with clients(site) as attackers:
        await attackers.polls(key, name, [300] * POLLS)
        rejected = await site.send(key, SQL, {"database": name, "sql": COUNT})
        assert rejected.status_code == 503, rejected.text
        assert rejected.json()["type"].endswith("busy")
        assert "this database has reached its share" in rejected.json()["detail"]
        assert int(rejected.headers["Retry-After"]) > 0
        assert (await site.send("none", "/readyz")).status_code == 200
        assert not (await site.result(key, SESSION, commit))["in_transaction"]

        async def reported() -> bool:
            limited = (await answer(site.other, "top"))["over_share"]
            return any(row["name"] == name and "requests in flight" in row["of"] for row in limited)

        await eventually(reported, WAIT_TIMEOUT, "torpor top does not name it", POLL_INTERVAL)
        for command in ("top", "status"):
            _, text = await torpor(site.other, command)
            assert f"{APP}/{name} has reached its share of" in " ".join(text.split())
        # The COMMIT has answered the polls, so the share is filled again for the revocation.
        attackers.disconnect()
        await until_served(site, name)
        await attackers.polls(key, name, [300] * POLLS)
        assert (await site.send(key, SQL, {"database": name, "sql": COUNT})).status_code == 503
        await site.result(site.front.key, "/v1/database/revoke-tokens", {"database": name})
        await until_share_is_free(site, name)
    assert await rows_with(site, name, "committed") == 1


# The attacks.


async def check_quiet_tenant(site: Site, quiet: attacks.Quiet) -> None:
    samples = await quiet.sample(site.paths, REQUESTS)
    assert {path: sample.failures for path, sample in samples.items() if sample.failures} == {}


@pytest.mark.parametrize(
    "name",
    [
        name if name in IN_CI else pytest.param(name, marks=pytest.mark.long)
        for name in CASES
        if name not in TESTED_APART
    ],
)
async def test_quiet_tenant_fails_no_request_beside_an_attack(site: Site, name: str) -> None:
    case = CASES[name]
    async with attacks.quiet_tenant(site, case) as quiet, case.attack(site):
        await check_quiet_tenant(site, quiet)


@pytest.mark.long
async def test_abandoned_polls_free_their_share_and_fail_no_neighbour(site: Site) -> None:
    case = CASES["abandoned-polls"]
    async with attacks.quiet_tenant(site, case) as quiet, case.attack(site):
        await check_quiet_tenant(site, quiet)
    await until_share_is_free(site, site.loud[0])


def memory_of_sandboxes(nodes: list[Node]) -> int:
    """Return the bytes that belong to the sandboxes, with shared pages counted once."""
    total = 0
    for process in sandboxes(nodes):
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total


@pytest.mark.long
async def test_cursors_of_one_database_share_a_budget_of_memory_and_fail_no_neighbour(
    site: Site,
) -> None:
    case = CASES["cursors"]
    before = memory_of_sandboxes(site.nodes)
    async with attacks.quiet_tenant(site, case) as quiet, case.attack(site):
        assert 400 * MIB < memory_of_sandboxes(site.nodes) - before < 1536 * MIB
        await check_quiet_tenant(site, quiet)


@pytest.mark.long
async def test_followers_at_one_cursor_cost_the_node_little_cpu_time_and_fail_no_neighbour(
    site: Site,
) -> None:
    case, process = CASES["followers"], psutil.Process(site.front.pid)
    before = cpu_seconds(process)
    async with attacks.quiet_tenant(site, case) as quiet, case.attack(site):
        await check_quiet_tenant(site, quiet)
    # A node that reads the log for each follower takes about five seconds.
    assert cpu_seconds(process) - before < 1.5


# The shares of CPU time.


@pytest.mark.parametrize("lone", [pytest.param("application", marks=pytest.mark.long), "database"])
@pytest.mark.long
async def test_lone_long_read_gets_a_fair_share_of_cpu_time_beside_many(
    site: Site, lone: str
) -> None:
    """A fair share is one core, or half of the only one. On two cores the test demands 30%."""
    front, usable = site.front, cores.usable()
    if lone == "application":
        # The crowd has three databases, so that a division among databases would not pass.
        await front.execute(site.quiet, TABLE, app=ELSE)
        key, crowd = front.keys[ELSE], site.loud

        async def has_table() -> bool:
            """The reads run on this node's replica, which may be a follower's."""
            body = {"database": site.quiet, "sql": COUNT, "consistency": "none"}
            return (await site.send(key, SQL, body)).is_success

        await eventually(has_table, WAIT_TIMEOUT, "the table is not replicated", POLL_INTERVAL)
    else:
        key, crowd = await site.token(site.quiet), site.loud[:1]
    many = min(8 * usable, 16 * len(crowd))  # A database runs 16 long reads on any machine.
    async with clients(site) as readers:
        await readers.statement(key, site.quiet, ENDLESS, consistency="none")
        (alone,) = await until_busy([front], 1)
        for name in itertools.islice(itertools.cycle(crowd), many):
            await readers.statement(await site.token(name), name, ENDLESS, consistency="none")
        before = {process: cpu_seconds(process) for process in await until_busy([front], many + 1)}
        used: dict[psutil.Process, float] = {}

        def enough_is_used() -> bool:
            used.update({process: cpu_seconds(process) - before[process] for process in before})
            return sum(used.values()) >= 1.5 * usable

        await until(enough_is_used, WAIT_TIMEOUT, "the reads get no CPU time")
    await until_idle(site.nodes)
    assert used[alone] / sum(used.values()) >= 0.6 / max(2, usable)


# Work that nobody wants.


@pytest.mark.parametrize(
    "path", [pytest.param("direct", marks=pytest.mark.long), "forwarded", "websocket"]
)
@pytest.mark.long
async def test_long_read_ends_when_its_client_disconnects(site: Site, path: str) -> None:
    name = site.loud[0]
    async with clients(site) as reader:
        await reader.statement(await site.token(name), name, ENDLESS, path)
        running = await until_busy(site.nodes, 1)
    await until_gone(running)


@pytest.mark.parametrize(
    "path", [pytest.param("direct", marks=pytest.mark.long), "forwarded", "websocket"]
)
@pytest.mark.long
async def test_long_write_whose_client_has_left_does_not_happen(site: Site, path: str) -> None:
    name = site.loud[0]
    # This write takes several seconds, and would commit well within its timeout.
    write = f"{series(40_000_000)} INSERT INTO t (v) SELECT '{path}' FROM (SELECT max(x) FROM c)"
    async with clients(site) as writer:
        await writer.statement(await site.token(name, "write"), name, write, path)
        running = await until_busy(site.nodes, 1)
    assert await rows_with(site, name, path) == 0
    await until_gone(running)


@pytest.mark.parametrize("writer", ["statement", "transaction"])
@pytest.mark.long
async def test_cancel_through_another_node_ends_the_work_of_one_database_only(
    site: Site, writer: str
) -> None:
    """A database has one writer at a time, so its two kinds are two cases."""
    name, neighbour = site.loud[:2]
    key, neighbours_key = await site.token(name, "write"), await site.token(neighbour, "write")
    statements, commit = [ENDLESS], None
    if writer == "statement":
        statements.append(f"INSERT INTO t (v) SELECT 'cancelled' FROM ({ENDLESS})")
    else:
        commit = await begin_transaction(site, key, name, "cancelled")
    neighbours_commit = await begin_transaction(site, neighbours_key, neighbour, writer)

    async def expect_interruption(sql: str) -> None:
        reply = await site.send(key, SQL, {"database": name, "sql": sql})
        assert reply.is_error
        assert "SQLITE_INTERRUPT" in reply.text

    async with clients(site) as reader:
        await reader.statement(neighbours_key, neighbour, ENDLESS)
        (spared,) = await until_busy(site.nodes, 1)
        async with trio.open_nursery() as nursery:
            for sql in statements:
                nursery.start_soon(expect_interruption, sql)
            running = await until_busy(site.nodes, 1 + len(statements)) - {spared}
            code, text = await torpor(site.other, "cancel", f"{APP}/{name}")
            assert code == 0, text
        await until_gone(running)
        if commit is not None:
            assert (await site.send(key, SESSION, commit)).is_error
        assert await rows_with(site, name, "cancelled") == 0
        await site.result(neighbours_key, SESSION, neighbours_commit)
        assert await rows_with(site, neighbour, writer) == 1
        assert exists(spared)
    await until_idle(site.nodes)


@pytest.mark.long
async def test_long_step_is_repeated_through_another_node_after_its_connection_breaks(
    site: Site,
) -> None:
    name = site.loud[0]
    key = await site.token(name, "write")
    step = await begin_transaction(site, key, name, "repeated")
    step["queries"].insert(0, f"{series(10_000_000)} SELECT count(*) FROM c")
    async with clients(site) as first:
        await first.begin(key, SESSION, step)
        await until_busy(site.nodes, 1)
    async with site.other.client() as client:
        reply = await client.post(SESSION, json=step, headers={"Authorization": f"Bearer {key}"})
    assert (reply.status_code, reply.json().get("error")) == (200, None), reply.text
    assert await rows_with(site, name, "repeated") == 1


# The budget of temporary files.


def temporary_bytes(node: Node) -> int:
    """Return the disk space of the files without a name that the node's sandboxes have open."""
    sizes: dict[int, int] = {}
    for process in sandboxes([node]):
        with suppress(FileNotFoundError, ProcessLookupError):  # The sandbox has just ended.
            for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
                status = descriptor.stat()
                if status.st_nlink == 0:
                    sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


@pytest.mark.long
async def test_idle_sessions_of_one_database_share_a_budget_of_temporary_files(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, database={"max_size": "32MiB"}) as node:
        await node.execute("loud", TABLE)
        held: list[int] = []
        async with node.client() as client:
            for megabytes in [100] + [20] * 8 + [5] * 4:
                fill = f"CREATE TEMP TABLE x AS {series(megabytes)} SELECT zeroblob(1e6) FROM c"
                body = {"database": "loud", "queries": ["BEGIN IMMEDIATE", fill, "COMMIT"]}
                await client.post(SESSION, json=body)
                held.append(temporary_bytes(node))
        assert max(held) > 100 * MIB, "the sessions have kept their tables"
        # The budget is four times the largest file, which at this size may exceed max_size by a
        # quarter. A sandbox that was ended for the budget takes a moment to exit.
        budget = 4 * 40 * MIB
        await until(lambda: temporary_bytes(node) <= budget, 5, f"the sessions hold {held}")
