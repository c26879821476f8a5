"""History as its users meet it on three real nodes: the log, bookmarks, reads of the past, forks and
restores, through HTTP, the clients and ``torpor`` (R92 to R94). Plain SQLite gives the expected rows."""

from __future__ import annotations

import shlex
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from attrs import define, field

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.gateway.gateway_world import NO_TLS, kind_of
from tests.launcher import ELSE, Node, blocking
from tests.waits import until, until_asleep, until_down, until_live
from torpor import (
    AsyncClient,
    Client,
    Conflict,
    Database,
    Forbidden,
    MayHaveCommitted,
    NoSuchDatabase,
    NotInHistory,
    Refused,
    SQLError,
    Unauthorized,
    Unavailable,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

STORY = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, picture BLOB)",
    "INSERT INTO t (name, picture) VALUES ('Ada', x'00ff'), ('Grace', zeroblob(9000)), ('Ève', 1.5)",
    "UPDATE t SET name = upper(name) WHERE id = 2",
    "DELETE FROM t WHERE id > 1",
    "ALTER TABLE t ADD COLUMN age DEFAULT 7",
)
DELETE = 3
ROWS = "SELECT * FROM t"
INSERT = "INSERT INTO t (name) VALUES ('later')"


@pytest.fixture
def clients(three: list[Node]) -> Iterator[list[Client]]:
    """Yield one client for each node."""
    made = [Client(node.app, [node.gateway], node.key) for node in three]
    yield made
    for client in made:
        client.disconnect()


def plain(*statements: str) -> list[tuple[Any, ...]]:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(";".join(statements))
        return database.execute(ROWS).fetchall()


def rows(database: Database, **options: Any) -> list[tuple[Any, ...]]:
    return [*database.query(ROWS, consistency="strong", **options).rows]


@define
class Written:
    """For each statement of :data:`STORY`, the position and a time just after it."""

    positions: list[str] = field(factory=list)
    times: list[datetime] = field(factory=list)


def write_story(clients: list[Client], name: str) -> Written:
    """Another node than the one that has acknowledged a write resolves "now"."""
    written = Written()
    for number, sql in enumerate(STORY):
        clients[number % 3].database(name).execute(sql, idempotency_key=True)
        written.positions.append(clients[(number + 1) % 3].database(name).position())
        written.times.append(datetime.now(UTC))
    return written


def sleep(three: list[Node], name: str) -> dict[str, Any]:
    """Put the database to sleep with a seal. On a busy machine a member may stop too late for a
    seal, and then the database is woken and put to sleep again."""
    for _ in range(2):
        blocking(node_rpc, three[0], "sleep", app=three[0].app, name=name)
        with suppress(AssertionError):
            return blocking(until_asleep, three, name, sealed=True)
        blocking(three[0].rows, name, "SELECT 1")
    blocking(node_rpc, three[0], "sleep", app=three[0].app, name=name)
    return blocking(until_asleep, three, name, sealed=True)


def send(node: Node, path: str, key: str = "", **options: Any) -> httpx.Response:
    headers = {"Authorization": f"Bearer {key or node.key}"} | options.pop("headers", {})
    method, url = "POST" if "json" in options else "GET", f"{node.gateway}/v1/{path}"
    return httpx.request(method, url, headers=headers, timeout=60, verify=NO_TLS, **options)


def audited(three: list[Node], operation: str, name: str) -> list[dict[str, Any]]:
    entries = blocking(node_rpc, three[0], "audit")["entries"]
    return [e for e in entries if (e["operation"], e["arguments"].get("name")) == (operation, name)]


# The log, and reads of the past.


def test_R92_every_write_is_listed_and_can_be_read_again_awake_or_asleep(
    three: list[Node], clients: list[Client], tmp_path: Path
) -> None:
    written = write_story(clients, "past")

    def check(database: Database) -> None:
        first = database.history(limit=2)
        entries = [*first.entries, *database.history(cursor=first.next_cursor).entries]
        assert [entry.statements for entry in entries] == [[sql] for sql in reversed(STORY)]
        assert not first.gaps
        (found,) = database.history(grep="delete from").entries
        assert found.keys == [three[0].key.split("_")[1]]
        assert (
            written.times[DELETE - 1].timestamp() < found.time < written.times[DELETE].timestamp()
        )
        for number, position in enumerate(written.positions):
            assert rows(database, at=position) == plain(*STORY[: number + 1])
        assert rows(database, at=found.position) == plain(*STORY[: DELETE + 1])
        assert rows(database, at=written.times[1]) == plain(*STORY[:2])
        assert rows(database, at="now") == rows(database, at=timedelta(0)) == plain(*STORY)

    check(clients[0].database("past"))
    asleep = sleep(three, "past")
    check(clients[1].database("past"))

    name, file, at = f"{three[0].app}/past", tmp_path / "old.sqlite", written.positions[2]
    node = three[2]
    assert blocking(torpor, node, "export", name, str(file), "--at", at)[0] == 0
    with closing(sqlite3.connect(file)) as exported:
        assert exported.execute(ROWS).fetchall() == plain(*STORY[:3])
    shell = ("sql", name, "--at", at, "-c", "SELECT name FROM t WHERE id = 2", "-c", STORY[DELETE])
    code, text = blocking(torpor, node, *shell)
    assert (code, "GRACE" in text, "the past is read-only" in text) == (1, True, True), text
    assert blocking(until_asleep, three, "past")["epoch"] == asleep["epoch"]
    assert not [path for node in three for path in node.data.glob(".past/files/*")]


@pytest.mark.long
def test_R92_a_bookmark_is_known_to_all_nodes_at_once(
    three: list[Node], clients: list[Client]
) -> None:
    one, two, third = (client.database("marked") for client in clients)
    one.execute(";".join(STORY[:2]))
    before = one.bookmark("before-deploy")
    two.execute(STORY[DELETE])
    assert third.bookmarks() == {"before-deploy": before}
    assert rows(two, at="before-deploy") == plain(*STORY[:2])
    blocking(
        answer, three[1], "bookmark", f"{three[0].app}/marked", "copy", "--at", "before-deploy"
    )
    assert two.bookmark("before-deploy") != before
    assert rows(one, at="before-deploy") == plain(*STORY[:2], STORY[DELETE])
    third.delete_bookmark("before-deploy")
    assert one.bookmarks() == {"copy": before}
    with pytest.raises(NotInHistory, match="this database has copy"):
        rows(one, at="before-deploy")
    for name in ("now", "10m", "3.1042", "", "a b", "n" * 41):
        with pytest.raises(Refused, match="begins with a letter"):
            one.bookmark(name)
    assert audited(three, "bookmark delete", "marked")[0]["outcome"] == "ok"


def test_H3_a_point_that_is_not_in_history_is_an_error_and_changes_nothing(
    three: list[Node], clients: list[Client]
) -> None:
    database = clients[0].database("strict")
    database.execute(";".join(STORY[:2]))
    now, tomorrow = database.position(), datetime.now(UTC) + timedelta(days=1)
    missing = (
        "30d",
        "2001-01-01T00:00:00Z",
        tomorrow.isoformat(),
        "1.999999",
        "7.1",
        "0.0",
        "none",
    )
    malformed = ("10", "-5m", "2026-01-31T12:00:00", "2026-13-01T00:00:00Z", "1.2.3", "")
    for kind, points in (("not-in-history", missing), ("bad-request", malformed)):
        for at in points:
            given = {"database": "strict", "at": at}
            replies = [
                send(three[1], f"database/{path}", **options)
                for path, options in (
                    ("export", {"params": given}),
                    ("query", {"json": given | {"sql": ROWS}}),
                    ("bookmark", {"json": given | {"name": "never"}}),
                    ("fork", {"json": given | {"name": "never"}}),
                    ("restore", {"json": given}),
                )
            ]
            assert {kind_of(reply) for reply in replies} == {kind}, (at, [r.text for r in replies])
    assert (database.position(), database.bookmarks()) == (now, {})
    assert "never" not in clients[0].list()
    with pytest.raises(NoSuchDatabase):
        clients[0].database("never").history()
    written = {"database": "strict", "sql": INSERT, "at": now}
    assert kind_of(send(three[0], "database/sql", json=written)) == "sql-refused"


@pytest.mark.long
def test_H3_position_in_a_gap_of_history_is_an_error_for_reads_forks_and_restores(
    three: list[Node], clients: list[Client]
) -> None:
    database = clients[0].database("holed")
    lost = write_story(clients, "holed").positions[1]
    sleep(three, "holed")
    places = [node.data / ".history" / database.info().id for node in three]
    until(lambda: all(any(place.glob("*checkpoint*")) for place in places))
    for place in places:
        for file in place.glob("*writes*"):
            file.unlink()
    for call in (
        lambda: rows(database, at=lost),
        lambda: database.fork("never", at=lost),
        lambda: database.restore(at=lost),
    ):
        with pytest.raises(NotInHistory):
            call()
    assert rows(database) == plain(*STORY)


def test_R92_access_to_history_requires_the_admin_scope(
    three: list[Node], clients: list[Client]
) -> None:
    node, owner = three[0], clients[0].database("private")
    owner.execute(";".join(STORY[:2]))
    at = owner.position()

    def key(scope: str, databases: str = "") -> str:
        given = {"scope": scope} | ({"databases": databases} if databases else {})
        made = send(node, "admin/key/create", json=given).json()["key"]
        until(lambda: send(node, "database/list", made).is_success)
        return made

    reads, writes, token = key("read"), key("write", "private*"), owner.create_token().text
    for text in (reads, writes, token, key("admin", "other*")):
        with Client(node.app, [node.gateway], text) as client:
            database = client.database("private")
            for call, arguments in (
                (database.history, {}),
                (database.position, {}),
                (database.bookmarks, {}),
                (database.bookmark, {"name": "mine"}),
                (database.delete_bookmark, {"name": "mine"}),
                (database.query, {"sql": ROWS, "at": at}),
                (database.restore, {"at": at}),
                (database.fork, {"name": "private-copy", "at": at}),
                *([(database.fork, {"name": "other"})] if text != reads else []),
                *([(database.fork, {"name": "private-copy"})] if text != writes else []),
            ):
                with pytest.raises(Forbidden):
                    call(**arguments)  # pyright: ignore[reportCallIssue]
        export = send(node, "database/export", text, params={"database": "private", "at": at})
        assert kind_of(export) == "forbidden"


# Forks.


def test_R93_a_fork_of_now_has_every_acknowledged_write(
    three: list[Node], clients: list[Client]
) -> None:
    for number, sql in enumerate(STORY):
        writer, forker, reader = (clients[(number + n) % 3] for n in range(3))
        writer.database("source").execute(sql, idempotency_key=True)
        forker.database("source").fork(f"source-{number}", timeout=20)
        if number in (1, 4):
            assert rows(reader.database(f"source-{number}")) == plain(*STORY[: number + 1])
        assert rows(reader.database(f"source-{number}"), at="now") == plain(*STORY[: number + 1])
    for name in ("source", "source-1"):
        with pytest.raises(Conflict, match="exists"):
            clients[0].database("source").fork(name)
    assert rows(clients[0].database("source-1")) == plain(*STORY[:2])


@pytest.mark.long
def test_R93_a_fork_is_independent_and_outlives_its_source(
    three: list[Node], clients: list[Client]
) -> None:
    written, node = write_story(clients, "parent"), three[0]
    parent, child = clients[0].database("parent"), clients[1].database("child")
    token = parent.create_token().text
    names = (f"{three[0].app}/parent", f"{three[0].app}/child")
    made = blocking(answer, node, "fork", *names, "--at", written.positions[2])
    assert (made["id"], made["expires_at"]) == (child.info().id, None)
    assert audited(three, "fork", "parent")[0]["arguments"]["fork"] == "child"
    assert child.history().entries == ()
    child.fork("grandchild")
    with (
        Client(node.app, [node.gateway], token) as tenant,
        pytest.raises((Forbidden, Unauthorized)),
    ):
        rows(tenant.database("child"))
    assert blocking(torpor, node, "drop", names[0], "--erase", "--yes")[0] == 0
    child.execute(INSERT)
    assert rows(child) == plain(*STORY[:3], INSERT)
    assert rows(clients[2].database("grandchild")) == plain(*STORY[:3])


def test_R93_a_fork_is_dropped_after_its_ttl(three: list[Node], clients: list[Client]) -> None:
    source = clients[0].database("template")
    source.execute(";".join(STORY[:2]))
    for ttl in (0, -1, "soon", "400d"):
        with pytest.raises(Refused, match="ttl"):
            source.fork("template-never", ttl=ttl)
    source.fork("template-long", ttl="1h")
    brief = source.fork("template-brief", ttl=1)
    until(lambda: all("template-brief" not in client.list() for client in clients))
    assert time.time() >= (brief.expires_at or float("inf"))
    assert clients[0].list(prefix="template") == ("template", "template-long")
    until(lambda: any(entry["key"] == "ttl" for entry in audited(three, "drop", "template-brief")))


@pytest.mark.long
def test_forks_that_never_woke_count_towards_the_quota(three: list[Node]) -> None:
    node = three[0]
    blocking(node_rpc, node, "app set", app=ELSE, size=2_500_000)

    def rejected(source: Database, because: str) -> bool:
        """Sizes are measured four times a second, and limits take a moment to spread."""
        try:
            source.fork("more")
        except Refused as error:
            return error.type == "quota-reached" and because in error.detail
        client.database("more").drop()
        return False

    with Client(ELSE, [node.gateway], node.keys[ELSE]) as client:
        source = client.database("large")
        source.execute("CREATE TABLE t AS SELECT randomblob(1000000)")
        source.fork("fits")
        until(lambda: rejected(source, "no room for a copy"))
        assert client.list() == ("fits", "large")
        blocking(node_rpc, node, "app set", app=ELSE, size=0, databases=2)
        until(lambda: rejected(source, "as many databases"))


@pytest.mark.long
def test_R91_a_seed_of_the_platform_api_is_a_fork(three: list[Node], clients: list[Client]) -> None:
    written = write_story(clients, "seed")
    seed, then = {"type": "database", "name": "seed"}, written.times[1].isoformat()
    for name, given, count in (("new", seed, len(STORY)), ("old", seed | {"timestamp": then}, 2)):
        body = {"name": f"seed-{name}", "seed": given}
        for status in (200, 409):
            reply = send(three[2], f"organizations/{three[0].app}/databases", json=body)
            assert reply.status_code == status, reply.text
        assert rows(clients[0].database(f"seed-{name}")) == plain(*STORY[:count])


# Restores.


def test_R94_a_restore_undoes_a_delete_and_prints_its_own_undo(
    three: list[Node], clients: list[Client]
) -> None:
    write_story(clients, "shop")
    node, name, shop = three[1], f"{three[0].app}/shop", clients[0].database("shop")
    identity, token = shop.info().id, shop.create_token().text
    (found,) = blocking(answer, node, "history", name, "--grep", "DELETE FROM")["entries"]
    code, text = blocking(torpor, node, "restore", name, "--before", found["position"])
    assert code == 0, text
    assert [rows(client.database("shop")) for client in clients] == [plain(*STORY[:DELETE])] * 3
    with Client(node.app, [node.gateway], token) as tenant:
        tenant.database("shop").execute(INSERT)
    assert (shop.info().id, rows(shop)) == (identity, plain(*STORY[:DELETE], INSERT))
    newest = [entry.statements[0] for entry in shop.history(limit=3).entries]
    assert (newest[0], newest[1][:14], newest[2]) == (INSERT, "-- restored to", STORY[-1])

    undo = shlex.split(text.partition("to undo this: torpor ")[2].splitlines()[0])
    assert audited(three, "restore", "shop")[0]["arguments"]["undo"] == undo[-1]
    sleep(three, "shop")
    redo = blocking(answer, node, *undo)["undo"]
    assert rows(shop) == plain(*STORY)
    shop.restore(at=redo)
    assert rows(shop) == plain(*STORY[:DELETE], INSERT)


def test_a_repeated_restore_changes_nothing(three: list[Node], clients: list[Client]) -> None:
    one, two, third = (client.database("again") for client in clients)
    one.execute(";".join(STORY[:2]))
    one.bookmark("good")
    one.execute(STORY[DELETE])
    first = one.restore(at="good", idempotency_key="k")
    two.execute(INSERT)
    two.delete_bookmark("good")
    second = third.restore(at="good", idempotency_key="k")
    assert (first.repeated, second.repeated) == (False, True)
    assert (second.position, second.undo) == (first.position, first.undo)
    with pytest.raises(Refused, match="another restore"):
        two.restore(at=first.undo, idempotency_key="k")
    for wrong in ({}, {"at": "now"}, {"at": first.undo, "before": first.undo}, {"before": "10m"}):
        with pytest.raises(Refused):
            one.restore(**wrong)  # pyright: ignore[reportArgumentType]
    assert rows(one) == plain(*STORY[:2], INSERT)


@pytest.mark.long
def test_R94_idempotency_keys_go_back_with_the_rows_and_open_transactions_end(
    three: list[Node], clients: list[Client]
) -> None:
    database = clients[0].database("keyed")
    database.execute(STORY[0])
    database.execute(STORY[1], idempotency_key="kept")
    at = database.position()
    database.execute(INSERT, idempotency_key="undone")
    transaction = clients[1].database("keyed").begin()
    transaction.execute(STORY[DELETE])

    async def restore() -> None:
        async with AsyncClient(three[0].app, [three[2].gateway], three[2].key) as client:
            await client.database("keyed").restore(at=at)

    trio.run(restore)
    with pytest.raises(Conflict):
        transaction.commit()
    assert rows(database) == plain(*STORY[:2])
    assert database.execute(STORY[1], idempotency_key="kept").repeated
    assert not database.execute(INSERT, idempotency_key="undone").repeated
    assert rows(database) == plain(*STORY[:2], INSERT)


@pytest.mark.long
def test_R94_no_kind_of_read_returns_rows_from_before_a_restore(
    three: list[Node], clients: list[Client]
) -> None:
    """Each node has read the sealed file of the old generation, and may still have it open."""
    every = [client.database("sealed") for client in clients]
    every[0].execute(";".join(STORY[:2]))
    at, contents = every[0].position(), [plain(*STORY[:2]), plain(*STORY[:2], INSERT)]
    every[0].execute(INSERT)
    for number, options in enumerate(({"wake": False}, {"consistency": "none"})):
        sleep(three, "sealed")
        assert [[*database.query(ROWS, wake=False).rows] for database in every] == [
            contents[1 - number]
        ] * 3
        at = every[number].restore(at=at).undo
        for database in (every[number], *every):
            assert [*database.query(ROWS, **options).rows] == contents[number]  # pyright: ignore[reportArgumentType]
            assert [*database.query(ROWS).rows] == contents[number]


# As an application would use it.

SHOP = (
    "CREATE TABLE customers (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE COLLATE NOCASE)",
    """CREATE TABLE orders (id INTEGER PRIMARY KEY, customer REFERENCES customers ON DELETE CASCADE,
        cents INT CHECK (cents > 0), euros AS (cents / 100.0) STORED)""",
    "CREATE TABLE log (what TEXT, n INT, PRIMARY KEY (what, n)) WITHOUT ROWID",
    "CREATE TRIGGER gone AFTER DELETE ON orders BEGIN INSERT INTO log VALUES ('gone', old.id); END",
    "INSERT INTO customers (name) VALUES ('Ada'), ('Grace'), ('Ève')",
    "INSERT INTO orders (customer, cents) SELECT id, id * 150 FROM customers",
    "CREATE INDEX large ON orders (cents * 2) WHERE cents > 200",
    "CREATE VIRTUAL TABLE notes USING fts5(text)",
    "INSERT INTO notes VALUES ('green tea'), ('brown rice')",
    "DELETE FROM customers WHERE name = 'ADA'",
    "CREATE VIEW totals AS SELECT customer, sum(euros) FROM orders GROUP BY 1",
    "ALTER TABLE customers RENAME TO people",
    "INSERT INTO people (name) VALUES ('grace') ON CONFLICT DO UPDATE SET name = 'Hopper'",
    "CREATE TABLE copied AS SELECT * FROM orders",
    "ALTER TABLE copied DROP COLUMN euros",
    "VACUUM",
    "DROP TRIGGER gone",
    "DROP TABLE orders",
)
AFTERWARDS = (
    "INSERT INTO customers (name) VALUES ('Linus')",
    "DELETE FROM customers WHERE id = 2",
    "INSERT INTO notes VALUES ('black tea')",
)
TABLES = (
    "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'notes_*'"
    " AND name NOT GLOB '*torpor*' ORDER BY 1"
)
OBJECTS = "SELECT type, name, tbl_name FROM sqlite_schema WHERE name NOT GLOB '*torpor*' ORDER BY 2"


def dump(query: Callable[[str], Any]) -> list[Any]:
    tables = [name for (name,) in query(TABLES)]
    found = ["SELECT text FROM notes('tea')"] if "notes" in tables else []
    reads = (OBJECTS, *(f"SELECT * FROM {name}" for name in tables), *found)
    return [[tuple(row) for row in query(sql)] for sql in reads]


def plain_dump(*statements: str) -> list[Any]:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("PRAGMA foreign_keys = ON")
        for sql in statements:
            database.executescript(sql)
        return dump(lambda sql: database.execute(sql).fetchall())


def dumped(database: Database, **options: Any) -> list[Any]:
    return dump(lambda sql: database.query(sql, **options).rows)


@pytest.mark.long
def test_R94_restore_brings_back_schema_triggers_and_foreign_keys_in_working_order(
    three: list[Node], clients: list[Client]
) -> None:
    database, positions = clients[0].database("schema"), list[str]()
    for number, sql in enumerate(SHOP):
        database.execute(sql)
        positions.append(database.position())
        if number == 7:
            sleep(three, "schema")  # so that later positions begin with a checkpoint
    for number, at in enumerate(positions):
        assert dumped(database, at=at) == plain_dump(*SHOP[: number + 1]), SHOP[number]
    database.configure(foreign_keys=False)
    for number in (16, 3, 9):
        database.restore(at=positions[number])
        assert dumped(database) == plain_dump(*SHOP[: number + 1])
    assert database.settings().foreign_keys
    for sql in AFTERWARDS:
        database.execute(sql)
    with pytest.raises(SQLError, match="FOREIGN KEY"):
        database.execute("INSERT INTO orders (customer, cents) VALUES (1, 1)")
    expected = plain_dump(*SHOP[:10], *AFTERWARDS)
    assert dumped(database) == dumped(database, at="now") == expected
    database.fork("schema-2")
    clients[1].database("schema-2").execute(SHOP[10])
    clients[2].database("schema-2").fork("schema-3")
    for name in ("schema", "schema-2"):
        clients[0].database(name).drop()
    third = clients[1].database("schema-3")
    began = third.position()
    third.execute(SHOP[11])
    third.restore(at=began)
    assert dumped(third) == plain_dump(*SHOP[:10], *AFTERWARDS, SHOP[10])


@pytest.mark.long
def test_R94_a_transaction_is_one_position_and_sessions_end_with_a_restore(
    three: list[Node], clients: list[Client]
) -> None:
    database, node = clients[0].database("sessions"), three[1]

    def hrana(baton: str | None, *statements: str) -> httpx.Response:
        requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
        url = f"{node.gateway}/db/sessions/v2/pipeline"
        headers = {"Authorization": f"Bearer {node.key}"}
        body = {"baton": baton, "requests": requests}
        return httpx.post(url, json=body, headers=headers, timeout=60, verify=NO_TLS)

    database.execute(STORY[0])
    with database.begin() as transaction:
        transaction.execute(STORY[1])
        transaction.execute(STORY[2])
    baton = hrana(None, "BEGIN", INSERT).json()["baton"]
    assert hrana(baton, STORY[DELETE], "COMMIT").json()["results"][1]["type"] == "ok"
    second, first, _ = database.history().entries
    assert (first.statements[:2], second.statements[:2]) == ([*STORY[1:3]], [INSERT, STORY[3]])

    reader = database.begin()
    reader.query(ROWS)
    baton = hrana(None, "BEGIN", INSERT).json()["baton"]
    database.restore(before=second.position)
    reply = hrana(baton, "COMMIT")
    assert not reply.is_success or reply.json()["results"][0]["type"] == "error", reply.text
    with pytest.raises(Conflict):
        reader.execute(INSERT)
    assert rows(database) == plain(*STORY[:3])
    assert hrana(None, INSERT).json()["results"][0]["type"] == "ok"
    database.restore(before=first.position)
    assert rows(database) == plain(STORY[0])


@pytest.mark.long
def test_H4_restores_under_load_keep_every_acknowledged_write_in_some_generation(
    clients: list[Client],
) -> None:
    database, over = clients[0].database("load"), threading.Event()
    database.execute("CREATE TABLE t (id TEXT)")
    empty = database.position()

    def write(number: int) -> dict[str, tuple[float, float]]:
        """Write rows until the test is over. Returns when the request for each row began and
        ended."""
        done: dict[str, tuple[float, float]] = {}
        own = clients[number % 3].database("load")
        while not over.is_set():
            row, began = f"{number}-{len(done)}", time.monotonic()
            own.execute("INSERT INTO t VALUES (?)", [row], idempotency_key=True)
            done[row] = began, time.monotonic()
        return done

    undo, spans = list[str](), list[tuple[float, float]]()
    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(write, number) for number in range(4)]
        try:
            for number in range(5):
                until(lambda: len(rows(database)) > 20)
                began = time.monotonic()
                undo.append(clients[number % 3].database("load").restore(at=empty).undo)
                spans.append((began, time.monotonic()))
        finally:
            over.set()
    written = {row: span for writer in writers for row, span in writer.result().items()}
    generations = [[row for (row,) in rows(database, at=at)] for at in (*undo, "now")]
    assert [row for (row,) in rows(database)] == generations[-1]
    assert {row for generation in generations for row in generation} == written.keys()
    for number, generation in enumerate(generations):
        assert len(generation) == len({*generation})
        assert all(written[row][1] > began for row in generation for began, _ in spans[:number])
        assert all(written[row][0] < ended for row in generation for _, ended in spans[number:])


@pytest.mark.long
def test_R94_history_forks_and_restores_need_only_a_majority(
    three: list[Node], clients: list[Client]
) -> None:
    written, down = write_story(clients, "awake"), three[2]
    asleep = write_story(clients, "asleep")
    sleep(three, "asleep")
    assert [*clients[2].database("asleep").query(ROWS, wake=False).rows] == plain(*STORY)
    blocking(die, down)
    for name, at in (("awake", written.positions[1]), ("asleep", asleep.positions[1])):
        database = clients[0].database(name)
        assert len(database.history().entries) == len(STORY)
        database.bookmark("mark", at=at)
        database.restore(at="mark")
        assert rows(clients[1].database(name)) == plain(*STORY[:2])
        database.execute(INSERT)
    for node in three[:2]:
        blocking(until_down, node, down)
    clients[1].database("awake").fork("awake-fork")
    blocking(down.start)
    with Client(three[0].app, [down.gateway], down.key) as returned:
        for name in ("asleep", "awake", "awake-fork"):
            database = returned.database(name)
            assert [*database.query(ROWS, wake=False).rows] == plain(*STORY[:2], INSERT)
        blocking(until_live, three)
        for name in ("asleep", "awake", "awake-fork"):
            until(lambda name=name: rows_on(down, name) == plain(*STORY[:2], INSERT))
        assert rows(returned.database("awake"), at=written.positions[-1]) == plain(*STORY)


@pytest.mark.long
def test_H3_timestamp_selects_the_contents_at_that_time_across_restores_and_forks(
    clients: list[Client],
) -> None:
    written, database = write_story(clients, "times"), clients[0].database("times")
    moments = [(written.times[-1], plain(*STORY))]
    for count in (2, 3):  # the first of these generations never runs
        database.restore(at=written.times[count - 1])
        moments.append((datetime.now(UTC), plain(*STORY[:count])))
    database.execute(INSERT)
    moments.append((datetime.now(UTC), plain(*STORY[:3], INSERT)))
    newest, second, first = database.history(limit=3).entries
    database.restore(before=first.position)
    for at, contents in moments:
        assert rows(clients[1].database("times"), at=at) == contents
    assert rows(database) == plain(*STORY)
    database.restore(before=newest.position)
    assert rows(database) == rows(database, at=second.position) == plain(*STORY[:3])
    database.fork("times-fork", at=moments[1][0])
    fork, forked = clients[2].database("times-fork"), datetime.now(UTC)
    fork.execute(STORY[DELETE])
    with pytest.raises(NotInHistory):
        fork.restore(at=moments[1][0])
    fork.restore(at=forked)
    assert rows(fork) == plain(*STORY[:2])


@pytest.mark.long
def test_H4_a_restore_without_a_majority_fails_and_can_be_repeated(
    three: list[Node], clients: list[Client]
) -> None:
    at, database = write_story(clients, "alone").positions[1], clients[0].database("alone")
    # A follower learns of the last commit a moment later, and a minority lists only what it knows.
    until(lambda: rows_on(three[0], "alone") == plain(*STORY))
    blocking(die, *three[1:])
    try:
        with pytest.raises(MayHaveCommitted):
            database.restore(at=at, idempotency_key="k", timeout=20)
        with pytest.raises((Unavailable, MayHaveCommitted)):
            database.fork("alone-never", timeout=8)
        assert len(database.history().entries) == len(STORY)
        assert rows(database, at=at) == plain(*STORY[:2])
    finally:
        for node in three[1:]:
            blocking(node.start)
    blocking(until_live, three)
    undo = database.restore(at=at, idempotency_key="k").undo
    assert (rows(database), rows(database, at=undo)) == (plain(*STORY[:2]), plain(*STORY))
    assert "alone-never" not in clients[0].list()


def rows_on(node: Node, name: str) -> list[tuple[Any, ...]]:
    with Client(node.app, [node.gateway], node.key) as client:
        return [*client.database(name).query(ROWS, consistency="none", wake=True).rows]
