"""What readers see of pending migrations, and which squashes are accepted, on one real node."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import httpx
import pytest
from attrs import frozen

from tests.cli.command import answer, torpor
from tests.launcher import APP, Node, blocking, blocking_cluster
from tests.waits import until
from torpor import Admin, Client, Database, TorporError, dbapi

pytestmark = [pytest.mark.real]

CODES = "CREATE TABLE codes (id INTEGER PRIMARY KEY, code); INSERT INTO codes VALUES (1, 'a');"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with blocking_cluster(tmp_path_factory.mktemp("one"), 1, hibernation_timeout="1h") as nodes:
        yield nodes[0]


@frozen
class Tenants:
    """The databases of one migration set, whose folder is in the format of goose."""

    node: Node
    client: Client
    admin: Admin
    folder: Path

    @property
    def match(self) -> str:
        return f"{self.folder.name}-*"

    def write(self, *scripts: str) -> None:
        for file in self.folder.glob("*.sql"):
            file.unlink()
        for number, sql in enumerate(scripts, 1):
            (self.folder / f"{number}_step.sql").write_text(f"-- +goose Up\n{sql}")

    def command(self, command: str, *options: str) -> tuple[str, ...]:
        return "migrate", command, str(self.folder), "--match", f"{APP}/{self.match}", *options

    def push(self, *scripts: str, options: tuple[str, ...] = ()) -> None:
        self.write(*scripts)
        blocking(answer, self.node, *self.command("push", *options))
        until(lambda: self.admin.list_migrations(self.match)[0].state == "done")

    def sleeper(self, migration: str, rows: str = "DELETE FROM codes WHERE id > 1") -> Database:
        """Return a hibernating database that has these rows, and lacks the migration. The first
        waves of a rollout wake databases, so it is forked afterwards."""
        self.push(CODES)
        first = self.client.database(f"{self.folder.name}-first")
        first.create()
        first.execute(rows)
        before = first.position()
        self.push(CODES, migration)
        first.fork(f"{self.folder.name}-sleeper", at=before)
        return self.client.database(f"{self.folder.name}-sleeper")


@pytest.fixture
def tenants(node: Node, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenants]:
    with Client(APP, [node.gateway], node.key) as client, Admin([node.gateway], node.key) as admin:
        yield Tenants(node, client, admin, tmp_path_factory.mktemp("set"))


@pytest.mark.parametrize(
    ("value", "cause"), [("hex(randomblob(8))", "calls randomblob()"), ("date()", "the clock")]
)
@pytest.mark.long
def test_query_across_databases_names_one_whose_pending_migration_varies(
    tenants: Tenants, value: str, cause: str
) -> None:
    sleeper = tenants.sleeper(f"UPDATE codes SET code = {value}")
    sql = "SELECT code FROM codes"
    first, second = tenants.client.query_all(sql, match=tenants.match)
    assert not first.error
    assert cause in second.error
    assert "an eager push" in second.error
    assert blocking(torpor, tenants.node, "sql", "--match", f"{APP}/{tenants.match}", sql)[0] == 1
    stored = sleeper.query(sql).scalar()
    _, second = tenants.client.query_all(sql, match=tenants.match)
    assert second.rows.scalar() == stored


def test_query_across_databases_has_no_budget_and_may_vary_itself(tenants: Tenants) -> None:
    tenants.sleeper("CREATE TABLE large AS SELECT zeroblob(5000000) AS bytes")
    sql = "SELECT length(bytes), typeof(random()), length(randomblob(3)), date() > '2' FROM large"
    _, sleeper = tenants.client.query_all(sql, match=tenants.match)
    assert sleeper.rows.rows == ((5_000_000, "integer", 3, 1),)
    _, sleeper = tenants.client.query_all("SELECT * FROM goose_db_version", match=tenants.match)
    assert "known only after the migration: run this query" in sleeper.error
    assert not tenants.node.rqliteds(f"{APP}_{sleeper.database}")


@pytest.mark.long
def test_impatient_client_gets_rows_although_one_instruction_of_the_migration_is_slow(
    tenants: Tenants,
) -> None:
    slow = "UPDATE codes SET code = 'checked' WHERE code NOT REGEXP '(a+)+b'"
    sleeper = tenants.sleeper(slow, rows=f"UPDATE codes SET code = '{'a' * 25}'")

    def read() -> str | None:
        with suppress(TorporError):
            return sleeper.query("SELECT code FROM codes", timeout=0.2).scalar()
        return None

    assert until(read) == "checked"
    assert tenants.node.rqliteds(f"{APP}_{sleeper.name}")


def test_squash_with_another_row_is_rejected(tenants: Tenants) -> None:
    column = "ALTER TABLE codes ADD COLUMN uses;"
    tenants.push(CODES, column)
    tenants.write(f"{CODES} {column} INSERT INTO codes VALUES (2, 'b', 0)")
    for command in ("check", "push"):
        arguments = tenants.command(command, "--baseline", "1_step")
        code, output = blocking(torpor, tenants.node, *arguments)
        assert code == 1
        assert "has 2 instead of 1 rows in codes" in " ".join(output.split())
    tenants.push(CODES + column, options=("--baseline", "1_step"))


CONVERT = "UPDATE codes SET code = code || '!'"
CODE = "SELECT code FROM codes"


def test_P83_pause_forget_and_squash_take_no_shown_schema_back(tenants: Tenants) -> None:
    sleeper = tenants.sleeper(CONVERT)
    which = "--match", f"{APP}/{tenants.match}"
    blocking(answer, tenants.node, "migrate", "pause", *which)
    code, output = blocking(torpor, tenants.node, "migrate", "forget", *which)
    assert (code, "push --eager" in " ".join(output.split())) == (1, True)
    tenants.write(CODES + CONVERT)
    squash = tenants.command("push", "--baseline", "1_step", "--force")
    code, output = blocking(torpor, tenants.node, *squash)
    assert (code, "would lose it" in " ".join(output.split())) == (1, True)
    assert sleeper.query(CODE, wake="never").scalar() == "a!"
    tenants.push(CODES, CONVERT, options=("--eager",))
    blocking(answer, tenants.node, "migrate", "forget", *which)
    assert sleeper.query(CODE).scalar() == "a!"


@pytest.mark.parametrize("copy", ["fork", "export", "dump"])
def test_P83_copy_of_the_present_has_what_a_read_shows(
    tenants: Tenants, copy: str, tmp_path: Path
) -> None:
    sleeper = tenants.sleeper(CONVERT)
    assert sleeper.query(CODE, wake="never").scalar() == "a!"
    if copy == "fork":
        sleeper.fork(name := f"outside-{sleeper.name}")
        assert tenants.client.database(name).query(CODE).scalar() == "a!"
        return
    headers = {"Authorization": f"Bearer {tenants.node.key}"}
    path = (
        f"db/{sleeper.name}/dump"
        if copy == "dump"
        else f"v1/database/export?database={sleeper.name}"
    )
    response = httpx.get(f"{tenants.node.gateway}/{path}", headers=headers, timeout=60)
    file = tmp_path / "copy"
    file.write_bytes(response.content if copy == "export" else b"")
    with closing(sqlite3.connect(file)) as plain:
        plain.executescript(response.text if copy == "dump" else "")
        assert plain.execute(CODE).fetchall() == [("a!",)]


def test_P83_live_query_and_page_cache_follow_an_undo_without_a_wake(tenants: Tenants) -> None:
    sleeper = tenants.sleeper(CONVERT)
    node = tenants.node
    results = sleeper.live(CODE)
    options = {"app": APP, "database": sleeper.name, "key": node.key, "peers": [node.gateway]}
    with closing(dbapi.connect(**options)) as cached, closing(results):
        assert next(results).scalar() == "a!"
        assert [cached.execute(CODE).fetchall() for _ in range(5)] == 5 * [[("a!",)]]
        blocking(answer, node, "migrate", "undo", "--match", f"{APP}/{tenants.match}")
        assert cached.execute(CODE).fetchall() == [("a",)]
        assert next(results).scalar() == "a"
    assert not node.rqliteds(f"{APP}_{sleeper.name}")


def test_new_database_gets_the_migrations_of_a_first_push_in_two_commits(tenants: Tenants) -> None:
    tenants.push(*(f"CREATE TABLE t{number} (a)" for number in range(30)))
    tenant = tenants.client.database(f"{tenants.folder.name}-new")
    tenant.execute("INSERT INTO t29 VALUES (1)")
    headers = {"Authorization": f"Bearer {tenants.node.key}"}
    url = f"{tenants.node.gateway}/v1/database/history?database={tenant.name}&grep=migration"
    assert len(httpx.get(url, headers=headers, timeout=60).json()["entries"]) == 2
