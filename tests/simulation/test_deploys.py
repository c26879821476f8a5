"""A schema that a tenant has shown never goes back (P83). Each rule also has an ablation."""

from __future__ import annotations

import errno
import itertools
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import get_args
from unittest.mock import patch

import pytest
import trio

from runtime.common.machine import state_files
from runtime.common.requests.problems import ApiError
from runtime.node.migrations import rollouts, store
from runtime.node.migrations.store import SetStore
from tests.ablations.schemas import ABLATIONS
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


async def first_set_waits_for_all_nodes(life):
    """A node that does not know of an application's sets uses no lease for it."""
    with life.cluster.frozen(life._machine(2)):
        await trio.sleep(40)
        push = "POST admin/migration/push"
        files = {"1.sql": "CREATE TABLE t (n)"}
        response = await life._request(0, push, match="other*", files=files)
    assert response.problem == "unavailable", "the push was accepted"
    assert "torpor node retire" in response.body["detail"]
    assert not (await life._insist(0, push, match="other*", files=files)).problem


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
        response = await life._request(
            0, "POST admin/migration/push", match="other*", files=life.folder
        )
    assert response.problem == "unavailable"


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
    "first set without all nodes": (first_set_waits_for_all_nodes, "the push was accepted"),
    "no file": (restart_while_the_sets_are_unavailable, "it is not served"),
    "no rows from other nodes": (return_while_the_sets_are_unavailable, "it is not served"),
    "rows of any age": (older_copy_of_another_node_is_not_taken, "the set has gone back"),
    "no last wave": (session_that_begins_during_the_waves_gets_the_schema, "the old schema"),
    "long polls go on": (long_poll_ends_with_an_undo, "waited for its timeout"),
}
"""For each ablation, a scene and the error that it then has."""
FIRST_PUSHES = (first_set_waits_for_all_nodes, node_that_cannot_write_its_file_confirms_nothing)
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


@pytest.mark.parametrize("scene", [*(scene for scene, _ in SCENES.values()), FIRST_PUSHES[1]])
def test_P83_scene_holds(scene):
    play_scene(scene)


@pytest.mark.parametrize("ablation", ABLATIONS)
def test_P83_scene_fails_without_its_rule(ablation):
    scene, error = (SCENES | DEPLOYS)[ablation]
    with ABLATIONS[ablation](), pytest.raises(AssertionError, match=error):
        play_scene(scene)
