"""Deploys Django projects without a cluster: the real trial records each release, and the server's
parser and migrator apply it. The oracle is ``migrate`` with Django's own backend on a plain file.
``test_django.py`` runs this."""

from __future__ import annotations

import importlib
import json
import os
import re
import shutil
import sqlite3
import sys
from collections import Counter
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import django
import pytest
from attrs import asdict
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, router
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate

from runtime.common.pages import convert, outer
from runtime.sandbox.files import import_build
from tests.node.migrations import sandbox
from tests.node.migrations.django_projects import APPS, ID, MODEL_NAMES, Project, add_rows
from torpor.django import current_tenant, tenant
from torpor.django.deploy import real, trial

RELEASES = 4
TEMPLATE = "main-template"
NOW = re.compile(rf"{datetime.now(UTC).year}-\d\d-\d\d( [\d:.]+)?")
BY_NAME = {
    "django_migrations": "SELECT app, name FROM django_migrations",
    "django_content_type": "SELECT app_label, model FROM django_content_type",
    "auth_permission": (
        "SELECT app_label, model, codename, name FROM auth_permission "
        "LEFT JOIN django_content_type AS type ON type.id = content_type_id"
    ),
    "sqlite_sequence": (
        "SELECT * FROM sqlite_sequence "
        "WHERE name NOT IN ('django_migrations', 'django_content_type', 'auth_permission')"
    ),
}
"""The ids of new rows of these tables mean nothing. Those of old rows are compared as ``old``."""
SHIFT = """
    UPDATE django_content_type SET id = id + 1000;
    UPDATE auth_permission SET id = id + 2000, content_type_id = content_type_id + 1000;
    INSERT INTO auth_group (name) VALUES ('staff')"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory) -> Path:
    """Set Django up. ``base.db`` in the result has Django's own tables, except those of sites."""
    root = tmp_path_factory.mktemp("project")
    for app in APPS:
        (root / app / "migrations").mkdir(parents=True)
        for name in ("__init__.py", "models.py", "migrations/__init__.py"):
            (root / app / name).touch()
    sys.path.insert(0, str(root))
    sys.dont_write_bytecode = True
    own = [f"django.contrib.{name}" for name in ("contenttypes", "auth", "sites")]
    database = {"ENGINE": "torpor.django", "NAME": "torpor://localhost:1/app/main", "PASSWORD": "k"}
    settings.configure(
        INSTALLED_APPS=["torpor.django", *own, *APPS],
        DATABASES={"default": database},
        TORPOR_TENANTS="t-*",
        TIME_ZONE="UTC",
    )
    django.setup()
    assert migrate(root / "base.db", TEMPLATE, "auth") == ""
    return root


def start_anew() -> None:
    """Forget the project's migration modules, as a new process would."""
    importlib.invalidate_caches()
    for name in [*sys.modules]:
        if name.startswith(tuple(f"{app}.migrations." for app in APPS)):
            del sys.modules[name]


def migrate(file: Path, name: str, *target: str) -> str:
    """Run Django's own ``migrate`` on a file as the tenant ``name``, and return its error."""
    start_anew()
    options = {"init_command": "PRAGMA synchronous = OFF"}
    stock = DatabaseWrapper(connection.settings_dict | {"NAME": file, "OPTIONS": options})
    try:
        with tenant(name), real.replacing(stock):
            call_command("migrate", *target, verbosity=0, skip_checks=True)
    except Exception as error:  # noqa: BLE001 (a migration may raise anything)
        return repr(error)
    return ""


def query(file: Path, sql: str) -> list[tuple]:
    with closing(sqlite3.connect(file)) as db:
        return db.execute(sql).fetchall()


def contents(file: Path, before: Path) -> dict[str, list[str]]:
    queries = {"schema": "SELECT type, name, tbl_name, sql FROM sqlite_schema"}
    for (table,) in query(file, "SELECT name FROM sqlite_schema WHERE type = 'table'"):
        queries[table] = BY_NAME.get(table, f'SELECT * FROM "{table}"')
    for table, column in (("django_content_type", "model"), ("auth_permission", "codename")):
        ((last,),) = query(before, f"SELECT max(id) FROM {table}")
        queries[f"old {table}"] = f"SELECT id, {column} FROM {table} WHERE id <= {last}"
    return {
        name: sorted(NOW.sub("now", repr(row)) for row in query(file, sql))
        for name, sql in queries.items()
    }


def differences(actual: dict[str, list[str]], expected: dict[str, list[str]]) -> list[str]:
    lines = []
    for name in sorted(actual.keys() | expected.keys()):
        ours, djangos = Counter(actual.get(name)), Counter(expected.get(name))
        lines += [f"{name} also has {row}" for row in ours - djangos]
        lines += [f"{name} lacks {row}" for row in djangos - ours]
    return lines


class Tenant:
    """A replica's file, which also has Torpor's record of the steps."""

    def __init__(self, name: str, template: Path) -> None:
        self.name = name
        self.file = template.with_name(name)
        import_build.build(template, self.file)

    @contextmanager
    def plain(self):
        """Yield the database as a plain file, and store its changes."""
        inner = self.file.with_suffix(".inner")
        inner.unlink(missing_ok=True)
        with outer.opened(self.file) as replica:
            metadata = convert.unwrap(replica, inner)
        yield inner
        convert.wrap(inner, self.file, metadata)

    def execute(self, sql: str) -> None:
        sandbox.script(self.file, sql)


class Fleet:
    """A project with its template, its tenants and their migration set."""

    def __init__(self, packages: Path, folder: Path, seed: int = 0) -> None:
        folder.mkdir(exist_ok=True)
        self.packages = packages
        self.random = Random(seed)
        self.project = Project(self.random, ProjectState())
        self.template = shutil.copy(packages / "base.db", folder / "template")
        self.tenants: list[Tenant] = []
        self.steps = []
        self.counts = Counter()
        self.sign_up().execute(SHIFT)

    def sign_up(self) -> Tenant:
        self.tenants.append(Tenant(f"t-{len(self.tenants)}", self.template))
        return self.tenants[-1]

    def write(self) -> None:
        for file in self.packages.glob("*/migrations/[ms]*.py"):
            file.unlink()
        for source in self.project.sources:
            file = self.packages / source.app / "migrations" / f"{source.name}.py"
            file.write_text(source.text())
        start_anew()

    def deploy(self, *, missing: tuple[Tenant, ...] = ()) -> trial.Trial:
        """Do what ``migrate_tenants`` does, and check each tenant that is not ``missing`` it."""
        self.write()
        planned = trial.run_on(real.Order("default", ()), self.template)
        self.counts["recorded" if planned.step else "not recorded"] += 1
        if planned.step:
            self.steps.append(planned.step)
        for member in self.tenants:
            if member not in missing:
                self.counts[self._check(member, planned)] += 1
        assert migrate(self.template, TEMPLATE) == ""
        return planned

    def _check(self, member: Tenant, planned: trial.Trial) -> str:
        """Deploy to a tenant, and return how that went."""
        before = member.file.with_suffix(".before")
        with member.plain() as file:
            shutil.copy(file, before)
        expected = shutil.copy(before, member.file.with_suffix(".expected"))
        failure = migrate(expected, member.name)

        ran, error = self._apply_steps(member)
        with member.plain() as file:
            is_behind = self._is_behind(file, planned)
            if planned.step and not error:
                assert not failure, f"only Django fails in {member.name}"
            if is_behind and migrate(file, member.name):
                assert failure or ran, f"only the deploy fails in {member.name}"
                return "fails in Django too"
            assert not failure or ran, f"only Django fails in {member.name}"
            if planned.is_behind != "1":
                assert not self._is_behind(file, planned), f"each deploy would wake {member.name}"
            if ran > bool(planned.step and not error):
                # Each older step has added its content types, which one migrate does not do.
                return "catches up"
            if ran or not is_behind:
                assert differences(contents(file, before), contents(expected, before)) == []
        if not planned.step:
            return "migrated by Django"
        return "rejected" if error else "completed by Django" if is_behind else "equal"

    def _apply_steps(self, member: Tenant) -> tuple[int, object]:
        """Return how many steps have run, and the error."""
        if not self.steps:
            return 0, None
        plan = sandbox.plan_of({"django.json": json.dumps([*map(asdict, self.steps)])})
        had = len(sandbox.record(member.file))
        error = sandbox.migrate(member.file, plan).error
        added = sandbox.record(member.file)[had:]
        return sum(entry.applied_by == "torpor" for entry in added), error

    def _is_behind(self, file: Path, planned: trial.Trial) -> bool:
        try:
            return query(file, f"SELECT {planned.is_behind}") != [(0,)]
        except sqlite3.OperationalError:  # It lacks a table.
            return True


def add_release(fleet: Fleet) -> None:
    """Add a release that Django can apply to the template, which some random ones are not."""
    project = fleet.project
    while True:
        sources, state = [*project.sources], project.state.clone()
        project.add_random_release()
        fleet.write()
        if not migrate(shutil.copy(fleet.template, fleet.template.with_name("tried")), TEMPLATE):
            return
        fleet.counts["invalid"] += 1
        project.sources, project.state = sources, state


def live(fleet: Fleet, member: Tenant) -> None:
    """Let a tenant get rows, and now and then a stale content type or another migration."""
    random = fleet.random
    if random.random() < 0.2:
        stale = random.choice(APPS), random.choice(MODEL_NAMES).lower()
        member.execute(
            f"INSERT OR IGNORE INTO django_content_type (app_label, model) VALUES {stale}"
        )
    with member.plain() as file:
        add_rows(file, random)
        if random.random() < 0.15:
            migrate(file, member.name, *random.choice(fleet.project.sources[-4:]).key)


def test_generated_releases(packages, tmp_path) -> None:
    counts = Counter()
    for seed in range(*map(int, os.environ["DJANGO_SEEDS"].split(":"))):
        print("seed", seed)
        fleet = Fleet(packages, tmp_path / str(seed), seed)
        for release in range(RELEASES):
            add_release(fleet)
            if release in (0, 2):
                fleet.sign_up()
            for member in fleet.tenants:
                live(fleet, member)
            fleet.deploy(missing=[m for m in fleet.tenants if fleet.random.random() < 0.15])
        counts += fleet.counts
        shutil.rmtree(fleet.template.parent)
    print(counts)
    assert counts["recorded"] > counts["not recorded"]
    assert counts["equal"] > counts["rejected"] + counts["completed by Django"]


@pytest.fixture
def fleet(packages, tmp_path) -> Fleet:
    """A fleet whose only tenant has a row of the model ``Ant``."""
    fleet = Fleet(packages, tmp_path)
    fleet.project.add("shop", f"CreateModel('Ant', [{ID}])")
    fleet.deploy()
    fleet.tenants[0].execute("INSERT INTO shop_ant DEFAULT VALUES")
    return fleet


CAREFUL = """
def name_or_none():
    try:
        return current_tenant()
    except Exception:
        return None
"""
OWN_FIELD = """
class Own(TextField):
    def get_default(self):
        return str({} == "t-0")
"""


@pytest.mark.parametrize(
    ("field", "code"),
    [
        ("Own(default='')", OWN_FIELD.format("current_tenant()")),
        ("Own(default='')", CAREFUL + OWN_FIELD.format("name_or_none()")),
        ("BooleanField(default=current_tenant() == 't-0')", ""),
        ("BooleanField(default=name_or_none() == 't-0')", CAREFUL),
    ],
    ids=["field", "careful field", "module", "careful module"],
)
def test_migration_that_asks_for_its_tenant_is_not_recorded(fleet, field, code) -> None:
    fleet.project.add("shop", f"AddField('Ant', 'own', {field})", code=code)
    assert "tenant" in fleet.deploy().obstacle


@pytest.mark.parametrize(("app", "name"), [("shop", "t-0"), ("auth", "t-0"), ("auth", TEMPLATE)])
def test_router_that_asks_for_its_tenant_prevents_a_recording(
    fleet, monkeypatch, app, name
) -> None:
    class Router:
        def allow_migrate(self, _db, app_label, **_hints):
            return app_label != app or current_tenant() != name

    monkeypatch.setattr(router, "routers", [*router.routers, Router()])
    fleet.project.add("shop", f"CreateModel('Bee', [{ID}])")
    assert "tenant" in fleet.deploy().obstacle


def test_own_receiver_runs_in_each_tenant_at_each_deploy(fleet) -> None:
    def add_group(apps, **_):
        groups = apps.get_model("auth", "Group").objects
        groups.create(name=f"after {groups.count()}")

    post_migrate.connect(add_group, apps.get_app_config("shop"))
    try:
        fleet.project.add("shop", f"CreateModel('Bee', [{ID}])")
        assert "add_group runs Python" in fleet.deploy().obstacle
        fleet.deploy()
    finally:
        post_migrate.disconnect(add_group, apps.get_app_config("shop"))
    assert sandbox.rows(fleet.tenants[0].file, "SELECT count(*) FROM auth_group") == [(3,)]


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE copy AS SELECT model FROM django_content_type",
        "UPDATE auth_permission SET codename = 'first' WHERE id = 1",
    ],
)
def test_sql_sees_and_changes_each_tenants_own_content_types_and_permissions(fleet, sql) -> None:
    fleet.project.add("shop", "RenameModel('Ant', 'Bee')", f"RunSQL({sql!r})")
    fleet.deploy()


def test_sql_sees_the_migrations_before_it(fleet) -> None:
    fleet.project.add("shop")
    fleet.project.add("shop", "RunSQL('CREATE TABLE copy AS SELECT name FROM django_migrations')")
    fleet.deploy()


@pytest.mark.parametrize(
    "operations",
    [
        ["RenameModel('Ant', 'Bee')"],
        [f"CreateModel('Cat', [{ID}])", "RenameModel('Cat', 'Bee')"],
    ],
    ids=["plain", "new model"],
)
def test_rename_treats_each_tenants_content_types_as_django_does(fleet, operations) -> None:
    for model in ("bee", "cat"):
        stale = f"INSERT INTO django_content_type (app_label, model) VALUES ('shop', '{model}')"
        fleet.sign_up().execute(stale)
    fleet.project.add("shop", *operations)
    assert fleet.deploy().step
    assert fleet.counts["equal"] >= 2


def test_tenant_without_a_stale_permission_is_not_behind(fleet) -> None:
    fleet.project.add("shop", "AlterModelOptions('Ant', {'permissions': [('sting', 'Can')]})")
    fleet.project.add("shop", "RunPython(count_groups)")
    fleet.deploy(missing=fleet.tenants)
    fleet.project.add("shop", "AlterModelOptions('Ant', {})")
    fleet.deploy()


def test_squash_without_its_files_is_not_given_to_a_tenant_that_lacks_them(fleet) -> None:
    fleet.project.add("wiki", f"CreateModel('Bee', [{ID}])", "RunPython(count_groups)")
    fleet.deploy(missing=fleet.tenants)
    fleet.project.squash(keeps_files=False)
    assert fleet.deploy().step


def test_removed_column_is_warned_of_although_the_database_computes_it(fleet) -> None:
    field = "GeneratedField(expression=F('id'), output_field=IntegerField(), db_persist=False)"
    fleet.project.add("shop", f"AddField('Ant', 'twin', {field})")
    assert fleet.deploy().warnings == []
    fleet.project.add("shop", "RemoveField('Ant', 'twin')")
    (warning,) = fleet.deploy().warnings
    assert warning.startswith("shop_ant.twin is removed")
