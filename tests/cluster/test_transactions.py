"""Open transactions work on a real cluster, through any gateway and while machines fail (R21)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.machine.directories import Directories
from runtime.common.pages import outer
from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.gateway.transaction import Transaction, failure_of
from tests.launcher import APP, Node, cluster
from tests.waits import inspected, members, until_asleep, until_leader
from torpor import AsyncClient, Conflict

pytestmark = [pytest.mark.real, pytest.mark.slow]


def client(nodes: list[Node]) -> AsyncClient:
    return AsyncClient(nodes[0].app, [node.gateway for node in nodes], nodes[0].key)


@pytest.mark.long
async def test_R21_transaction_wakes_its_database_through_any_gateway(tmp_path: Path) -> None:
    """The test uses one gateway at a time, so that a retry on another gateway cannot hide a
    failure."""
    async with cluster(tmp_path, hibernation_timeout="1s") as nodes:
        for node in nodes:
            async with AsyncClient(APP, [node.gateway], node.key) as made:
                database = made.database("users")
                await database.execute("CREATE TABLE IF NOT EXISTS t (x)")
                await until_asleep(nodes)
                async with node.client() as http:
                    transaction = Transaction(http)
                    await transaction.do("INSERT INTO t VALUES (1)")
                    await transaction.commit()


@pytest.mark.long
async def test_R21_transaction_continues_through_any_gateway_and_the_database_hibernates_afterwards(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="1s") as nodes:
        async with client(nodes) as made:
            database = made.database("users")
            await database.execute("CREATE TABLE t (n INT)")
            transaction = database.begin()
            for number in range(9):
                async with client([nodes[number % 3]]) as other:
                    transaction._client = other  # pyright: ignore[reportPrivateUsage]
                    await transaction.execute("INSERT INTO t VALUES (?)", [number])
                    await trio.sleep(0.3)  # all in all longer than it needs to fall asleep
            transaction._client = made  # pyright: ignore[reportPrivateUsage]
            await transaction.commit()
            assert (await database.query("SELECT count(*) FROM t")).scalar() == 9
        await until_asleep(nodes, sealed=True)


@pytest.mark.long
async def test_a_gateway_without_a_replica_reports_the_outcome_of_a_transaction(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, database={"replication_factor": 3}) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n)")
        having, (outside,) = members(nodes, await inspected(nodes[0]))
        async with outside.client() as http:
            done, open_ = Transaction(http), Transaction(http)
            await done.do("INSERT INTO t VALUES (1)")
            await done.commit()
            await open_.do("INSERT INTO t VALUES (2)")
            await done.commit(again=True)  # its answer was lost
            (holder,) = (node for node in having if str(open_.token).startswith(node.peer))
            await die(holder)
            await until_leader([node for node in having if node is not holder])
            await done.commit(again=True)
            assert failure_of(await open_.send("SELECT 1")) == "transaction-gone"
        left = await until_leader([node for node in having if node is not holder])
        (place,) = Directories(left.data).replicas()
        with outer.opened(place.database, place.wal, place.wal_index) as file:
            # After the definition, one transaction has committed, and the other never can.
            assert file.query("SELECT count(*) FROM keys") == [(3,)]
        assert await left.rows("users", "SELECT n FROM t") == [{"n": 1}]


async def test_a_transaction_does_not_commit_into_the_next_database_of_its_name(
    three: list[Node],
) -> None:
    """The database is dropped and created again under the same name while the transaction is
    open."""
    node = three[0]
    async with client(three[:1]) as made:
        database = made.database("users")
        await database.execute("CREATE TABLE t (n)")
        transaction = database.begin(consistency="strong")
        await transaction.execute("INSERT INTO t VALUES (1)")
        assert (await torpor(node, "drop", f"{node.app}/users", "--yes"))[0] == 0
        await database.execute("CREATE TABLE t (n)")
        with pytest.raises(Conflict, match="dropped or moved"):
            await transaction.commit()
        assert not (await database.query("SELECT n FROM t")).rows
