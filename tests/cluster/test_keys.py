"""API keys on real nodes are created once and accepted by every node. After a revocation every node
rejects them, including one that was down at the time (R36). At the end of each test, no recording
may contain the text of a key (:func:`tests.launcher.check_recording`)."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
import trio

from tests.cli.command import answer, torpor
from tests.gateway.gateway_world import kind_of
from tests.launcher import APP, DEBUG, Node, cluster, event

pytestmark = [pytest.mark.real, pytest.mark.slow]

WITHIN = 15.0
"""Seconds within which a revocation is in force everywhere, as it is shipped; heartbeats come
twenty times as often here."""


async def query_with_key(node: Node, key: str) -> httpx.Response:
    async with httpx.AsyncClient(
        base_url=node.gateway, headers={"X-API-Key": key}, verify=False
    ) as client:
        return await client.get("/v1/database/list")


async def until_answered(
    node: Node, key: str, status: int, within: float = WITHIN
) -> httpx.Response:
    """The first answer of this status: what the node knows comes over its channel to the worker."""
    with trio.fail_after(within):
        while True:
            said = await query_with_key(node, key)
            if said.status_code == status:
                return said
            await trio.sleep(0.02)


@pytest.mark.long
async def test_R36_a_key_is_shown_once_known_everywhere_and_revoked_everywhere(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 3, database={"replication_factor": 1}, logging=DEBUG) as (
        first,
        second,
        third,
    ):
        made = await answer(
            first,
            "key",
            "create",
            "--app",
            APP,
            "--scope",
            "read",
            "--expires",
            "1h",
            "--name",
            "ci",
        )
        key = first.keys["made"] = made["key"]
        for node in (first, second, third):
            assert (await until_answered(node, key, 200)).json() == {"databases": []}
        async with httpx.AsyncClient(
            base_url=third.gateway, headers={"X-API-Key": key}, verify=False
        ) as client:
            wrong = await client.post(
                "/v1/database/exec", json={"database": "d", "sql": "CREATE TABLE t (n)"}
            )
            assert (wrong.status_code, kind_of(wrong)) == (403, "forbidden")
            read = {"database": "d", "sql": "SELECT 1"}
            unknown = await client.post("/v1/database/query", json=read)
            assert (unknown.status_code, kind_of(unknown)) == (404, "no-such-database")
            assert (await query_with_key(first, key)).json() == {"databases": []}, (
                "a read key creates no database"
            )
            async with first.client() as owner:
                assert (await owner.post("/v1/database/create", json={"database": "d"})).is_success
            assert (await client.post("/v1/database/query", json=read)).status_code == 200

        (listed,) = await answer(third, "key", "list", "--app", APP)
        assert (listed["id"], listed["name"], listed["scope"], listed["revoked"]) == (
            made["id"],
            "ci",
            "read",
            False,
        )
        assert await answer(third, "key", "list", "--app", "another") == []
        code, text = await torpor(second, "key", "list")
        assert (code, "good" in text, made["id"] in text, key in text) == (0, True, True, False)

        await third.killed()  # it will not learn of it
        code, text = await torpor(second, "key", "revoke", made["id"])
        assert (code, f"key {made['id']} of {APP} is revoked" in text) == (0, True), text
        for node in (first, second):
            refused = await until_answered(node, key, 401)
            assert (
                refused.json()["detail"] == f"the API key {made['id']} was revoked: use another one"
            )
        (worker,) = first.workers()
        before = len(first.lines)
        os.kill(worker.pid, signal.SIGKILL)
        await first.until(event("gateway worker serves"), since=before)
        assert kind_of(await query_with_key(first, key)) == "unauthorized"
        await third.start()
        await until_answered(third, key, 401)
        assert [listed["revoked"] for listed in await answer(third, "key", "list")] == [True]

        secret = key.split("_", 2)[2]
        for node in (first, second, third):
            assert not [line for line in node.lines if secret in str(line)]
            for path in node.data.glob("**/*"):
                with suppress(FileNotFoundError):
                    assert not path.is_file() or secret.encode() not in path.read_bytes(), path


async def test_R36_R61_mistakes_in_key_commands_give_one_line_errors(three: list[Node]) -> None:
    node = three[0]
    for command, why in (
        (
            ("key", "create", "--app", "My App"),
            "Error: the application name 'My App' is not valid",
        ),
        (("key", "revoke", "12345678"), "Error: no key '12345678' is known here"),
    ):
        code, text = await torpor(node, *command)
        # A command that destroys something first names its cluster.
        text = text.removeprefix(f"On the cluster of the node in {node.data}:\n")
        assert (code, text.startswith(why), text.count("\n")) == (1, True, 1), text
    for command, why in (
        (("key", "create"), "Missing option '--app'"),
        (
            ("key", "create", "--app", three[0].app, "--scope", "all"),
            "'all' is not one of 'read', 'write', 'admin'",
        ),
        (("key", "create", "--app", three[0].app, "--expires", "soon"), "is not a duration"),
    ):
        code, text = await torpor(node, *command)
        assert (code, why in text) == (2, True), text
    made = await answer(node, "key", "create", "--app", three[0].app, "--expires", "1s")
    node.keys["made"] = made["key"]
    said = await until_answered(node, made["key"], 401)
    assert said.json()["detail"] == f"the API key {made['id']} has expired: use another one"
    code, text = await torpor(
        node, "key", "create", "--app", three[0].app, "--name", "an admin's", "--scope", "admin"
    )
    shown, note = text.splitlines()
    node.keys["admin"] = shown
    assert (code, note.endswith("it is not shown again")) == (0, True), text
    await node.killed()
    await node.start()
    await until_answered(node, shown, 200)
