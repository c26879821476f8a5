"""A revision may send statements and inspect the schema. Anything else rejects it by name."""

from __future__ import annotations

import re
import socket
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest
from alembic.script import ScriptDirectory
from alembic.util import CommandError

from runtime.node.migrations import changes
from tests.node.migrations.alembic_projects import ENV, Project
from tests.node.migrations.sandbox import ran, released, rows
from torpor.alembic_project import _source_hash
from torpor.migration_folders import migration_files
from torpor.recorder import without_times

pytestmark = pytest.mark.slow

PRELUDE = """
import apsw, contextlib, os, secrets, socket, sqlite3, subprocess, time
bind = op.get_bind()
raw = bind.connection.driver_connection
run = bind.exec_driver_sql
"""
HELPERS = """
import contextlib
@contextlib.contextmanager
def quietly():
    try: yield
    except Exception: pass
@contextlib.contextmanager
def finishing():
    try: yield
    finally: op.execute("UPDATE t SET b = 2")
def insert(): op.execute("INSERT INTO t (e) VALUES ('x')")
"""
CATCHES = r"may catch the error of a statement, at b.py:\d+"
REJECTED = [
    ("for row in bind.execute(t.select()): pass", "reads rows of t"),
    ("bind.execute(t.select()).one()", "reads rows of t"),
    ("run('SELECT count(*) FROM t')", "reads rows of t"),
    ("orm.Session(bind).query(T).all()", "reads rows of t"),
    ("bind.execute(t.insert().values(a=1).returning(t.c.id))", "reads rows of t"),
    ("run('DELETE FROM t RETURNING 1').all()", "reads rows of t"),
    ("run('CREATE TABLE pragma_x (a)'); run('SELECT * FROM pragma_x')", "reads rows of pragma_x"),
    ("run('SELECT last_insert_rowid()')", "reads last_insert_rowid"),
    ("run('SELECT total_changes()')", "reads total_changes"),
    ("run('SELECT random() > 0')", "reads random"),
    ("for row in run('PRAGMA foreign_key_check'): pass", "reads PRAGMA foreign_key_check"),
    ("run('SELECT * FROM pragma_foreign_key_check')", "reads rows of pragma_foreign_key_check"),
    ("run('PRAGMA page_count')", "reads PRAGMA page_count"),
    ("run('PRAGMA user_version')", "reads PRAGMA user_version"),
    ("if not bind.execute(t.delete()).rowcount: pass", "uses the number of rows"),
    ("if bind.execute(t.delete()).rowcount + 0: pass", "uses the number of rows"),
    ("for _ in range(bind.execute(t.delete()).rowcount): pass", "uses the number of rows"),
    ("run('UPDATE t SET a = ?', (run('DELETE FROM t').rowcount,))", "uses the number of rows"),
    ("run(f'UPDATE t SET a = {bind.execute(t.delete()).rowcount}')", "uses .* a number of rows"),
    ("run(f'UPDATE t SET a = {bind.execute(t.insert()).lastrowid}')", "uses the id"),
    ("if int(bind.execute(t.delete()).rowcount) > 0: pass", "uses the number of rows"),
    ("run('UPDATE t SET a = %d' % run('DELETE FROM t').rowcount)", "uses .* a number of rows"),
    ("sa.inspect(bind.engine).get_table_names()", "uses a database connection of its own"),
    ("if bind.execute(t.insert()).lastrowid == 1: pass", "uses the id"),
    ("s = orm.Session(bind); s.add(x := T()); s.flush(); s.add(T(a=x.id)); s.flush()", "uses the id"),
    ("raw.total_changes", "uses the connection's total_changes"),
    ("bind.connection.create_function('lower', 1, str.lower)", "uses the connection's create_f"),
    ("raw.create_collation('nocase', min)", "uses the connection's create_collation"),
    ("raw.serialize()", "uses the connection's serialize"),
    ("insert(); bind.rollback()", "uses the connection's rollback"),
    ("insert()\ntry: insert()\nexcept sa.exc.IntegrityError: pass", "goes on after a statement"),
    ("try: run('DROP TABLE u')\nexcept sa.exc.OperationalError: pass", "goes on after a statement"),
    ("try: insert()\nexcept sa.exc.IntegrityError: run('DELETE FROM t')", CATCHES),
    ("try: insert()\nexcept Exception as e:\n  if 't.e' in str(e): return\n  raise", CATCHES),
    ("try: raw.execute('UPDATE t SET a = json(b)')\nexcept sqlite3.Error: pass", CATCHES),
    ("with contextlib.suppress(sa.exc.IntegrityError): insert()", CATCHES),
    ("with quietly(): insert()", CATCHES),
    ("with quietly(), op.batch_alter_table('t') as b:\n  b.drop_column('h')", CATCHES),
    ("try:\n  with op.batch_alter_table('t') as b:\n    b.drop_column('h')\nexcept OSError:\n  pass", CATCHES),
    ("subprocess.run(['true'])", "starts a process"),
    ("os.system('true')", "starts a process"),
    ("op.bulk_insert(t, [{'a': secrets.token_hex()}])", "differs between two runs.*randomblob"),
    ("op.add_column('t', sa.Column('k', sa.Text, server_default=uuid.uuid4().hex))", "differs"),
]  # fmt: skip
ACCEPTED = [
    "try: insert()\nfinally: print('done')",
    "try: insert()\nexcept Exception:\n  print('failed')\n  raise",
    "try: sa.inspect(bind).get_columns('u')\nexcept sa.exc.NoSuchTableError: insert()",
    "with finishing(), bind.begin_nested(): insert()",
    "with orm.Session(bind) as s: s.add(T(e='x')); s.commit()",
    "with orm.sessionmaker(bind)() as s: s.add(T(e='x')); s.commit()",
    "Local = orm.sessionmaker()\nwith Local(bind=bind) as s: s.add(T(e='x')); s.commit()",
    "import warnings\nwith warnings.catch_warnings(): insert()",
    "insert(); print('%d rows' % run('UPDATE t SET a = 1').rowcount)",
    "if run('SELECT count(*) FROM pragma_table_info(\"t\")').scalar(): insert()",
    "run('INSERT INTO t (e, a, b) VALUES (?, ?, ?)', ('x', time.time(), time.time_ns()))",
    "run(\"INSERT INTO t (e, f) VALUES ('x', lower(hex(randomblob(16))))\")",
]


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


@pytest.mark.parametrize(("upgrade", "cause"), REJECTED)
def test_revision_that_may_differ_between_tenants_is_rejected(project, upgrade, cause) -> None:
    project.write("b", "a", PRELUDE + upgrade, HELPERS)
    with pytest.raises(CommandError, match=rf"the revision b \(b.py\) {cause}"):
        project.push()


@pytest.mark.parametrize("upgrade", ACCEPTED)
def test_revision_that_only_sends_statements_is_accepted(project, tmp_path, upgrade) -> None:
    project.write("b", "a", PRELUDE + upgrade, HELPERS)
    ran(file := tmp_path / "db.sqlite", project.push().plan)
    assert rows(file, "SELECT e FROM t") == [("x",)]


@pytest.mark.parametrize(
    "upgrade",
    [
        "with sa.create_engine(f'sqlite:///{DEV}').begin() as c: c.exec_driver_sql(SQL)",
        "sqlite3.connect(DEV, autocommit=True).execute(SQL)",
        "apsw.Connection(DEV).execute(SQL)",
        "run(f\"ATTACH '{DEV}' AS dev\"); run(SQL)",
        "import sys; sys.opened_before.execute(SQL)",
        "try: sqlite3.connect(DEV, autocommit=True).execute(SQL)\nexcept Exception: pass",
    ],
)
def test_other_database_is_rejected_and_unchanged(project, tmp_path, monkeypatch, upgrade) -> None:
    constants = f"DEV, SQL = {str(tmp_path / 'dev')!r}, 'UPDATE price SET n = n * 100'"
    project.write("b", "a", PRELUDE + upgrade, constants)
    with closing(sqlite3.connect(tmp_path / "dev", autocommit=True)) as dev:
        monkeypatch.setattr("sys.opened_before", dev, raising=False)
        dev.executescript("CREATE TABLE price (n); INSERT INTO price VALUES (5)")
        with pytest.raises(CommandError, match=r"b.py\) (uses a|attaches another) database"):
            project.push()
        assert dev.execute("SELECT n FROM price").fetchall() == [(5,)]


@pytest.mark.parametrize(
    "upgrade",
    [
        "import torpor; torpor.Client(app='a', peers=[URL], key='k').database('d').query('SELECT 1')",
        "import sys; sys.opened_before.sendall(b'x')",
    ],
)
def test_network_is_rejected_and_not_reached(project, monkeypatch, upgrade) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        project.write("b", "a", upgrade, f"URL = 'http://127.0.0.1:{server.getsockname()[1]}'")
        with socket.create_connection(server.getsockname()) as opened, server.accept()[0] as peer:
            monkeypatch.setattr("sys.opened_before", opened, raising=False)
            with pytest.raises(CommandError, match=r"b.py\) uses the network"):
                project.push()
            opened.shutdown(socket.SHUT_WR)
            assert peer.recv(1) == b""


def test_one_error_names_all_revisions_also_for_what_their_imports_do(project, tmp_path) -> None:
    (tmp_path / "keys.py").write_text("import secrets\nKEY = secrets.token_hex()")
    project.ini.write_text(f"{project.ini.read_text()}prepend_sys_path = .\npath_separator = os\n")
    project.write("b", "a", "op.bulk_insert(t, [{'a': KEY}])", "from keys import KEY")
    project.write("c", "b", "pass", "import sqlite3\nsqlite3.connect(':memory:').close()")
    project.write("d", "c", 'op.execute(f\'CREATE TABLE u ({",".join(set("abcdefgh"))})\')')
    with pytest.raises(ValueError, match="the revision") as error:
        migration_files(tmp_path)
    causes = re.findall(r"the revision (\w) \S+ (\w+)", str(error.value))
    assert causes == [("b", "differs"), ("c", "uses")]


def test_library_may_probe_the_machine_when_it_is_imported(project, tmp_path) -> None:
    project.write("b", "a", "op.execute('DELETE FROM t')", "import urllib3")
    assert "DELETE FROM t" in migration_files(tmp_path)["alembic.sql"]


def source_hash(project: Project, revision: str) -> str:
    return _source_hash(ScriptDirectory(project.versions.parent).get_revision(revision))


@pytest.mark.parametrize("how", ["project", "withdrawn", "file"])
@pytest.mark.parametrize(
    "upgrade", ["op.bulk_insert(t, [{'a': uuid.uuid4().hex}])", "op.get_bind().scalar(t.select())"]
)
def test_revision_that_0_9_has_accepted_keeps_its_statements(project, how, upgrade) -> None:
    old = "op.execute('INSERT INTO t (a) VALUES (1)')"
    first = project.push()
    project.write("b", "a", old)
    text = project.offline_sql() if how == "file" else project.sql()
    old_source = source_hash(project, "b")
    project.write("b", "a", upgrade)
    # That release has recorded the statement above for this code.
    stored = released({"alembic.sql": text.replace(old_source, source_hash(project, "b"))}, first)
    if how == "withdrawn":
        stored = changes.advanced(changes.withdrawn(stored, force=False))
    project.write("c", "b", "pass")
    assert project.push(stored).plan.migrations[1].statements == ("INSERT INTO t (a) VALUES (1)",)


@pytest.mark.parametrize("online", ["version_table='mine'", "**options"])
def test_option_that_env_sets_only_online_is_rejected(project, tmp_path, online) -> None:
    env = ENV.replace("url, **options", "url").replace("**options", online)
    (tmp_path / "migrations/env.py").write_text(env)
    with pytest.raises(CommandError, match=r"env.py differ in their (version_table|\*\*) argument"):
        project.push()


def test_revision_may_create_and_fill_a_vector_index(project, tmp_path) -> None:
    project.write("b", "a", """
op.execute("CREATE TABLE d (e F32_BLOB(3))")
op.execute("CREATE INDEX i ON d (libsql_vector_idx(e, 'metric=l2'))")
op.execute("INSERT INTO d VALUES (vector32('[1, 2, 3]'))")
op.execute("CREATE TABLE nearest AS SELECT vector_extract(e) FROM d")""")  # fmt: skip
    ran(file := tmp_path / "db.sqlite", project.push().plan)
    assert rows(file, "SELECT * FROM nearest") == [("[1,2,3]",)]


def test_only_times_are_masked() -> None:
    times = f"'2027-01-10T12:00:01.5+01:00' '2027-01-10' {time.time()} {time.time_ns() // 10**6}"
    assert without_times(times) == "'<time>' '<time>' <time> <time>"
    others = f"1234567890 'a{int(time.time())}' '0c8f2027-0110-4d5e-8123-123456789012'"
    assert without_times(others) == others
