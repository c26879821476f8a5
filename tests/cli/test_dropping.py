"""An operator drops a database, and brings it back (R8)."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
import trio

from protocol import limits
from tests.cli.command import answer, torpor
from tests.launcher import APP, event, single_node
from tests.node import features
from tests.waits import until_asleep
from torpor.cli import rpc

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def test_R8_dropped_database_is_not_found_until_undrop_restores_it(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="1h") as w:
        await w.execute("orders", "CREATE TABLE t (n INTEGER, at DEFAULT CURRENT_TIMESTAMP)")
        await w.execute("orders", "INSERT INTO t(n) VALUES (1), (2)")
        name = f"{APP}/orders"
        assert await answer(w, "databases", "--dropped") == []
        assert (await torpor(w, "drop", f"{APP}/other", "--yes"))[0] != 0
        await answer(w, "set", name, "--sleep-after", "never")
        code, text = await torpor(w, "drop", name, "--yes")
        assert (code, "its name is free" in text) == (0, True), text
        assert (await w.post("query", "orders", "SELECT 1")).status_code == 404
        assert "see torpor undrop" in (await torpor(w, "history", name))[1]
        code, text = await torpor(w, "undrop", name)
        assert (code, "it is back" in text) == (0, True), text
        assert (await answer(w, "inspect", name))[0]["sleep_after"] == "never"
        await w.execute("orders", "INSERT INTO t(n) VALUES (4)")
        rows = await w.rows("orders", "SELECT n FROM t WHERE at > '2' ORDER BY n")
        assert [row["n"] for row in rows] == [1, 2, 4]

        await answer(w, "drop", name, "--yes")
        await w.stop()
        await w.start()
        await answer(w, "undrop", name, "--into", "second")  # the first one was brought back before
        assert len(await w.rows("second", "SELECT n FROM t")) == 3
        await w.execute("orders", "CREATE TABLE t (n)")  # the application goes on
        await answer(w, "drop", name, "--yes")
        await w.execute("orders", "CREATE TABLE t (n)")
        code, text = await torpor(w, "undrop", name)
        assert (code, "name the incarnation" in text) == (1, True), text
        first = ("--incarnation", (await answer(w, "databases", "--dropped"))[-1]["incarnation"])
        code, text = await torpor(w, "undrop", name, *first)
        assert (code, "exists" in text, "--replace" in text) == (1, True, True), text
        code, text = await torpor(w, "undrop", name, *first, "--replace")
        assert (code, f" restore {name} --at " in text) == (0, True), text
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 1}, {"n": 2}]


async def test_R8_R80_export_import_and_undrop_keep_the_setting_and_virtual_tables(
    tmp_path: Path,
) -> None:
    async with (
        single_node(tmp_path, hibernation_timeout="1h", database={"wake_on": "write"}) as w,
        w.client() as client,
    ):

        async def run(*command: str) -> None:
            code, text = await torpor(w, *command, "--key", w.key)
            assert code == 0, text

        name, awake, asleep = f"{APP}/orders", tmp_path / "awake.db", tmp_path / "asleep.db"
        await features.create(w, "orders")
        await run("export", name, str(awake))
        await torpor(w, "sleep", name)
        await until_asleep([w], "orders", sealed=True)
        await run("export", name, str(asleep))
        reply = await client.post(
            "/v1/database/import?database=whole",
            content=asleep.read_bytes(),
            headers={"Content-Type": "application/vnd.sqlite3"},
        )
        assert reply.status_code == 200, reply.text
        await features.check(w, "whole")
        for options in ((), ("--replace",)):
            await run("import", str(awake), f"{APP}/copy", *options)
            await features.check(w, "copy")
        await w.execute("orders", "CREATE TABLE last (n)")  # only the log has it
        assert (await torpor(w, "drop", name, "--yes"))[0] == 0
        await answer(w, "undrop", name)
        await features.check(w, "orders")


async def test_blob_larger_than_half_the_size_limit_survives_import_and_undrop(
    tmp_path: Path,
) -> None:
    settings = {"database": {"max_size": "2MiB"}}
    async with (
        single_node(tmp_path, hibernation_timeout="1h", **settings) as w,
        w.client() as client,
    ):
        await w.execute("orders", "CREATE TABLE t AS SELECT zeroblob(1200000) AS b")
        file = (await client.get("/v1/database/export?database=orders")).content
        reply = await client.post("/v1/database/import?database=copy", content=file)
        assert reply.is_success, reply.text
        await answer(w, "drop", f"{APP}/orders", "--yes")
        await answer(w, "undrop", f"{APP}/orders")
        for name in ("orders", "copy"):
            assert await w.rows(name, "SELECT length(b) AS n FROM t") == [{"n": 1_200_000}]


@pytest.mark.long
async def test_stalled_node_does_not_start_a_drop_that_was_requested_long_ago(
    tmp_path: Path,
) -> None:
    """The client has given up by the time the node resumes, so a drop that began then would
    surprise it."""
    async with single_node(tmp_path, hibernation_timeout="1h") as w, w.client() as client:
        await w.execute("orders", "CREATE TABLE t (n INTEGER)")

        def by_command() -> None:
            with pytest.raises((rpc.Rejected, rpc.Unreachable)):
                rpc.request(w.data, "drop", app=APP, name="orders")

        async with trio.open_nursery() as nursery:
            os.kill(w.pid, signal.SIGSTOP)
            try:
                nursery.start_soon(trio.to_thread.run_sync, by_command)
                answer = await client.post("/v1/database/drop", json={"database": "orders"})
                await trio.sleep(limits.DROP_STALE / limits.SECOND)
            finally:
                os.kill(w.pid, signal.SIGCONT)
        assert answer.json()["may_have_committed"]
        await torpor(w, "sleep", f"{APP}/orders")
        await until_asleep([w], "orders")
        assert not w.count(event("database dropped"))
