"""The example of ``specs/guide/django.md`` on three real nodes, and the fixtures for pytest."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.docs.blocks import ROOT, blocks
from tests.examples.project import Project, python_project
from tests.launcher import Node
from tests.ports import free_port
from torpor import Client

pytestmark = pytest.mark.real

SETS_UP, SERVES, USES, MIGRATES, OPENS_SHELL, CLOSES, TESTS = (
    block for block in blocks("example") if block.page == "specs/guide/django.md"
)
SIGNS_UP = """cd saas && python manage.py shell -c '
from torpor.django import create_tenant
create_tenant("t-a"), create_tenant("t-b")'
"""
MORE_SETTINGS = """
INSTALLED_APPS += ["django.contrib.auth", "django.contrib.sessions", "django.contrib.sites"]
DATABASES["public"] = DATABASES["default"].copy()
"""
DIES_AT_THE_RECORD = """cd saas && python manage.py shell -c '
import os, signal
from django.core.management import call_command
from django.db import connections
from django.db.models.signals import pre_migrate
from torpor.django import current_tenant

def die(execute, sql, *rest):
    if current_tenant() == "t-b" and sql.startswith("INSERT") and "django_migrations" in sql:
        os.kill(os.getpid(), signal.SIGKILL)
    return execute(sql, *rest)

def watch(**_):
    connections["default"].execute_wrappers.append(die)

pre_migrate.connect(watch)
call_command("migrate_tenants", jobs=1)'
"""


@pytest.fixture
def here(three: list[Node], tmp_path: Path) -> Project:
    node, examples = three[0], ROOT / "specs/examples"
    shutil.copytree(examples / "saas", tmp_path / "saas")
    shutil.copy(examples / "test_with_forks.py", tmp_path)
    shutil.copy(Path(__file__).with_name("django_checks.py"), tmp_path / "saas")
    return python_project(tmp_path, node, PYTHONUNBUFFERED="1")


@pytest.fixture
def client(three: list[Node]) -> Iterator[Client]:
    with Client(three[1].app, [three[1].gateway], three[1].key) as connected:
        yield connected


def test_example_signs_up_serves_migrates_and_deletes_tenants(
    here: Project, client: Client
) -> None:
    here.follow(SETS_UP)
    port = str(free_port())
    with here.start(SERVES.text.replace("3000", port)) as server:
        assert any("Quit the server" in line for line in server.stdout), server.stderr.read()
        assert '"Hello"' in here.follow(USES, port=port)
        with httpx.Client(base_url=f"http://localhost:{port}", timeout=60, verify=False) as http:
            statuses = [http.post(f"/sign-up/{name}").status_code for name in ("acme", "A", "b")]
            assert statuses == [409, 400, 201]
            for label in ("wp-admin", "x" * 63):
                reply = http.post("/notes", headers={"Host": f"{label}.localhost"})
                assert reply.status_code == 404
            assert client.list() == ("main", "main-template", "t-acme", "t-b")

            assert "Done. Tenants: 2." in here.follow(MIGRATES)
            assert here.follow(OPENS_SHELL) == "text,is_done\nWelcome,0\nHello,0\n"
            # The running server does not know the new column.
            assert http.post("/sign-up/c").status_code == 201
            reply = http.post("/notes", data={"text": "Old"}, headers={"Host": "b.localhost"})
            assert len(reply.json()) == 2

            here.follow(CLOSES, port=port)
            assert http.get("/notes", headers={"Host": "acme.localhost"}).status_code == 404

    real = client.list()
    assert real == ("main", "main-template", "t-b", "t-c")
    here.follow(TESTS)
    assert set(client.list()) == {*real, "main-test"}


def test_tenants_stay_apart_in_threads_tasks_streams_and_caches(here: Project) -> None:
    here.follow(SETS_UP)
    here.run(SIGNS_UP)
    check = "import django_checks; django_checks.check_requests_of_a_page()"
    here.run(f"cd saas && python manage.py shell -c '{check}'")
    here.run("cd saas && python manage.py shell -c 'import django_checks; django_checks.check()'")


@pytest.mark.long
def test_objects_signatures_and_caches_stay_in_their_tenant(here: Project) -> None:
    shutil.copy(Path(__file__).with_name("django_binding.py"), here.directory / "saas")
    settings = here.directory / "saas/settings.py"
    settings.write_text(settings.read_text() + MORE_SETTINGS)
    here.run("cd saas && python -m pytest -q django_binding.py", DJANGO_SETTINGS_MODULE="settings")


@pytest.mark.long
def test_tenants_are_migrated_after_a_kill_a_failure_an_undrop_and_a_restore(
    here: Project, client: Client
) -> None:
    """Django's own ``migrate`` would have committed the column without its record. One failing
    tenant stops no other, and a dropped one is not created again."""
    here.follow(SETS_UP)
    here.run(SIGNS_UP)
    for name in ("t-a", "t-b"):
        client.database(name).bookmark("old")
    here.run(MIGRATES.text.rpartition("python manage.py migrate_tenants")[0])
    client.database("t-a").execute("CREATE TABLE new__notes_note (in_the_way)")
    with here.start(DIES_AT_THE_RECORD) as killed:
        assert killed.wait() in (-signal.SIGKILL, 128 + signal.SIGKILL), killed.stderr.read()
    assert "is_done" not in client.database("t-b").schema()["notes_note"].columns

    with here.start(SETS_UP.text) as failed:
        assert "1 of 2 tenants have failed" in failed.communicate()[1]
    assert failed.returncode == 1
    client.database("t-b").execute("INSERT INTO notes_note (text, is_done) VALUES ('a', 1)")
    client.database("t-a").execute("DROP TABLE new__notes_note")
    here.follow(SETS_UP)
    assert "is_done" in client.database("t-a").schema()["notes_note"].columns
    assert client.database("t-b").query("SELECT is_done FROM notes_note").rows == ((1,),)

    check = "import django_checks; django_checks.check_dropped_and_restored()"
    here.run(f"cd saas && python manage.py shell -c '{check}'")


@pytest.mark.long
def test_pytest_fixtures_start_a_node_or_use_the_given_cluster(
    here: Project, client: Client
) -> None:
    (block,) = (
        block for block in blocks("example") if block.page == "specs/guide/getting-started.md"
    )
    assert "2 passed" in here.run(block.text)
    # TORPOR_URL may be production, so its key must not matter.
    assert "2 passed" in here.run("python -m pytest test_with_forks.py", TORPOR_KEY="not used")
    assert client.list() == ()


def test_history_finds_a_delete_after_the_many_reads_and_savepoints_of_an_orm(
    client: Client,
) -> None:
    database = client.database("t-a")
    database.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    with database.begin(immediate=True) as transaction:
        transaction.run(f"SELECT {n}; SAVEPOINT s{n}" for n in range(70))
        transaction.execute("DELETE FROM t")
        transaction.run(f"INSERT INTO t VALUES ({n})" for n in range(70))
    (entry,) = database.history(grep="DELETE FROM t").entries
    assert entry.statements[-1] == "… and more statements"
