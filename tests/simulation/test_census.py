"""A push and its status take the databases in pages, and the status reads only those that may have
changed. What the rehearsal of a push has found stays known."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import closing
from typing import Any

import pytest
import trio

from protocol.wire.records import Record
from runtime.common.operations import migrations as operations
from runtime.node.migrations import changes, rollouts
from runtime.node.scans import selection
from runtime.sandbox.migrations.rehearsal import Rehearsal
from tests.simulation.life import Life, Options
from tests.simulation.sandboxes import RehearsalSandbox
from tests.simulation.story import Story

pytestmark = pytest.mark.slow

NAMES = [f"m{number}" for number in range(5)]
FILES = {
    "1_cell.sql": "CREATE TABLE cell (value)",
    "2_unique.sql": "CREATE UNIQUE INDEX one ON cell (value)",
}
SET = {"match": "m*"}

Scene = Callable[[Life], Awaitable[None]]
Run = Callable[[Scene], None]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Yield a function that runs a scene. Five hibernating databases have the first migration then,
    and m1 and m4 have rows on which the second one fails. A wave wakes only the first database."""

    async def prepare(life: Life) -> None:
        await push(life, {"1_cell.sql": FILES["1_cell.sql"]})
        for name in NAMES:
            rows = "(1), (1)" if name in ("m1", "m4") else "(1)"
            await execute(life, name, f"INSERT INTO cell VALUES {rows}")
            await sleep(life, name)
        await trio.sleep(10)  # The records change until the last seal is recorded.

    def run_scene(scene: Scene) -> None:
        monkeypatch.setattr(Life, "scene", scene, raising=False)
        story.play("scene")

    monkeypatch.setattr(selection, "PAGE", 2)
    monkeypatch.setattr(rollouts, "_EARLY_WAVES", {"first": slice(0, 1), "ten": slice(0)})
    with closing(Story(Options())) as story:
        story.play("begin")
        run_scene(prepare)
        yield run_scene


@pytest.fixture
def scanned(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The name of each database that a scan reads."""
    names: list[str] = []
    rehearse = Rehearsal.run

    def noting(rehearsal: Rehearsal, database: str, files: Any) -> Any:
        if database:
            names.append(database.partition("/")[2])
        return rehearse(rehearsal, database, files)

    monkeypatch.setattr(Rehearsal, "run", noting)
    return names


async def execute(life: Life, name: str, sql: str) -> None:
    await life._insist(0, "POST database/sql", database=name, sql=sql)


async def sleep(life: Life, name: str) -> None:
    await life._insist(0, "POST admin/database/sleep", name=name)
    await trio.sleep(2)


def phase(records: Mapping[str, Record], name: str) -> str:
    return next(record.phase for record in records.values() if record.creation.name == name)


async def status(life: Life, node: int = 0) -> dict[str, Any]:
    return (await life._insist(node, "GET admin/migration/list", **SET)).body["items"][0]


async def schemas(life: Life, node: int = 0) -> dict[int, int]:
    return {count["number"]: count["databases"] for count in (await status(life, node))["schemas"]}


async def push(life: Life, files: dict[str, str], **options: object) -> dict[str, Any]:
    """Push, follow the rollout as the command does, and return the rehearsal's summary."""
    return (await migrate(life, "push", files=files, **options))["rehearsal"]


async def migrate(life: Life, command: str, **options: object) -> dict[str, Any]:
    response = await life._insist(0, f"POST admin/migration/{command}", **SET, **options)
    with trio.fail_after(60):
        while (await status(life))["state"] in ("rolling", "undoing"):  # noqa: ASYNC110
            await trio.sleep(0.3)
    await trio.sleep(2)
    return response.body


async def expect_failures(life: Life, *names: str) -> None:
    """Expect that each node's status names these databases, and that the cluster's warns."""
    for node in (0, 1):
        listed = [failure["database"] for failure in (await status(life, node))["failures"]]
        assert listed == [*names], "the status lists other failures"
    warnings = [
        finding
        for machine in life.cluster.machines
        for service in machine.parts.node.services
        if isinstance(service, rollouts.Rollouts)
        for finding in machine.call(service.problems)
    ]
    assert ("has failed on" in str(warnings)) == bool(names)


def test_push_reads_a_hibernating_database_once_and_the_status_follows_its_changes(
    run: Run, scanned: list[str]
) -> None:
    async def scene(life: Life) -> None:
        scanned.clear()
        rehearsal = await push(life, FILES, force=True)
        assert (rehearsal["databases"], rehearsal["behind"], rehearsal["failed"]) == (5, 5, 2)
        assert [failure["database"] for failure in rehearsal["failures"]] == ["m1", "m4"]
        assert (scanned.count("m2"), scanned.count("m3")) == (1, 1)
        assert await schemas(life) == {1: 4, 2: 1}

        await execute(life, "m2", "INSERT INTO cell VALUES (2)")
        records = life.cluster.machines[0].parts.node.state.records
        await life._until("the record of the wake", lambda: phase(records, "m2") == "active")
        assert await schemas(life) == {1: 3, 2: 2}
        await sleep(life, "m2")
        await life._insist(0, "POST database/drop", database="m3")
        await execute(life, "m5", "INSERT INTO cell VALUES (2)")
        await execute(life, "other", "CREATE TABLE cell (value)")
        await life._request(0, "POST database/sql", database="m4", sql="DELETE FROM cell WHERE 0")
        await sleep(life, "m4")
        for _ in range(2):
            followed = await status(life)
            assert (followed["databases"], followed["current"]) == (5, 3)
            assert [failure["database"] for failure in followed["failures"]] == ["m1", "m4"]
        # This node has no census, and reads all databases.
        assert await status(life, node=1) == followed

    run(scene)


@pytest.mark.long
def test_eager_push_and_its_undo_reach_the_databases_of_all_pages(run: Run) -> None:
    async def scene(life: Life) -> None:
        await push(life, FILES, force=True, eager=True)
        assert await schemas(life) == {1: 2, 2: 3}
        await migrate(life, "undo")
        undone = await status(life)
        assert (undone["current"], undone["failures"]) == (5, [])

    run(scene)


@pytest.mark.long
def test_status_that_runs_out_of_time_says_so_and_the_next_one_continues(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = RehearsalSandbox.request

    async def slow(sandbox: RehearsalSandbox, message: Any, *arguments: Any) -> Any:
        if isinstance(message, str):
            await trio.sleep(operations.STATUS.timeout_s / 2 + 1)
        return await request(sandbox, message, *arguments)

    async def scene(life: Life) -> None:
        monkeypatch.setattr(RehearsalSandbox, "request", slow)
        for unread in (3, 1, 0):
            partial = await status(life, node=1)
            assert (partial["databases"], partial["unknown"]) == (5, unread), partial
            assert (f"{unread} have not been read yet" in partial["detail"]) == bool(unread)
        assert partial["current"] == 5

    run(scene)


async def failing_sleepers_stay_listed_until_they_are_fixed(life: Life) -> None:
    records = life.cluster.machines[0].parts.node.state.records
    versions = {key: record.version for key, record in records.items()}
    await push(life, FILES, force=True)
    await expect_failures(life, "m1", "m4")
    await migrate(life, "resume")
    await expect_failures(life, "m1", "m4")
    for key, record in records.items():
        assert record.creation.name not in ("m1", "m4") or record.version == versions[key]

    for fixed, remaining in (("m1", ["m4"]), ("m4", [])):
        await execute(life, fixed, "DELETE FROM cell WHERE rowid = 2")
        await migrate(life, "resume")
        await expect_failures(life, *remaining)


async def undo_keeps_only_the_failures_of_older_migrations(life: Life) -> None:
    """The second migration has really failed on m4, and on m1 in the rehearsal. The third would
    fail on m2."""
    await execute(life, "m2", "INSERT INTO cell VALUES (-1)")
    await sleep(life, "m2")
    await push(life, FILES, force=True)
    await execute(life, "m4", "DELETE FROM cell WHERE 0")
    third = {"3_absolute.sql": "CREATE UNIQUE INDEX absolute ON cell (abs(value))"}
    await push(life, FILES | third, force=True)
    await expect_failures(life, "m1", "m2", "m4")
    await migrate(life, "undo")
    await expect_failures(life, "m1", "m4")
    assert (await status(life))["failed_behind"] == 2
    assert "nothing was changed" in (await migrate(life, "undo"))["detail"]


def test_set_is_forgotten_with_more_failures_than_it_lists_once_they_show_nothing_unstored(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(life: Life) -> None:
        files = {
            "1_cell.sql": FILES["1_cell.sql"],
            "2_cents.sql": "UPDATE cell SET value = value * 100",
            "3_unique.sql": FILES["2_unique.sql"],
        }
        await push(life, files, force=True)
        response = await life._request(0, "POST admin/migration/forget", **SET)
        assert "4 databases" in response.body["detail"]
        await push(life, files, force=True, eager=True)
        assert not (await life._request(0, "POST admin/migration/forget", **SET)).problem

    monkeypatch.setattr(changes, "FAILURES", 1)
    run(scene)


LISTED = failing_sleepers_stay_listed_until_they_are_fixed
UNDONE = undo_keeps_only_the_failures_of_older_migrations


@pytest.mark.parametrize(("scene", "room"), [(LISTED, 100), (LISTED, 1), (UNDONE, 100)])
def test_failure_of_a_forced_push_stays_known(
    run: Run, scene: Scene, room: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "FAILURES", room)
    run(scene)


@pytest.mark.parametrize(
    ("scene", "rule", "ablated"),
    [
        (LISTED, "with_rehearsal", lambda migration_set, *_, **__: migration_set),
        (UNDONE, "_older_failures", lambda _: {}),
    ],
)
def test_failure_is_forgotten_without_its_rule(
    run: Run, scene: Scene, rule: str, ablated: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, rule, ablated)
    with pytest.raises(AssertionError, match="the status lists other failures"):
        run(scene)
