"""One write, sync or rename fails, and every answer that a client has got stays true.

The sweep fails the first, second, … nth call of an operation until the operation makes no nth call,
as SQLite's own tests do (https://sqlite.org/testing.html#i_o_error_testing). To run a slice of it:

    pytest --tier long-real tests/cluster/test_io_errors.py -s -k 'only and rqlited and wake'
"""

from __future__ import annotations

import errno
import itertools
import re
from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
import trio
from attrs import Factory, define

from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages.snapshot_files import FULL_NEEDED
from runtime.node.rqlited import credentials, wal
from runtime.node.rqlited.http import RqliteHttp
from tests.launcher import (
    APP,
    POLL_INTERVAL,
    WAIT_TIMEOUT,
    Node,
    blocking_cluster,
    end_application,
    event,
)
from tests.node.history.bucket import backups
from tests.node.history.bucket.backups import ROWS, eventually
from tests.syscalls import Program, below, descriptor_of, failing
from tests.waits import inspected, until, until_leader
from torpor.cli.rpc import Rejected, Unreachable

pytestmark = [pytest.mark.real, pytest.mark.tools]

ROLES = ("only", "leader", "follower")
DAMAGED = event("replica damaged")


def bucket_of(directory: Path) -> str:
    return str(directory / "bucket")


def with_bucket(directory: Path, size: int) -> Iterator[list[Node]]:
    (directory / "bucket").mkdir()
    history = backups.settings(directory, bucket_of(directory))
    with blocking_cluster(directory, size, history=history) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def one_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    yield from with_bucket(tmp_path_factory.mktemp("one"), 1)


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    yield from with_bucket(tmp_path_factory.mktemp("three"), 3)


@pytest.fixture
def nodes(request: pytest.FixtureRequest, role: str) -> list[Node]:
    return request.getfixturevalue("one_node" if role == "only" else "three_nodes")


@define
class Ledger:
    """A client that inserts increasing numbers, and checks each read against all earlier answers.
    Its writes have no idempotency key, which would hide one that is applied twice."""

    nodes: list[Node]
    name: str
    committed: set[int] = Factory(set[int])
    in_doubt: set[int] = Factory(set[int])
    numbers: Iterator[int] = Factory(itertools.count)

    async def post(self, what: str, node: Node | None = None, **body: Any) -> dict[str, Any]:
        """Return the response, with any problem as its ``error``."""
        try:
            async with (node or self.nodes[0]).client() as client:
                reply = await client.post(
                    f"/v1/database/{what}", json={"database": self.name} | body
                )
        except httpx.TransportError:
            return {"error": {"may_have_committed": True}}
        return reply.json() if reply.is_success else {"error": reply.json()}

    def note(self, number: int, answer: dict[str, Any]) -> bool:
        if "error" not in answer:
            self.committed.add(number)
        elif answer["error"].get("may_have_committed"):
            self.in_doubt.add(number)
        return "error" not in answer

    async def write(self) -> bool:
        number = next(self.numbers)
        return self.note(number, await self.post("exec", sql=f"INSERT INTO t VALUES ({number})"))

    async def read(self, **options: Any) -> bool:
        """Returns False if the read has failed. A row that was read counts as committed."""
        answer = await self.post("query", sql=ROWS, consistency="strong", **options)
        if "error" in answer:
            return False
        found = [row["n"] for row in answer["items"]]
        self.committed |= self.in_doubt.intersection(found)
        assert found == sorted(self.committed)
        return True

    async def member(self, role: str) -> Node:
        leader = await until_leader(self.nodes, self.name)
        return self.nodes[self.nodes.index(leader) - 1] if role == "follower" else leader

    async def revive(self) -> None:
        """Do a service manager's work, because a node exits if it cannot write to its store."""
        for node in self.nodes:
            if not node.running:
                await node.start()
                await formed(self.nodes)

    async def reach(self, command: str, *wanted: tuple[str, str]) -> None:
        """Send an operator's command, until all replicas have one of these states and process
        states. A fault may cancel the command, or end the node that has got it."""
        with trio.fail_after(3 * WAIT_TIMEOUT):
            for attempt in itertools.count():
                await self.revive()
                with suppress(Rejected, Unreachable):
                    views = [await inspected(node, self.name) for node in self.nodes]
                    if all((view.get("state"), view.get("process")) in wanted for view in views):
                        return
                    if attempt % 10 == 0:
                        await node_rpc(self.nodes[0], command, app=APP, name=self.name)
                await trio.sleep(POLL_INTERVAL / 2)

    async def hibernate(self) -> None:
        await self.reach("sleep", ("hibernating", "none"))

    async def wake(self) -> None:
        await self.reach("wake", ("active", "ready"), ("idle", "ready"))

    async def heal(self) -> None:
        """Wait until the database takes a write, and each replica has exactly the right rows."""

        async def is_healthy() -> bool:
            await self.revive()
            if not (await self.read() and await self.write() and await self.read()):
                return False
            await self.wake()
            rows = [{"n": number} for number in sorted(self.committed)]
            for node in self.nodes:
                own = await self.post("query", node, sql=ROWS, consistency="none")
                if own.get("items") != rows:
                    return False
            return True

        await eventually(is_healthy)


@asynccontextmanager
async def new_ledgers(nodes: list[Node], count: int = 1) -> AsyncGenerator[list[Ledger]]:
    """Create databases. Afterwards the bucket and a replay of the logs must have their rows."""
    ledgers = [Ledger(nodes, f"users{number}") for number in range(count)]
    await end_application(nodes)
    for node in nodes:
        node.forget_log()
    for ledger in ledgers:
        await backups.fill(nodes[0], ledger.name)
        await ledger.heal()
    yield ledgers
    for ledger in ledgers:
        await ledger.heal()
    directory = nodes[0].directory.parent
    rows = {ledger.name: sorted(ledger.committed) for ledger in ledgers}
    await backups.until_backed_up(directory, bucket_of(directory), **rows)
    for node in nodes:
        for process in node.rqliteds():
            process.kill()
    for ledger in ledgers:
        await ledger.heal()


@contextmanager
def failing_wal(node: Node, error: int = errno.EIO) -> Generator[None]:
    with failing([process.pid for process in node.rqliteds()], error=error) as trace:
        yield
        until(lambda: trace.ended)
    assert trace.failed


@pytest.mark.parametrize(
    "role",
    [
        pytest.param("only", marks=pytest.mark.long),
        pytest.param("leader", marks=pytest.mark.long),
        "follower",
    ],
)
async def test_replica_that_fails_to_apply_a_write_restarts_once(
    nodes: list[Node], role: str
) -> None:
    """No later write or read shows the node that something is missing."""
    async with new_ledgers(nodes) as (ledger,):
        victim = await ledger.member(role)
        with failing_wal(victim):
            await ledger.write()
        await victim.until(DAMAGED)
        await ledger.heal()
        assert [node.count(DAMAGED) for node in nodes] == [node is victim for node in nodes]
        problems = (await node_rpc(nodes[0], "cluster status"))["problems"]
        assert [problem["kind"] for problem in problems].count("replica-damaged") == 1


@pytest.mark.parametrize("role", [pytest.param("only", marks=pytest.mark.long), "leader"])
async def test_commit_that_the_leader_fails_to_apply_is_reported_as_committed(
    nodes: list[Node], role: str
) -> None:
    async with new_ledgers(nodes) as (ledger,):
        number = next(ledger.numbers)
        queries = ["BEGIN", f"INSERT INTO t VALUES ({number})"]
        begun = await ledger.post("session", queries=queries, n=1)
        session = {name: begun[name] for name in ("session", "state")}
        with failing_wal(await ledger.member(role), errno.ENOSPC):
            answer = await ledger.post("session", queries=["COMMIT"], n=2, **session)
        assert ledger.note(number, answer), answer


@pytest.mark.parametrize("role", ["follower"])
@pytest.mark.long
async def test_feed_of_a_follower_omits_no_write_that_it_has_failed_to_apply(
    nodes: list[Node], role: str
) -> None:
    async with new_ledgers(nodes) as (ledger,):
        victim = await ledger.member(role)
        async with victim.client() as client:
            path = f"/v1/database/changes?database={ledger.name}"
            cursor = (await client.get(path)).json()["cursor"]
            with failing_wal(victim):
                assert await ledger.write()
                page = await client.get(f"{path}&after={cursor}")
        assert page.status_code == 503 or page.json()["batches"]
        await victim.until(DAMAGED)


@pytest.mark.parametrize("role", [pytest.param("only", marks=pytest.mark.long), "follower"])
@pytest.mark.long
async def test_snapshot_that_lacks_a_write_is_replaced_from_history(
    nodes: list[Node], role: str
) -> None:
    """A write may fail between the node's check and its snapshot. To get that order, the node is
    suspended, and the test gives up its checkpoint lock and requests the snapshot."""
    async with new_ledgers(nodes) as (ledger,):
        await ledger.hibernate()
        await ledger.heal()
        victim = await ledger.member(role)
        ledger.nodes = sorted(nodes, key=lambda node: node is victim)
        await ledger.heal()
        (process,) = victim.rqliteds()
        *flags, directory = process.cmdline()
        address = next(flag for flag in flags if flag.startswith("-http-addr="))
        files = ReplicaFiles.around(Path(directory, "db.sqlite"))
        password = credentials.password_of(files)
        psutil.Process(victim.pid).suspend()
        try:
            with failing([process.pid]) as trace:
                await ledger.write()
                until(lambda: trace.ended)
            with descriptor_of(victim.pid, files.wal_index) as index:
                wal.unlock(index, wal.CHECKPOINT_LOCK)
            port = int(address.rpartition(":")[2])
            async with RqliteHttp(port, password, port_key=password) as http:
                await http.snapshot(100, WAIT_TIMEOUT)
        finally:
            psutil.Process(victim.pid).resume()
        await victim.until(event("snapshot replaced"))


@pytest.mark.long
@pytest.mark.parametrize("operation", ["write", "hibernation", "wake"])
@pytest.mark.parametrize("program", ["rqlited", "python"], ids=["rqlited", "node"])
@pytest.mark.parametrize("role", ROLES)
async def test_answers_stay_true_whichever_call_fails(
    nodes: list[Node], role: str, program: Program, operation: str
) -> None:
    # Consecutive writes to one file belong to one transaction. Failing each of them takes long, so
    # it is done only where no other member could hide a loss.
    unit = "call" if (role, program) == ("only", "rqlited") else "series"
    # The databases take turns, because one hibernates only a second after its last query, and an
    # rqlited that keeps dying is restarted with a backoff.
    async with new_ledgers(nodes, 3) as ledgers:
        for nth, ledger in enumerate(itertools.cycle(ledgers), 1):
            began = trio.current_time()
            await ledger.wake()
            victim = await ledger.member(role)
            if operation == "wake":
                await ledger.hibernate()
            internal = f"{APP}_{ledger.name}"
            pids = [victim.pid, *(process.pid for process in victim.rqliteds(internal))]
            error = errno.EIO if nth % 2 else errno.ENOSPC
            calls = below(victim.data / internal)
            if program == "python":
                # The audit log is left out, because each repeated command would shift the count.
                calls = re.escape(f" {victim.data}/") + "(?!audit)"
            with failing(pids, calls, nth=nth, error=error, program=program, unit=unit) as trace:
                if operation == "hibernation":
                    await ledger.hibernate()
                else:
                    await ledger.write()
                    await ledger.wake()
                await ledger.read(wake=False)
            print(nth, trace.failed.replace(f"{victim.data}/", ""), end=" ", flush=True)
            await ledger.heal()
            if any(victim.data.glob(f"{internal}/*/rqlite/*/{FULL_NEEDED}")):
                # Otherwise the sweep would go on with full snapshots, and miss the ordinary ones.
                await ledger.hibernate()
                await ledger.heal()
            print(f"({trio.current_time() - began:.1f} s)")
            if not trace.failed:
                break
        # A node stores nothing for a write, unless a periodic job happens to run.
        assert nth > 1 or (program, operation) == ("python", "write")
