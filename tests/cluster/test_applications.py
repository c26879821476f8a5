"""An operator sets limits for one application of a real cluster, and every node enforces them
(R69)."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import answer, torpor
from tests.cluster.actions import die, lose_disk
from tests.gateway.gateway_world import kind_of
from tests.launcher import APP, ELSE, POLL_INTERVAL, Node, cluster, single_node
from tests.node.filling import INSERT, TABLE, until
from tests.waits import until_asleep, until_down
from torpor.cli.main import main

pytestmark = pytest.mark.real


async def until_limits(node: Node, **limits: int | None) -> None:
    with trio.fail_after(20):
        while True:
            found = [limits for limits in await node_rpc(node, "apps") if limits["app"] == APP]
            if found and limits.items() <= found[0].items():
                return
            await trio.sleep(POLL_INTERVAL)


@pytest.mark.long
async def test_R69_concurrent_creations_stop_at_the_database_limit_of_the_application(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path) as w:
        said = await answer(w, "app", "set", APP, "--max-databases", "3")
        assert said["detail"] == f"the limits of {APP} are set; it has no database yet"
        outcomes: dict[str, str] = {}

        async def create(name: str) -> None:
            reply = await w.post("exec", name, TABLE)
            outcomes[name] = "done" if reply.status_code == 200 else kind_of(reply)

        async with trio.open_nursery() as nursery:
            for number in range(12):
                nursery.start_soon(create, f"d{number}")
        assert sorted(outcomes.values()) == ["done"] * 3 + ["quota-reached"] * 9
        assert "may have 3 databases" in (await w.post("exec", "more", TABLE)).json()["detail"]
        assert kind_of(await w.post("query", "more", "SELECT 1")) == "no-such-database"
        await w.execute("theirs", TABLE, app=ELSE)
        one, other, _ = (name for name, outcome in outcomes.items() if outcome == "done")
        assert (await torpor(w, "drop", f"{APP}/{one}", "--yes"))[0] == 0
        await w.execute("more", TABLE)
        await answer(w, "app", "set", APP, "--max-databases", "1")
        await w.stop()
        await w.start()
        await w.execute(other, INSERT)  # what it has goes on
        assert kind_of(await w.post("exec", "further", TABLE)) == "quota-reached"
        await answer(w, "app", "set", APP, "--max-databases", "none")
        await w.execute("further", TABLE)


async def test_R69_size_and_rate_limits_of_one_application_do_not_affect_others(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, database={"max_size_per_app": "100MiB"}) as w:
        await answer(w, "app", "set", APP, "--max-size", "1MiB")
        for app in (APP, ELSE):
            await w.execute("users", TABLE, app=app)
        await until(w, "users", INSERT, "quota-reached")
        for _ in range(20):
            await w.execute("users", INSERT, app=ELSE)
        await answer(w, "app", "set", APP, "--max-size", "default")
        await until(w, "users", INSERT, "done")
        await answer(w, "app", "set", APP, "--max-rate", "1")
        await node_rpc(w, "restart-gateway")  # a new worker knows it too
        await until(w, "users", "DELETE FROM t", "rate-limited")
        await w.execute("orders", TABLE)  # another database has a share of its own
        for _ in range(5):
            await w.rows("users", "SELECT 1", app=ELSE)
        listed = (await torpor(w, "app", "list"))[1]
        assert f"{APP} 2 none default 1/s" in " ".join(listed.split())


@pytest.mark.long
async def test_free_pages_do_not_count_for_an_application_until_they_are_used_again(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="300ms") as w:
        for sql in (TABLE, "INSERT INTO t(b) VALUES (zeroblob(9000000))", "DELETE FROM t"):
            await w.execute("users", sql)
        await until_asleep([w])
        await answer(w, "app", "set", APP, "--max-size", "2MiB")
        await until(w, "users", INSERT, "done")
        assert await until(w, "users", INSERT, "quota-reached") >= 15


@pytest.mark.long
async def test_import_and_shell_succeed_under_a_low_rate_limit(tmp_path: Path) -> None:
    with closing(sqlite3.connect(file := tmp_path / "many.sqlite")) as made:
        for n in range(12):
            made.executescript(f"CREATE TABLE t{n} (n); INSERT INTO t{n} VALUES ({n})")
    async with single_node(tmp_path) as w:
        await answer(w, "app", "set", APP, "--max-rate", "1")
        keyed = ("--key", w.key)
        code, text = await torpor(w, "import", str(file), f"{APP}/users", *keyed)
        assert code == 0, text
        code, text = await torpor(w, "sql", f"{APP}/users", "-c", "SELECT n FROM t11", *keyed)
        assert (code, "11" in text) == (0, True), text


@pytest.mark.slow
@pytest.mark.long
async def test_R69_limits_reach_a_node_that_was_away_and_one_that_lost_its_disk(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as (first, second, away):
        await node_rpc(second, "app set", app=APP, rate="500")
        await die(away)
        await until_down(first, away)
        said = await node_rpc(first, "app set", app=APP, databases="1")
        assert "will apply them when they are back" in said["detail"]
        await first.execute("users", TABLE)
        await die(first)
        await away.start()
        await until_limits(away, max_databases=1, max_rate=500)
        assert kind_of(await away.post("exec", "more", TABLE)) == "quota-reached"
        await first.start()
        await die(second)
        lose_disk(second)
        await second.start()
        await until_limits(second, max_databases=1, max_rate=500)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((APP,), "nothing to change"),
        ((APP, "--max-size", "5"), "is not a size"),
        ((APP, "--max-size", "1KiB"), "is not between 1MiB"),
        ((APP, "--max-databases", "0"), "positive whole number"),
        ((APP, "--max-rate", "fast"), "positive whole number"),
    ],
)
def test_R69_invalid_application_limit_is_a_usage_error(
    arguments: tuple[str, ...], error: str
) -> None:
    result = CliRunner().invoke(main, ["app", "set", *arguments])
    assert result.exit_code == 2
    assert error in result.output
