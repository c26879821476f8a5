"""Applications on a real node reach their size limits, and can free space without an operator."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.settings.load import load
from runtime.node.workers.settings import worker_config
from tests.cli.command import answer, torpor
from tests.gateway.gateway_world import kind_of
from tests.launcher import APP, ELSE, POLL_INTERVAL, single_node
from tests.node.filling import INSERT, TABLE, until
from tests.waits import until_asleep

pytestmark = pytest.mark.real

MIB = 1 << 20


@pytest.mark.long
async def test_full_database_accepts_writes_again_after_rows_are_deleted(tmp_path: Path) -> None:
    async with single_node(tmp_path, database={"max_size": "2MiB"}, hibernation_timeout="1s") as w:
        await w.execute("users", TABLE)
        assert await until(w, "users", INSERT, "quota-reached") >= 20
        await w.execute("users", TABLE, app=ELSE)
        await w.execute("others", TABLE)
        assert (await answer(w, "status"))["full"] == [
            f"{APP}/users holds as much as its size limit allows"
        ]
        sizes = {
            f"{database['app']}/{database['name']}": database["size"]
            for database in await answer(w, "databases")
        }
        assert sizes[f"{APP}/users"] >= 2 * MIB
        assert "MiB" in (await torpor(w, "databases"))[1]
        await until_asleep([w])
        assert kind_of(await w.post("exec", "users", INSERT)) == "quota-reached", "at once"
        assert await w.rows("users", "SELECT count(*) > 20 AS many FROM t") == [{"many": 1}]
        await w.execute("users", "DELETE FROM t WHERE id > 3")
        await until(w, "users", INSERT, "done")


def test_import_size_limit_equals_the_database_size_limit() -> None:
    for limit, most in (("1MiB", MIB), ("0B", 0)):
        settings = load(None, [f"database.max_size={limit}"])
        assert worker_config(settings).import_bytes == most


@pytest.mark.long
async def test_hibernating_databases_count_towards_the_size_limit_of_their_application(
    tmp_path: Path,
) -> None:
    limits = {"max_size": "0B", "max_size_per_app": "3MiB"}
    async with single_node(tmp_path, database=limits, hibernation_timeout="300ms") as w:
        for database in ("one", "two"):
            await w.execute(database, TABLE)
            for _ in range(13):
                await w.execute(database, INSERT)
            await until_asleep([w], database)
        await w.stop()
        await w.start()  # nothing has run since
        await w.execute("three", TABLE)
        await until(w, "three", INSERT, "quota-reached")
        assert kind_of(await w.post("exec", "four", TABLE)) == "quota-reached"
        await w.execute("three", TABLE, app=ELSE)
        await w.execute("one", "DROP TABLE t")
        await until(w, "three", INSERT, "done")


@pytest.mark.long
async def test_repeatedly_filling_and_dropping_a_database_does_not_fill_the_disk(
    tmp_path: Path,
) -> None:
    limits = {"max_size": "0B", "max_size_per_app": "3MiB"}
    async with single_node(tmp_path, database=limits, hibernation_timeout="1h") as w:
        await w.execute("theirs", TABLE, app=ELSE)
        assert (await torpor(w, "drop", f"{ELSE}/theirs", "--yes"))[0] == 0
        for number in range(5):
            await w.execute("mine", TABLE)
            for _ in range(11 + number):
                await w.execute("mine", INSERT)
            assert (await torpor(w, "drop", f"{APP}/mine", "--yes"))[0] == 0
        with trio.fail_after(20):
            while len(kept := await answer(w, "databases", "--dropped", "--app", APP)) > 2:  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)
        assert len(await answer(w, "databases", "--dropped", "--app", ELSE)) == 1
        assert len([*w.data.glob(".history/*")]) == len(kept) + 1
        await answer(w, "undrop", f"{APP}/mine", "--incarnation", kept[0]["incarnation"])
        assert await w.rows("mine", "SELECT count(*) AS n FROM t") == [{"n": 15}], "the last one"
