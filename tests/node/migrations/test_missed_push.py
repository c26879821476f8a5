"""A real node that has missed a push converts no value twice (P83)."""

from __future__ import annotations

import signal
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import answer
from tests.harness.network import Cable, cable, switch
from tests.launcher import APP, Node, cluster, send_signal
from tests.waits import until_down

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.private_network]

ORDERS = """
CREATE TABLE orders (id INTEGER PRIMARY KEY, amount);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50)
INSERT INTO orders SELECT i, 5 FROM n;
"""
SLEEPERS = [f"shop-{number}" for number in range(4)]


@contextmanager
def missing(fault: str, node: Node, its_cable: Cable) -> Generator[None]:
    with ExitStack() as stack:
        if fault == "frozen":
            processes = node.processes()
            send_signal(processes, signal.SIGSTOP)
            stack.callback(send_signal, processes, signal.SIGCONT)
        else:
            its_cable.pull()
            stack.callback(its_cable.plug)
        yield


@pytest.mark.parametrize("fault", ["frozen", pytest.param("cut off", marks=pytest.mark.long)])
async def test_P83_writes_through_a_node_that_has_missed_a_push_are_right_or_rejected(
    fault: str, tmp_path: Path
) -> None:
    folder = tmp_path / "schema"
    folder.mkdir()
    push = "migrate", "push", str(folder), "--match", f"{APP}/shop-*"
    switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(cable(number)) for number in range(1, 4)]
        async with cluster(tmp_path, cables=cables) as (first, _, absent):
            (folder / "1_orders.sql").write_text(ORDERS)
            await answer(first, *push)
            await absent.execute("shop-first", "PRAGMA user_version = 1")
            async with first.client() as client:
                resolved = await client.get("/v1/database/resolve?database=shop-first")
                before = resolved.json()["position"]
                # A rollout's first waves would wake the sleepers, so they join the set afterwards.
                fork = {"database": "shop-first", "name": "old", "at": before}
                (await client.post("/v1/database/fork", json=fork)).raise_for_status()
                await node_rpc(first, "sleep", app=APP, name="shop-first")

                with missing(fault, absent, cables[2]):
                    await until_down(first, absent)
                    (folder / "2_cents.sql").write_text("UPDATE orders SET amount = amount * 100")
                    await answer(first, *push)
                    for name in SLEEPERS:
                        fork = {"database": "old", "name": name}
                        (await client.post("/v1/database/fork", json=fork)).raise_for_status()
                        read = {"database": name, "sql": "SELECT DISTINCT amount FROM orders"}
                        shown = await client.post(
                            "/v1/database/query", json=read | {"wake": "never"}
                        )
                        assert shown.json()["items"] == [{"amount": 500}]

            acknowledged: set[tuple[str, int]] = set()

            async def write_back(name: str) -> None:
                for row in range(1, 51):
                    sql = "UPDATE orders SET amount = 501 WHERE id = ?"
                    if (await absent.post("exec", name, sql, [row])).is_success:
                        acknowledged.add((name, row))

            async with trio.open_nursery() as nursery:
                for name in SLEEPERS:
                    nursery.start_soon(write_back, name)

            assert acknowledged
            for name in SLEEPERS:
                for row in await first.rows(name, "SELECT * FROM orders"):
                    allowed = (501,) if (name, row["id"]) in acknowledged else (500, 501)
                    assert row["amount"] in allowed, (name, row)
