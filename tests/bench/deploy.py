"""``python -m tests.bench deploy``: Django's ``migrate_tenants`` on many hibernating tenants, which
are clones (:mod:`tests.bench.clones`). The baseline is a second project on the same cluster, whose
key cannot push, so that Django wakes and migrates one tenant after another."""

from __future__ import annotations

import json
import shutil
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Final

import trio
from attrs import astuple
from rich.console import Console

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.machine.file_stat import FileStat
from runtime.common.pages import layout
from tests.bench.clones import copy_replica, name_of_clone
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.fleet import NODES, WITHIN, add_clones, at_rest
from tests.bench.measured import measured
from tests.docs.blocks import ROOT
from tests.examples.project import Project, python_project
from tests.launcher import APP, Node
from torpor import AsyncAdmin, AsyncClient

MODEL: Final = name_of_clone(0)
FIRST_WAVES: Final = 11
SETTINGS: Final = """
INSTALLED_APPS += ["django.contrib.auth"]
DATABASES["default"]["NAME"] = DATABASES["default"]["NAME"].replace("/main", "/main-{prefix}")
TORPOR_TENANTS = "{prefix}-*"
"""
SIGN_UP: Final = """
from torpor.django import create_tenant
for name in {names}:
    create_tenant(name, setup=lambda: Note.objects.create(text="Welcome"))
"""
RELEASE: Final = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("notes", "0001_initial")]
    operations = [
        migrations.CreateModel("Tag", [("id", models.BigAutoField(primary_key=True))]),
        migrations.AddField("note", "tags", models.ManyToManyField("notes.Tag")),
        migrations.AddField("note", "rank", models.IntegerField(db_default=0, db_index=True)),
    ]
"""
"""It adds two tables and four permissions, and rebuilds a table."""


async def deploy(directory: Path, tenants: int, compared: int, console: Console) -> list[Figure]:
    """Raises :class:`BenchFailed`."""
    others = [f"other-{number}" for number in range(compared)]
    async with measured(directory, NODES, replicas=NODES, hibernation_timeout="1h") as ours:
        node = ours.nodes[0]
        with console.status(f"creating {tenants} and {compared} tenants"):
            pushed = await _project(directory, node, "tenant", [MODEL])
            in_turn = await _project(directory, node, "other", others)
            async with AsyncClient(APP, [node.gateway], node.key) as client:
                for name in await client.list():
                    if name != MODEL:
                        await ours.put_to_sleep(name, WITHIN, sealed=True)
            await add_clones(ours, MODEL, tenants - 1, _copy_with_own_view)
            await at_rest(ours.nodes)
        with console.status("Django migrates one tenant after another"):
            async with AsyncAdmin([node.gateway], node.key) as admin:
                key = (await admin.create_key(scope="write")).key
            baseline = await _release(in_turn, node, key, "--jobs", "1")
        with console.status("the release is pushed"):
            seconds = await _release(pushed, node, node.key)
        async with AsyncClient(APP, [node.gateway], node.key) as client:
            woken = await _woken(client, tenants)
    each, baseline_each = seconds / tenants * 1e3, baseline / compared * 1e3
    return [
        Figure("deploy_time", seconds, "s", note=f"for {tenants} tenants"),
        Figure("each_tenant", each, "ms", baseline_each, Objective(1 / 20, of="ratio")),
        Figure("woken", woken, "", None, Objective(FIRST_WAVES, binding=True)),
    ]


async def _project(directory: Path, node: Node, prefix: str, names: list[str]) -> Project:
    folder = shutil.copytree(ROOT / "specs/examples/saas", directory / prefix)
    settings = trio.Path(folder, "settings.py")
    await settings.write_text(await settings.read_text() + SETTINGS.format(prefix=prefix))
    project = python_project(folder, node)
    await _manage(project, "migrate_tenants")
    await _manage(project, "shell", "--command", SIGN_UP.format(names=names))
    return project


async def _manage(project: Project, *arguments: str, **variables: str) -> None:
    done = await trio.run_process(
        [sys.executable, "manage.py", *arguments],
        cwd=project.directory,
        env=project.environment | variables,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    if done.returncode:
        raise BenchFailed(f"manage.py {arguments[0]} has failed: {done.stderr[-400:]!r}")


async def _release(project: Project, node: Node, key: str, *arguments: str) -> float:
    """Deploy the release, and return the seconds that the whole command takes."""
    await trio.Path(project.directory, "notes/migrations/0002_tags.py").write_text(RELEASE)
    began = time.perf_counter()
    # The gateway has had another port since the restart.
    await _manage(project, "migrate_tenants", *arguments, TORPOR_URL=node.gateway, TORPOR_KEY=key)
    return time.perf_counter() - began


async def _woken(client: AsyncClient, tenants: int) -> int:
    """Check that all tenants show the release, and return how many of them are awake."""
    results = [
        result async for result in client.query_all("SELECT rank FROM notes_note", match="tenant-*")
    ]
    errors = {result.error for result in results if result.error}
    if len(results) != tenants or errors:
        raise BenchFailed(f"{len(results)} results, with {errors}")
    infos = [await client.database(result.database).info() for result in results]
    return sum(not info.hibernating for info in infos)


def _copy_with_own_view(model: ReplicaFiles, place: ReplicaFiles) -> None:
    """Copy a replica, and put the clone's name into its view ``torpor_tenant``. With the model's
    name there, the clone would count as a new fork, which ``migrate_tenants`` has to wake."""
    copy_replica(model, place)
    name = place.path.parent.name.removeprefix(f"{APP}_")
    with closing(sqlite3.connect(place.database, autocommit=True)) as file:
        file.execute("PRAGMA synchronous = OFF")
        pages = file.execute("SELECT n, data FROM pages WHERE instr(data, ?)", [MODEL.encode()])
        for number, data in pages.fetchall():
            page = data[: layout.USABLE].replace(MODEL.encode(), name.encode())
            row = page + layout.checksum(number, page)
            file.execute("UPDATE pages SET data = ? WHERE n = ?", [row, number])
    stamp = astuple(FileStat.of(str(place.database)))
    place.seal.write_text(json.dumps(json.loads(place.seal.read_text()) | {"stamp": stamp}))
