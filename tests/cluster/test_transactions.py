"""Open transactions on a real cluster, whatever happens to its machines meanwhile (R21)."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from runtime.gateway.sql.messages import KEYS
from runtime.machine.directories import Directories
from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.gateway.gateway_world import kind_of
from tests.gateway.transactions_world import Tx
from tests.launcher import APP, Node, cluster, single_node
from tests.waits import inspected, members, until_asleep, until_leader
from torpor import AsyncClient, AsyncTransaction, Conflict
from torpor.errors import TorporError

pytestmark = [pytest.mark.real, pytest.mark.slow]

ACCOUNTS = 8
EACH = 100


def client(nodes: list[Node]) -> AsyncClient:
    return AsyncClient(APP, [node.gateway for node in nodes], nodes[0].key)


async def transfer(transaction: AsyncTransaction, chance: random.Random) -> None:
    """Take from one account what it has, and give it to another one. Note that."""
    source, target = chance.sample(range(ACCOUNTS), 2)
    rows = await transaction.query("SELECT amount FROM accounts WHERE id = ?", [source])
    amount = min(chance.randint(1, 50), int(rows.scalar() or 0))
    change = "UPDATE accounts SET amount = amount + ? WHERE id = ?"
    await transaction.execute(change, [-amount, source])
    await transaction.execute(change, [amount, target])
    await transaction.execute("INSERT INTO transfers (amount) VALUES (?)", [amount])


@pytest.mark.long
async def test_R21_a_transaction_wakes_its_database(tmp_path: Path) -> None:
    """Each gateway is used alone, so none can leave the question to another one."""
    async with cluster(tmp_path, hibernation_timeout="1s") as nodes:
        for node in nodes:
            async with AsyncClient(APP, [node.gateway], node.key) as made:
                database = made.database("users")
                await database.execute("CREATE TABLE IF NOT EXISTS t (x)")
                await until_asleep(nodes)
                async with node.client() as http:
                    asked = {"database": "users", "queries": ["INSERT INTO t VALUES (1)"], "n": 1}
                    answer = await http.post("/v1/transaction/step", json=asked)
                    assert answer.status_code == 200, answer.text
                    ended = {"transaction": answer.json()["transaction"]}
                    answer = await http.post("/v1/transaction/commit", json=ended)
                    assert answer.json() == {"committed": True}, answer.text


async def test_F196_no_money_is_lost_when_the_leader_and_a_gateway_die(tmp_path: Path) -> None:
    """Each of four clients counts its transfers. All whose commit was acknowledged are
    right, and nothing has happened twice."""
    async with cluster(tmp_path) as nodes, client(nodes) as made:
        database = made.database("users")
        await database.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, amount INT)")
        await database.execute("CREATE TABLE transfers (id INTEGER PRIMARY KEY, amount INT)")
        for number in range(ACCOUNTS):
            await database.execute("INSERT INTO accounts VALUES (?, ?)", [number, EACH])
        told = {"done": 0, "unknown": 0}
        over = trio.Event()

        async def transfers(seed: int) -> None:
            chance = random.Random(seed)
            async with client(nodes) as own:
                while not over.is_set():
                    transaction = own.database("users").begin()
                    try:
                        async with transaction:
                            await transfer(transaction, chance)
                        told["done"] += 1
                    except Conflict:
                        continue
                    except TorporError as error:
                        told["unknown"] += error.may_have_committed
                        await trio.sleep(0.05)

        async with trio.open_nursery() as nursery:
            for seed in range(4):
                nursery.start_soon(transfers, seed)
            await trio.sleep(2)
            leader = await until_leader(nodes)
            (running,) = leader.rqliteds(f"{APP}_users")
            running.kill()
            await trio.sleep(3)
            (worker,) = (await until_leader(nodes)).workers()
            worker.kill()
            await trio.sleep(3)
            over.set()
        assert told["done"] > 10
        total = "SELECT sum(amount), (SELECT count(*) FROM transfers) FROM accounts"
        ((money, count),) = await database.query(total, consistency="strong")
        assert money == ACCOUNTS * EACH
        assert told["done"] <= int(count or 0) <= told["done"] + told["unknown"]


async def test_R21_every_gateway_takes_each_step_and_the_database_sleeps_afterwards(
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
async def test_F314_a_gateway_without_a_replica_reports_the_outcome_of_a_transaction(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, database={"replication_factor": 3}) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (n)")
        having, (outside,) = members(nodes, await inspected(nodes[0]))
        async with outside.client() as http:
            done, open_ = Tx(http), Tx(http)
            await done.do("INSERT INTO t VALUES (1)")
            await done.commit()
            await open_.do("INSERT INTO t VALUES (2)")
            await done.commit()  # its answer was lost
            (holder,) = (one for one in having if open_.token.startswith(one.peer))
            await die(holder)
            await until_leader([one for one in having if one is not holder])
            await done.commit()
            assert kind_of(await open_.send("SELECT 1")) == "transaction-gone"
        kept = f"SELECT count(*) FROM {KEYS}"  # one has committed, and the other never can
        left = next(one for one in having if one is not holder)
        (place,) = Directories(left.data).replicas()
        with trio.fail_after(20), closing(sqlite3.connect(place.database)) as copy:
            while copy.execute(kept).fetchall() != [(2,)]:
                await trio.lowlevel.checkpoint()
            assert copy.execute("SELECT n FROM t").fetchall() == [(1,)]


async def test_F315_a_transaction_does_not_commit_into_the_next_database_of_its_name(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path) as node, client([node]) as made:
        database = made.database("users")
        await database.execute("CREATE TABLE t (n)")
        transaction = database.begin(consistency="strong")
        await transaction.execute("INSERT INTO t VALUES (1)")
        assert (await torpor(node, "drop", f"{APP}/users", "--yes"))[0] == 0
        await database.execute("CREATE TABLE t (n)")
        with pytest.raises(Conflict, match="dropped or moved"):
            await transaction.commit()
        assert not (await database.query("SELECT n FROM t")).rows
