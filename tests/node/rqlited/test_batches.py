"""Conformance of the private interface by which workers send batches to rqlited's Raft port
(``specs/design/rqlite.md#batches``). The client is the worker's own."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.common.pages import boltdb
from runtime.common.pages.layout import PAGE
from runtime.common.requests.problems import ApiError
from runtime.common.sql import batch
from runtime.common.sql.messages import WriterState, encode
from runtime.gateway.database.responses import NOT_LEADER, results_of_batch
from tests.node.rqlited.rqlited_group import group
from tests.node.rqlited.rqlited_world import Run, world

pytestmark = pytest.mark.real

CREATE = ["CREATE TABLE probe (v NOT NULL)"]
INSERT = "INSERT INTO probe VALUES (?)"


def writes(run: Run) -> list[bytes]:
    entries = boltdb.between(run.files.raft_log, 1, 1 << 62)
    return [command for entry in entries if (command := entry.write()) is not None]


async def rows(run: Run, sql: str) -> list[list[object]]:
    async with run.client() as client:
        return await client.query(sql, 10, "strong")


async def test_arguments_arrive_unchanged_and_the_log_has_the_command_as_it_was_sent(
    tmp_path: Path,
) -> None:
    blob = bytes(range(256)) * 2000
    values = [0, -1, 300, 2**63 - 1, -(2**63), "", "é\0x", b"\0", blob]
    statements = [CREATE, *([INSERT, value] for value in values)]
    async with world(tmp_path) as w:
        run = await w.start()
        results = results_of_batch(await run.to_raft_port(statements))
        assert results[1:] == [{"rows_affected": 1, "error": ""}] * len(values)
        found = await rows(
            run, "SELECT typeof(v), iif(typeof(v) = 'integer', v, hex(v)) FROM probe"
        )
        assert found == [
            *(["integer", value] for value in values[:5]),
            ["text", ""],
            ["text", "C3A90078"],
            ["blob", "00"],
            ["blob", blob.hex().upper()],
        ]
        assert writes(run) == [batch.encoded(statements)]


@pytest.mark.parametrize("edits", [{PAGE: b""}, {PAGE + 9: b"\0\xff", PAGE: b"", 7 * PAGE: b"x"}])
async def test_rqlited_unpacks_the_edits_of_a_batch(
    tmp_path: Path, edits: dict[int, bytes]
) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        await run.send(batch.stage(WriterState(), 0, encode(edits)))
        found = await rows(run, "SELECT at, quote(bytes) FROM staged ORDER BY n")
        assert found == [[at, f"X'{data.hex().upper()}'"] for at, data in edits.items()]


async def test_failed_statement_is_the_last_result_and_undoes_its_batch(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        await run.to_raft_port([CREATE])
        statements = [[INSERT, 1], ["INSERT INTO probe VALUES (NULL)"], [INSERT, 2]]
        first, last = results_of_batch(await run.to_raft_port(statements))
        assert not first["error"]
        assert "NOT NULL" in last["error"]
        assert await rows(run, "SELECT count(*) FROM probe") == [[0]]


async def test_batch_with_a_wrong_password_does_not_enter_the_log(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        with pytest.raises(ApiError) as caught:
            results_of_batch(await run.to_raft_port([CREATE], password="wrong"))
        assert (caught.value.type, caught.value.may_have_committed) == ("unavailable", False)
        assert writes(run) == []


async def test_follower_rejects_a_batch_that_the_relay_of_its_leader_takes(tmp_path: Path) -> None:
    async with group(tmp_path) as g:
        await g.create()
        leader = await g.leader()
        follower = g.runs[(leader + 1) % 3]
        assert (await follower.to_raft_port([CREATE])).body == NOT_LEADER
        assert writes(g.runs[leader]) == []
        results_of_batch(await follower.to_raft_port([CREATE], leader=g.address(leader)))
        assert writes(g.runs[leader]) == [batch.encoded([CREATE])]
