"""A management request takes effect once, acts on what its caller has seen, and says what it did."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from runtime.node.migrations import changes, commands
from runtime.node.migrations.store import SetStore
from tests.simulation import cluster
from tests.simulation.cluster import Response
from tests.simulation.life import Life

pytestmark = pytest.mark.slow

NAMES = [f"m{number}" for number in range(5)]
FIRST = {"1_cell.sql": "CREATE TABLE cell (value)"}
UNIQUE = FIRST | {"2_unique.sql": "CREATE UNIQUE INDEX one ON cell (value)"}

Scene = Callable[[Life], Awaitable[None]]
Run = Callable[[Scene], None]


async def execute(life: Life, name: str, sql: str) -> None:
    await life._insist(0, "POST database/sql", database=name, sql=sql)


async def status(life: Life, **options: object) -> dict[str, Any]:
    return (await life._insist(0, "GET admin/migration/list", **options)).body["items"][0]


async def migrate(life: Life, command: str, node: int = 0, **options: Any) -> Response:
    """Send a command for the set ``m*``, and wait until the waves or restores have ended."""
    response = await life._request(node, f"POST admin/migration/{command}", match="m*", **options)
    with trio.fail_after(60):
        while (await status(life))["state"] in ("rolling", "undoing"):  # noqa: ASYNC110
            await trio.sleep(0.5)
    return response


async def detail(life: Life, command: str, **options: Any) -> str:
    response = await migrate(life, command, **options)
    assert not response.problem, response
    return response.body["detail"]


async def failed_names(life: Life) -> list[str]:
    """Follow the cursor, and check that each page has the whole count."""
    names: list[str] = []
    counts: set[int] = set()
    while (page := await status(life, cursor=max(names, default="")))["failures"]:
        names += [failure["database"] for failure in page["failures"]]
        counts.add(page["failed"])
    assert counts | {page["failed"]} == {len(names)}
    return names


def test_commands_act_only_on_the_push_that_was_seen_and_say_if_they_did_nothing(run: Run) -> None:
    async def scene(life: Life) -> None:
        await migrate(life, "push", files=FIRST)
        await execute(life, "m0", "INSERT INTO cell VALUES (1)")
        await migrate(life, "push", files=UNIQUE)
        seen = (await status(life))["push"]
        assert "nothing was changed" in await detail(life, "resume", push=seen)
        assert "nothing was changed" not in await detail(life, "pause", push=seen)
        assert "nothing was changed" in await detail(life, "pause", push=seen)
        assert "is being rolled out" in await detail(life, "resume", push=seen)

        await execute(life, "m0", "INSERT INTO cell VALUES (2)")
        assert (await detail(life, "undo", push=seen)).startswith("withdrawn")
        undone = await status(life)
        assert (undone["state"], undone["failed"], undone["ahead_names"]) == ("undone", 0, ["m0"])
        assert (undone["push"], undone["withdrawn"]) == (seen, ["2_unique"])
        assert "nothing was changed" in await detail(life, "undo", push=seen)
        assert "nothing was changed" in await detail(life, "resume", push=seen)
        assert "are being restored" in await detail(life, "undo", push=seen, force=True)
        rows = await life._insist(0, "POST database/query", database="m0", sql="SELECT * FROM cell")
        assert (rows.body["items"], await failed_names(life)) == ([{"value": 1}], [])
        assert "nothing was changed" in await detail(life, "undo", push=seen, force=True)

        await migrate(life, "push", files=UNIQUE)
        again = await status(life)
        for command in ("undo", "pause", "resume"):
            assert (await migrate(life, command, node=1, push=seen)).problem == "conflict"
        assert await status(life) == again

    run(scene)


def test_forced_undo_loses_no_write_of_a_database_that_had_the_migration_before_its_push(
    run: Run,
) -> None:
    async def scene(life: Life) -> None:
        await migrate(life, "push", files=FIRST)
        await execute(life, "m0", "INSERT INTO cell VALUES (1)")
        for value, force in ((2, False), (3, True)):
            await migrate(life, "push", files=UNIQUE)
            await execute(life, "m0", f"INSERT INTO cell VALUES ({value})")
            await migrate(life, "undo", force=force)
        rows = await life._insist(0, "POST database/query", database="m0", sql="SELECT * FROM cell")
        assert (len(rows.body["items"]), await failed_names(life)) == (3, ["m0"])

    run(scene)


def test_undo_is_rejected_if_a_push_lands_just_before_its_change_is_stored(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    swap = SetStore._swap

    async def scene(life: Life) -> None:
        async def overtaken(store: SetStore, *arguments: Any) -> bool:
            monkeypatch.setattr(SetStore, "_swap", swap)
            await life._insist(1, "POST admin/migration/push", match="m*", files=UNIQUE)
            return await swap(store, *arguments)

        await migrate(life, "push", files=FIRST)
        seen = (await status(life))["push"]
        monkeypatch.setattr(SetStore, "_swap", overtaken)
        assert (await migrate(life, "undo", push=seen)).problem == "conflict"
        assert (await status(life))["migrations"] == ["1_cell", "2_unique"]

    run(scene)


def test_status_lists_more_failures_than_the_set_stores_and_resume_retries_them(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "FAILURES", 2)
    monkeypatch.setattr("runtime.node.migrations.status.LISTED", 3)

    async def scene(life: Life) -> None:
        await migrate(life, "push", files=FIRST)
        for name in NAMES:
            await execute(life, name, "INSERT INTO cell VALUES (1), (1)")
        await migrate(life, "push", files=UNIQUE, force=True)
        assert (await status(life))["state"] == "done"
        assert len((await status(life))["failures"]) == 3
        assert await failed_names(life) == NAMES
        for name in NAMES:
            await execute(life, name, "DELETE FROM cell WHERE rowid = 2")
        assert "tried again" in await detail(life, "resume")
        assert ((await status(life))["current"], await failed_names(life)) == (5, [])

    run(scene)


def test_status_lists_all_databases_that_the_undo_of_a_first_push_has_left(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "FAILURES", 1)

    async def scene(life: Life) -> None:
        await migrate(life, "push", files=FIRST)
        for name in NAMES[:2]:
            await execute(life, name, "INSERT INTO cell VALUES (1)")
        await migrate(life, "undo")
        assert ((await status(life))["ahead_names"], await failed_names(life)) == (NAMES[:2], [])

    run(scene)


def test_repeated_request_gets_the_first_result_and_makes_no_second_key(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        await execute(life, "source", "CREATE TABLE cell (value)")
        requests = {
            "POST database/fork": {"database": "source", "name": "copy"},
            "POST database/bookmark": {"database": "source", "name": "mark"},
            "POST database/delete-bookmark": {"database": "source", "name": "mark"},
            "POST admin/key/create": {"scope": "admin", "name": "once", "expires": 2**36},
        }
        for route, fields in requests.items():
            key = route.rpartition("/")[2]
            first = await life._request(0, route, key, **fields)
            assert not first.problem, first
            assert await life._request(0, route, key, **fields) == first
            other = await life._request(0, route, key, **fields | {"name": "other"})
            assert other.problem == "idempotency-key-reused"
        await trio.sleep(1)
        elsewhere = await life._request(1, route, key, **fields)
        assert elsewhere.problem == "conflict"
        assert first.body["id"] in elsewhere.body["detail"]
        assert len((await life._insist(1, "GET admin/key/list")).body["items"]) == 1

        # Another caller's idempotency keys are its own.
        monkeypatch.setattr(cluster, "_KEY", first.body["key"])
        assert (await life._request(0, route, key, **fields)).body["id"] != first.body["id"]
        endless = await life._request(0, route, name="endless")
        assert "your key expires on 4147-08-20" in endless.body["detail"]

    run(scene)


def test_operation_with_a_key_goes_on_without_its_client_and_a_repetition_joins_it(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    rehearse = commands.Migrations._rehearse
    rehearsals: list[object] = []

    async def slow(*arguments: Any) -> Any:
        rehearsals.append(arguments)
        await trio.sleep(10)
        return await rehearse(*arguments)

    async def scene(life: Life) -> None:
        monkeypatch.setattr(commands.Migrations, "_rehearse", slow)
        with trio.move_on_after(3):
            await migrate(life, "push", key="once", files=FIRST)
        await trio.sleep(3)
        assert "is being rolled out" in await detail(life, "push", key="once", files=FIRST)
        assert len(rehearsals) == 1

    run(scene)


def test_whoami_has_the_expiry_of_the_key_and_shows_admins_the_nodes_that_are_down(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        async def whoami() -> tuple[int, int | None]:
            body = (await life._insist(0, "GET admin/whoami")).body
            return body["expires"], body["nodes_down"]

        assert await whoami() == (0, 0)
        await life.cluster.machines[2].stop()
        await trio.sleep(60)
        assert await whoami() == (0, 1)
        created = await life._insist(0, "POST admin/key/create", scope="write", expires=2**36)
        monkeypatch.setattr(cluster, "_KEY", created.body["key"])
        assert await whoami() == (2**36, None)

    run(scene)
