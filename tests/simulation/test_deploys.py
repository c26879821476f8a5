"""A schema that a tenant has shown never goes back (P83). Each rule also has an ablation."""

from __future__ import annotations

import errno
import itertools
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, contextmanager
from typing import get_args
from unittest.mock import patch

import pytest
import trio

from protocol.wire.versions import NEWEST
from runtime.common.machine import state_files
from runtime.common.requests.problems import ApiError
from runtime.node.migrations import rollouts, store
from runtime.node.migrations.commands import Migrations
from runtime.node.migrations.store import SetStore
from tests.ablations.schemas import ABLATIONS
from tests.simulation.cluster import MACHINE
from tests.simulation.deploy import NO_EARLY_WAVES, Absence, Deploy, Sequel
from tests.simulation.life import Life, Options
from tests.simulation.story import Story

pytestmark = pytest.mark.slow

Scene = Callable[[Life], Awaitable[None]]
COUNT_NEW_TABLES = "SELECT count(*) AS n FROM sqlite_schema WHERE name LIKE 'new%'"


def play(scene: Scene, **options):
    story = Story(Options(**({"migrates": True} | options)))
    with closing(story), patch.object(Life, "scene", scene, create=True):
        story.play("begin")
        story.play("scene")


def deploy(absence: Absence, then: Sequel, node: int = 0) -> Scene:
    async def scene(life):
        await life.create(0)
        await life.deploy(node, absence, then)

    return scene


CASES = [*itertools.product(get_args(Absence), get_args(Sequel))]

IN_CI = {
    *((absence, "write") for absence in get_args(Absence)),
    *(("none", then) for then in get_args(Sequel)),
}


@pytest.mark.parametrize(
    ("absence", "then"),
    [pytest.param(*case, marks=() if case in IN_CI else pytest.mark.long) for case in CASES],
)
def test_P83_each_value_is_converted_once_and_no_schema_goes_back(absence, then):
    number = CASES.index((absence, then))
    play(deploy(absence, then, number), seed=number, client_lease_s=0.5 * (number % 2))


PUSH = "POST admin/migration/push"
CENTS = {
    "1_cell.sql": "CREATE TABLE cell (value)",
    "2_cents.sql": "UPDATE cell SET value = value * 100",
}
FIRST_SET = {"match": "c*", "files": CENTS, "baseline": "1_cell"}


async def create_cell(life, name):
    sql = "CREATE TABLE cell (value); INSERT INTO cell VALUES (5)"
    await life._insist(0, "POST database/sql", database=name, sql=sql)
    await life.put_to_sleep(name)


async def value_of(life, name, node=0):
    fields = {"database": name, "sql": "SELECT value FROM cell", "wake": False}
    return (await life._insist(node, "POST database/query", **fields)).body["items"][0]["value"]


async def until_done(life):
    with trio.fail_after(120):
        while stored_set(life).state != "done":  # noqa: ASYNC110
            await trio.sleep(1)


def copy_of_the_sets(life):
    services = life._machine(0).parts.node.services
    return next(service for service in services if isinstance(service, SetStore)).copy


def stored_set(life):
    (row,) = copy_of_the_sets(life).rows.values()
    return row.sets[0]


@contextmanager
def uninformed(life):
    """Keep the sets from the last machine, as in the moments after its return."""
    adopt = SetStore._adopt

    def adopt_elsewhere(service, *arguments):
        if MACHINE.get() != life._machine(2).name:
            adopt(service, *arguments)

    with patch.object(SetStore, "_adopt", adopt_elsewhere):
        yield


async def first_push_that_would_wake_databases_is_rejected_at_once(life):
    await create_cell(life, "c0")
    with life.cluster.frozen(life._machine(2)):
        await trio.sleep(40)
        with patch.object(Migrations, "_rehearse", None):
            response = await life._request(0, PUSH, **FIRST_SET)
        assert response.problem == "unavailable"
        assert "make the push eager" in response.body["detail"]
        assert not copy_of_the_sets(life).source
        await life._insist(0, PUSH, **FIRST_SET, eager=True)
        await until_done(life)
        later = FIRST_SET | {"files": CENTS | {"3_more.sql": "SELECT 1"}}
        await life.put_to_sleep("c0")
        assert (await life._request(0, PUSH, **later)).problem == "unavailable"
    assert await value_of(life, "c0", node=2) == 500
    await life._until("all nodes have the set", lambda: not stored_set(life).is_unannounced)


async def first_push_without_a_node_shows_only_what_is_stored(life):
    """No database matches at the push. One that joins the set later is behind."""
    await create_cell(life, "old")
    with uninformed(life):
        with life.cluster.partition(life._machine(2)):
            await trio.sleep(40)
            await life._insist(0, PUSH, **FIRST_SET)
            await until_done(life)
            await life._insist(0, "POST database/fork", database="old", name="c0")
            await life.put_to_sleep("c0")
            assert await value_of(life, "c0") == 500
        await life._until_formed()
        assert await value_of(life, "c0", node=2) == 500, "a schema has gone back"


async def node_that_fails_during_a_first_push_makes_it_eager(life):
    await create_cell(life, "c0")
    rehearse = Migrations._rehearse
    with uninformed(life), ExitStack() as faults:

        async def rehearse_and_freeze(*arguments):
            result = await rehearse(*arguments)
            faults.enter_context(life.cluster.frozen(life._machine(2)))
            await trio.sleep(40)
            return result

        with (
            patch.object(Migrations, "_rehearse", rehearse_and_freeze),
            patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES),
        ):
            assert not (await life._request(0, PUSH, **FIRST_SET)).problem
            await until_done(life)
        faults.close()
        assert await value_of(life, "c0", node=2) == 500, "a schema has gone back"


async def first_push_needs_all_nodes_before_the_upgrade_is_finalized(life):
    with life.cluster.frozen(life._machine(2)):
        await trio.sleep(40)
        with (
            patch.object(store, "UNANNOUNCED_SINCE", NEWEST + 1),
            patch("runtime.node.migrations.commands.UNANNOUNCED_SINCE", NEWEST + 1),
        ):
            response = await life._request(0, PUSH, **FIRST_SET, eager=True)
    assert response.problem == "unavailable"
    assert response.body["detail"].endswith("`torpor node retire`")


async def undrop_under_another_name_has_what_was_shown(life):
    await create_cell(life, "c0")
    with patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES):
        await life._insist(0, PUSH, **FIRST_SET)
        await until_done(life)
        assert await value_of(life, "c0") == 500
        assert (await life._insist(0, "GET database/info", database="c0")).body["hibernating"]
        await life._insist(0, "POST database/drop", database="c0")
        await trio.sleep(5)
        files = CENTS | {"3_clear.sql": "UPDATE cell SET value = 0"}
        await life._insist(0, PUSH, **FIRST_SET | {"files": files})
        await until_done(life)
    for name, value in (("outside", 500), ("c1", 0)):
        await life._insist(1, "POST admin/database/undrop", name="c0", into=name)
        assert await value_of(life, name) == value, "the undrop has another schema"


async def undrop_gets_no_migration_that_has_taken_the_shown_ones_number(life):
    await create_cell(life, "c0")
    with patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES):
        for files in (CENTS, CENTS | {"3_wrong.sql": "UPDATE cell SET value = 1"}):
            await life._insist(0, PUSH, **FIRST_SET | {"files": files})
            await until_done(life)
        await life._insist(0, "POST database/drop", database="c0")
        await trio.sleep(5)
        await life._insist(0, "POST admin/migration/undo", match="c*")
        await life._until("the undo has ended", lambda: stored_set(life).state == "undone")
        files = CENTS | {"3_clear.sql": "UPDATE cell SET value = 0"}
        await life._insist(0, PUSH, **FIRST_SET | {"files": files})
        await until_done(life)
    await life._insist(1, "POST admin/database/undrop", name="c0", into="outside")
    assert await value_of(life, "outside") == 500


def without_the_database_of_the_sets():
    async def outage(*_, **__):
        await trio.sleep(20)
        raise ApiError("unavailable", "the database has no leader")

    return patch.object(SetStore, "_send", outage)


async def served_by_each_node(life):
    for node in (2, 1, 0):
        fields = {"database": "t0", "sql": COUNT_NEW_TABLES}
        response = await life._request(node, "POST database/query", **fields)
        assert response.body.get("items") == [{"n": life._migrations - 1}], "it is not served"


async def restart_while_the_sets_are_unavailable(life):
    with without_the_database_of_the_sets():
        await life._restart_all()
        await life._until_formed()
        await life._resolve_doubts()
        await served_by_each_node(life)


async def return_while_the_sets_are_unavailable(life):
    await life._machine(2).stop()
    await trio.sleep(40)
    await life.migrate(0)
    with without_the_database_of_the_sets():
        await life._machine(2).start()
        await life._until_formed()
        await served_by_each_node(life)
        await life.replace(2)
        await served_by_each_node(life)


async def older_copy_of_another_node_is_not_taken(life):
    await life._machine(2).stop()
    await trio.sleep(40)
    await life.migrate(0)
    with without_the_database_of_the_sets():
        await life._machine(2).start()
        await life._until_formed()
        await life._machine(1).stop()
        await trio.sleep(5)
        listed = await life._request(0, "GET admin/migration/list")
    targets = [status["target"] for status in listed.body.get("items", ())]
    assert targets == [life._migrations], "the set has gone back"


async def node_that_cannot_write_its_file_confirms_nothing(life):
    write = state_files.write_atomic

    def fail_on_one_machine(path, *arguments, **options):
        if path == life._machine(2).directories.data_dir / store.FILE:
            raise OSError(errno.EIO, "Input/output error")
        write(path, *arguments, **options)

    with patch.object(state_files, "write_atomic", fail_on_one_machine):
        await life._insist(0, PUSH, **FIRST_SET)
        await trio.sleep(30)
        assert stored_set(life).is_unannounced


async def session_that_begins_during_the_waves_gets_the_schema(life):
    await life.put_to_sleep("t0")
    step = {"database": "t0"}
    due = rollouts.Rollouts._due

    async def wake_after_the_choice(service, app, migration_set):
        records = await due(service, app, migration_set)
        if migration_set.wave == "awake":
            opening = ["CREATE TEMP TABLE scratch (n)"]
            response = await life._insist(0, "POST database/session", queries=opening, **step)
            step.update({name: response.body[name] for name in ("session", "state")})
        return records

    life._migrations += 1
    with (
        patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES),
        patch.object(rollouts.Rollouts, "_due", wake_after_the_choice),
    ):
        await Deploy(life, 0)._command("push", files=life.folder)
    queries = ["SELECT * FROM new2"]
    response = await life._insist(0, "POST database/session", n=1, queries=queries, **step)
    assert "error" not in response.body, "the session has the old schema"


async def long_poll_ends_with_an_undo(life):
    await life.put_to_sleep("t0")
    commands = Deploy(life, 0)
    life._migrations += 1
    with patch.object(rollouts, "_EARLY_WAVES", NO_EARLY_WAVES):
        await commands._command("push", files=life.folder)
    route = "GET database/changes"
    cursor = (await life._insist(0, route, database="t0")).body["cursor"]
    token = (await life._insist(0, "GET admin/database/changed")).body["token"]
    await trio.sleep(3)
    token = (await life._insist(0, "GET admin/database/changed", since=token)).body["token"]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(commands._command, "undo")
        began = trio.current_time()
        page = await life._insist(0, route, database="t0", after=cursor, wait=20)
        assert trio.current_time() < began + 5, "the poll has waited for its timeout"
    assert [batch["changes"] for batch in page.body["batches"]] == [[{"op": "reload"}]]
    changed = await life._insist(0, "GET admin/database/changed", since=token)
    assert changed.body["databases"] == ["t0"]
    assert (await life._insist(0, "GET database/info", database="t0")).body["hibernating"]


SCENES = {
    "shown to all but one node": (first_push_without_a_node_shows_only_what_is_stored, "gone back"),
    "sleepers of a first push": (node_that_fails_during_a_first_push_makes_it_eager, "gone back"),
    "undrop of stored pages": (undrop_under_another_name_has_what_was_shown, "another schema"),
    "undrop at any schema": (undrop_under_another_name_has_what_was_shown, "another schema"),
    "no file": (restart_while_the_sets_are_unavailable, "it is not served"),
    "no rows from other nodes": (return_while_the_sets_are_unavailable, "it is not served"),
    "rows of any age": (older_copy_of_another_node_is_not_taken, "the set has gone back"),
    "no last wave": (session_that_begins_during_the_waves_gets_the_schema, "the old schema"),
    "long polls go on": (long_poll_ends_with_an_undo, "waited for its timeout"),
}
"""For each ablation, a scene and the error that it then has."""
WITHOUT_ABLATION = (
    node_that_cannot_write_its_file_confirms_nothing,
    first_push_that_would_wake_databases_is_rejected_at_once,
    first_push_needs_all_nodes_before_the_upgrade_is_finalized,
    undrop_gets_no_migration_that_has_taken_the_shown_ones_number,
)
FIRST_PUSHES = (
    *WITHOUT_ABLATION,
    first_push_without_a_node_shows_only_what_is_stored,
    node_that_fails_during_a_first_push_makes_it_eager,
    undrop_under_another_name_has_what_was_shown,
)
DEPLOYS = {
    "no lease": (deploy("frozen", "write"), "where SQLite has"),
    "shown before it has settled": (deploy("deaf", "write"), "a schema has gone back"),
    "leases are not outlasted": (deploy("deaf", "write"), "a schema has gone back"),
    "pause lowers the target": (deploy("none", "pause"), "where SQLite has"),
    "forget checks nothing": (deploy("none", "forget"), "where SQLite has"),
    "copies of stored pages": (deploy("none", "fork"), "a fork has"),
    "feed of stored rows": (deploy("none", "undo"), "the mirror of"),
}


def play_scene(scene):
    play(scene, migrates=scene not in FIRST_PUSHES)


@pytest.mark.parametrize("scene", [*dict(SCENES.values()), *WITHOUT_ABLATION])
def test_P83_scene_holds(scene):
    play_scene(scene)


@pytest.mark.parametrize("ablation", ABLATIONS)
def test_P83_scene_fails_without_its_rule(ablation):
    scene, error = (SCENES | DEPLOYS)[ablation]
    with ABLATIONS[ablation](), pytest.raises(AssertionError, match=error):
        play_scene(scene)
