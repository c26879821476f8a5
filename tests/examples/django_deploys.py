"""Deploys of the example project. ``test_migrate_tenants.py`` runs this inside a copy of it.

The tests share one project, whose migrations each of them continues."""

import os
import subprocess
import sys
import time
from pathlib import Path

import django
import pytest
from django.db import connection

from torpor import Admin, Client
from torpor.django import create_tenant, list_tenants

MIGRATION = """import os, secrets, uuid
from django.db import migrations, models
from torpor.django import current_tenant
{}
class Migration(migrations.Migration):
    dependencies = [("notes", "{}")]
    operations = [{}]
"""
FOLDER = Path("notes/migrations")
WAVES = 11
NAMES = [f"t-{number:02}" for number in range(WAVES + 2)]
FEW = NAMES[-3:]


@pytest.fixture(scope="module", autouse=True)
def tenants():
    django.setup()
    deploy()
    for name in NAMES:
        create_tenant(name)


@pytest.fixture(scope="module")
def admin(tenants):
    with Admin(connection.address.peers, connection.address.key) as connected:
        yield connected


@pytest.fixture(scope="module")
def client(tenants):
    address = connection.address
    with Client(address.app, address.peers, address.key, ignore_blocks=True) as connected:
        yield connected


@pytest.fixture
def few(client):
    """Only three tenants are left."""
    for name in set(list_tenants()) - set(FEW):
        client.database(name).drop()


def deploy(*target, code=0, **variables):
    command = [sys.executable, "manage.py", "migrate_tenants", *target]
    environment = os.environ | variables
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def newest():
    return max(FOLDER.glob("0*.py"))


def add(operations, code=""):
    parent = newest().stem
    file = FOLDER / f"{int(parent[:4]) + 1:04}_step.py"
    file.write_text(MIGRATION.format(code, parent, operations))
    return parent


def field(name, definition="IntegerField(null=True)"):
    return f'migrations.AddField("note", "{name}", models.{definition})'


def values(client, sql):
    """Return each tenant's first value. This wakes none."""
    results = client.query_all(sql, match="t-*")
    return {result.database: result.error or result.rows.scalar() for result in results}


def having(client, column):
    sql = f"SELECT count(*) FROM pragma_table_info('notes_note') WHERE name = '{column}'"
    return [name for name, count in values(client, sql).items() if count == 1]


def sleep(admin, client, names):
    for name in names:
        admin.sleep(name)
    deadline = time.monotonic() + 30
    while awake(client, names):
        assert time.monotonic() < deadline
        time.sleep(0.1)


def awake(client, names):
    return [name for name in names if not client.database(name).info().hibernating]


def test_schema_operations_wake_only_the_first_waves_and_warn_of_a_required_field(admin, client):
    sleep(admin, client, NAMES)
    tag = 'migrations.CreateModel("Tag", [("id", models.AutoField(primary_key=True))])'
    add(
        f"{tag}, {field('plan', 'IntegerField(default=3)')}, {field('a', 'TextField(db_default=1)')}"
    )
    output = deploy()
    assert "Migrated" not in output
    assert output.count("Warning") == 1
    assert "notes_note.plan is NOT NULL without db_default" in output
    assert having(client, "plan") == NAMES
    permissions = "SELECT count(*) FROM auth_permission WHERE codename GLOB '*_tag'"
    assert values(client, permissions) == dict.fromkeys(NAMES, 4)
    assert "Pushing" not in deploy()
    assert len(awake(client, NAMES)) <= WAVES
    (status,) = admin.list_migrations()
    assert (status.current, status.failed) == (WAVES, 0)


def test_rollback_reaches_sleepers_and_new_tenants_and_the_deploy_can_be_repeated(few, client):
    assert "notes_note.plan is removed" in deploy("notes", "0001")
    create_tenant("t-new")
    assert having(client, "plan") == []
    assert "Migrated" not in deploy()
    assert having(client, "plan") == [*FEW, "t-new"]


def test_tenant_that_fails_gets_its_own_error_and_stops_no_other(few, admin, client):
    client.database(FEW[0]).execute("INSERT INTO notes_note (text, plan) VALUES ('a', 1), ('b', 1)")
    sleep(admin, client, FEW)
    add(f'{field("b")}, migrations.AlterUniqueTogether("note", [("plan",)])')
    output = deploy(code=1)
    assert f"{FEW[0]}: IntegrityError: UNIQUE constraint failed" in output
    assert "1 of 3 tenants have failed" in output
    assert having(client, "b") == FEW[1:]
    client.database(FEW[0]).execute("DELETE FROM notes_note")
    deploy()
    assert having(client, "b") == FEW
    (status,) = admin.list_migrations()
    assert (status.current, status.failed) == (3, 0)


def test_python_runs_in_each_tenant_whatever_happens_in_another(few, admin, client):
    client.database(FEW[0]).execute("INSERT INTO notes_note (text, plan) VALUES ('Welcome', 1)")
    admin.set_database(FEW[2], block_reads=True)
    code = f"""
def welcome(apps, editor):
    if current_tenant() == "{FEW[1]}" and "CRASH" in os.environ:
        os._exit(7)
    apps.get_model("notes", "Note").objects.create(text="Welcome")"""
    add("migrations.RunPython(welcome)", code)
    output = deploy(code=1, CRASH="1")
    assert "_step runs Python" in output
    assert f"{FEW[0]}: IntegrityError: UNIQUE constraint failed" in output
    assert f"{FEW[1]}: its process has ended with the exit code 7" in output
    assert "2 of 3 tenants have failed" in output
    client.database(FEW[0]).execute("DELETE FROM notes_note")
    add(field("c"))
    deploy("--jobs", "1")
    admin.set_database(FEW[2], block_reads=False)
    assert values(client, "SELECT count(*) FROM notes_note") == dict.fromkeys(FEW, 1)
    assert having(client, "c") == FEW


def test_tenant_that_signs_up_again_during_the_deploy_is_migrated_again(few, client):
    again = f"from torpor.django import *; drop_tenant('{FEW[0]}'); create_tenant('{FEW[0]}')"
    code = f"""import subprocess, sys
def sign_up(apps, editor):
    if current_tenant() == "{FEW[2]}":
        subprocess.run([sys.executable, "manage.py", "shell", "-c", {again!r}], check=True)"""
    add(f"migrations.RunPython(sign_up), {field('again')}", code)
    deploy("--jobs", "1")
    assert having(client, "again") == FEW


@pytest.mark.parametrize(
    ("column", "default"), [("called", "secrets.token_hex"), ("imported", "secrets.token_hex()")]
)
def test_random_value_is_each_tenants_own_and_the_template_needs_a_setting(
    few, client, column, default
):
    add(field(column, f"TextField(default={default})"))
    assert f"TORPOR_SHARED_COLUMNS: ['notes_note.{column}']" in deploy(code=1)
    assert column not in client.database("main").schema()["notes_note"].columns
    with Path("settings.py").open("a") as settings:
        settings.write(f"TORPOR_SHARED_COLUMNS = ['notes_note.{column}']\n")
    deploy()
    assert len(set(values(client, f"SELECT {column} FROM notes_note").values())) == len(FEW)


def test_migration_may_use_the_functions_and_modules_of_the_nodes(few, client):
    add('migrations.RunSQL("CREATE VIRTUAL TABLE near USING vec0(e float[3], chunk_size=8)")')
    assert "no such module: vec0" in deploy()
    assert values(client, "SELECT count(*) FROM near") == dict.fromkeys(FEW, 0)
    check = 'models.CheckConstraint(name="word", condition=models.Q(text__regex="^[A-Z]"))'
    add(f'{field("checked")}, migrations.AddConstraint("note", {check})')
    assert "Migrated" not in deploy()
    assert having(client, "checked") == FEW


def test_key_that_cannot_push_migrates_each_tenant_but_leaves_no_stale_set(few, admin, client):
    writer = admin.create_key(scope="write").key
    add(field("d"))
    assert "only a key of scope admin can push" in deploy(TORPOR_KEY=writer)
    assert having(client, "d") == FEW
    parent = add(field("e"))
    deploy()
    assert "cannot be rolled back" in deploy("notes", parent, code=1, TORPOR_KEY=writer)
    deploy()
    assert having(client, "e") == FEW


def test_set_that_is_full_makes_room_by_itself(few, admin, client):
    for count in range(1, 3):
        sleep(admin, client, FEW)
        add(
            """migrations.RunSQL("UPDATE notes_note SET a = a + length('" + 600_000 * "x" + "')")"""
        )
        assert "Migrated" not in deploy()
        expected = str(1 + 600_000 * count)
        assert values(client, "SELECT a FROM notes_note") == dict.fromkeys(FEW, expected)


def test_failed_sign_up_leaves_its_name_free():
    with pytest.raises(ZeroDivisionError):
        create_tenant("t-again", setup=lambda: 1 / 0)
    assert "t-again" not in list_tenants()
    create_tenant("t-again")
