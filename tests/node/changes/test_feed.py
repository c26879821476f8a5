"""History's rows, reverts, dry runs, row limits and the change feed, on real nodes. Each database has three replicas among
four nodes, so some requests reach a node that has none."""

from __future__ import annotations

import base64
import itertools
import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.fork_server import run_command
from tests.gateway.gateway_world import NO_TLS
from tests.launcher import APP, Node, blocking, blocking_cluster
from tests.node.changes.logged import numbers
from tests.node.changes.mirror import Mirror
from tests.waits import inspected, until, until_asleep, until_leader
from torpor import (
    Change,
    Client,
    Conflict,
    CursorReset,
    Database,
    Forbidden,
    NoSuchDatabase,
    Refused,
    Unauthorized,
)
from torpor.cli.webhooks import SECRET, signature

pytestmark = [pytest.mark.real]

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, v)"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    with blocking_cluster(tmp_path_factory.mktemp("feed"), 4, hibernation_timeout="1h") as four:
        yield four


@pytest.fixture
def clients(nodes: list[Node]) -> Iterator[list[Client]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Client(APP, [node.gateway], node.key)) for node in nodes]


def created(client: Client, name: str) -> Database:
    database = client.database(name)
    database.execute(TABLE)
    return database


def hibernate(nodes: list[Node], name: str) -> int:
    """Return the database's epoch, which a wake would change."""
    blocking(node_rpc, nodes[0], "sleep", app=APP, name=name)
    return blocking(until_asleep, nodes, name, sealed=True)["epoch"]


class Follower:
    """Mirrors the table ``t`` of a database in which it is still empty."""

    def __init__(self, clients: list[Client], name: str) -> None:
        self.handles = [client.database(name) for client in clients]
        self.cursor, self.mirror = self.handles[0].changes().cursor, Mirror()

    def catch_up(self) -> None:
        """Read from each gateway in turn, until the mirror equals the database."""
        wanted = Mirror()
        rows = self.handles[0].query("SELECT * FROM t", consistency="strong", wake=False)
        wanted.load("t", ["id"], rows.columns, rows)
        for handle in itertools.cycle(self.handles):
            if self.mirror == wanted:
                break
            found = handle.changes(self.cursor, wait=30)
            assert found.batches, "a write is missing"
            for change in itertools.chain(*(batch.changes for batch in found.batches)):
                self.mirror.apply(change)
            self.cursor = found.cursor
        self.handles.append(self.handles.pop(0))


def test_mirror_follows_through_any_gateway_and_wakes_nothing(
    nodes: list[Node], clients: list[Client]
) -> None:
    database = created(clients[0], "followed")
    follower = Follower(clients, "followed")
    for number in range(4):
        with ThreadPoolExecutor(8) as writers:
            insert = "INSERT INTO t (v) VALUES (randomblob(?))"
            [*writers.map(lambda size, sql=insert: database.execute(sql, [size]), [1, 30_000] * 8)]
        with database.begin() as transaction:
            transaction.execute("UPDATE t SET v = 1.5 WHERE id % 3 = ?", [number])
            transaction.execute("DELETE FROM t WHERE id % 7 = ?", [number])
        epoch = hibernate(nodes, "followed") if number % 2 else None
        follower.catch_up()
        for handle in follower.handles:
            assert not handle.changes(follower.cursor).batches
        assert epoch in (None, blocking(inspected, nodes[0], "followed")["epoch"])


def test_waiting_request_gets_the_next_write_on_every_node(clients: list[Client]) -> None:
    database = created(clients[0], "awaited")
    cursor = database.changes().cursor
    with ThreadPoolExecutor(len(clients)) as waiters:
        handles = [client.database("awaited") for client in clients]
        waits = [waiters.submit(handle.changes, cursor, wait=200) for handle in handles]
        live = database.live("SELECT count(*) FROM t")
        assert next(live).scalar() == 0
        database.execute("INSERT INTO t VALUES (1, 'x')")
        assert next(live).scalar() == 1
        for wait in waits:
            ((change,),) = (batch.changes for batch in wait.result().batches)
            assert change == Change("insert", "t", {"id": 1}, {"id": 1, "v": "x"})


def test_restore_resets_a_cursor_and_a_change_of_the_schema_says_reload(
    clients: list[Client],
) -> None:
    database = created(clients[0], "restored")
    cursor, before = database.changes().cursor, database.position()
    database.execute("ALTER TABLE t ADD COLUMN w")
    found = database.changes(cursor, wait=30)
    assert [batch.changes for batch in found.batches] == [(Change("reload"),)]
    database.restore(at=before)
    database.execute("INSERT INTO t VALUES (1, 1)")
    for client in clients:
        with pytest.raises(CursorReset, match="restored"):
            client.database("restored").changes(found.cursor, wait=30)


def test_reader_sees_nothing_from_before_it_began_and_loses_the_feed_with_its_token(
    nodes: list[Node], clients: list[Client]
) -> None:
    database, other = created(clients[0], "private"), created(clients[0], "other")
    database.execute("INSERT INTO t VALUES (1, 'secret'); DELETE FROM t")
    token = database.create_token(scope="read").text
    with Client(APP, [nodes[0].gateway], token) as reader, ThreadPoolExecutor(1) as waiter:
        own = reader.database("private")
        cursor = own.changes().cursor or ""
        assert not own.changes(cursor).batches
        signed = bytearray(base64.urlsafe_b64decode(f"{cursor}=="))
        signed[-2:] = 0, 0  # the index and the number
        with pytest.raises(Refused, match="not a cursor"):
            own.changes(base64.urlsafe_b64encode(signed).decode().rstrip("="))
        with pytest.raises(CursorReset, match="another database"):
            own.changes(other.changes().cursor)
        position = database.history().entries[0].position
        for forbidden in (own.written_rows, own.revert, reader.database("other").changes):
            with pytest.raises(Forbidden):
                forbidden(position)

        waiting = waiter.submit(own.changes, cursor, wait=200)
        database.revoke_tokens()
        database.execute("INSERT INTO t VALUES (2, 'later')")
        with pytest.raises(Unauthorized):
            waiting.result()


def test_command_finds_one_of_several_equal_deletes_and_reverts_it_and_then_the_revert(
    nodes: list[Node], clients: list[Client]
) -> None:
    database, name = created(clients[0], "mistake"), f"{APP}/mistake"
    database.execute("INSERT INTO t VALUES (1, 1), (2, 2), (3, 2), (4, 2)")
    for value in (1, 2, 3):
        database.execute("DELETE FROM t WHERE v = ?", [value])
    database.execute("INSERT INTO t VALUES (9, 9)")
    hibernate(nodes, "mistake")

    def ids(**options: Any) -> list[int]:
        return [row[0] for row in database.query("SELECT id FROM t", **options)]

    (entry,) = blocking(answer, nodes[1], "history", name, "--grep", "delete", "--min-rows", "2")[
        "entries"
    ]
    assert entry["writes"][0]["tables"] == {"t": {"inserted": 0, "updated": 0, "deleted": 3}}
    assert ids(at=str(entry["time"])) == ids(at=entry["position"]) == []
    code, text = blocking(torpor, nodes[2], "revert", name, entry["position"], "--dry-run")
    assert (code, "3 rows can be put back" in text) == (0, True), text
    assert ids() == [9]

    assert blocking(answer, nodes[3], "revert", name, entry["position"], "--yes")["rows"] == 3
    assert ids() == [2, 3, 4, 9]
    with pytest.raises(Conflict, match="already reverted"):
        database.revert(entry["position"])
    database.revert(database.history().entries[0].position)
    assert ids() == [9]
    with pytest.raises(Refused, match="it has changed the schema"):
        database.revert(database.history(grep="create table").entries[0].position)


def test_revert_sees_in_history_that_an_id_was_given_to_another_row(clients: list[Client]) -> None:
    database = created(clients[0], "reused")
    database.execute("INSERT INTO t VALUES (1, 'admin')")
    database.execute("UPDATE t SET v = 'user'")
    position = database.history().entries[0].position
    database.execute("UPDATE t SET v = 'leaving'")
    database.execute("DELETE FROM t")
    database.execute("INSERT INTO t (v) VALUES ('user')")
    for client in clients:
        with pytest.raises(Conflict, match="inserted again by the later write"):
            client.database("reused").revert(position)
    last = database.history().entries[0].position
    assert [database.revert(last, idempotency_key="k").repeated for _ in "12"] == [False, True]


@pytest.mark.long
def test_large_delete_is_reverted_after_an_added_column_and_conflicts_can_be_left_out(
    nodes: list[Node], clients: list[Client]
) -> None:
    database, name = created(clients[0], "large"), f"{APP}/large"
    database.execute(f"{numbers(3000)} INSERT INTO t SELECT i, hex(randomblob(150)) FROM n")
    database.execute("DELETE FROM t")
    position = database.history().entries[0].position
    database.execute("ALTER TABLE t ADD COLUMN w DEFAULT 7")
    database.execute("INSERT INTO t (v) VALUES ('later')")
    hibernate(nodes, "large")

    code, text = blocking(torpor, nodes[1], "revert", name, position, "--yes")
    assert (code, "--skip-conflicts" in text) == (1, True), text
    with ThreadPoolExecutor(1) as command:
        arguments = ("revert", name, position, "--yes", "--skip-conflicts")
        running = command.submit(blocking, answer, nodes[2], *arguments)
        phases, written = set[str](), 0
        while not running.done():
            phases.add(clients[3].database("large").revert_progress())
            written += database.execute("INSERT INTO t VALUES (?, 0, 0)", [-written]).rows_affected
    assert any(phase.startswith("building the state") for phase in phases), phases
    done = running.result()
    assert (done["rows"], [row["key"] for row in done["skipped"]]) == (2999, [{"id": 1}])
    assert database.query("SELECT count(*), sum(w) FROM t").rows == ((3000 + written, 7 * 3000),)


def test_revert_never_overwrites_a_write_that_arrives_while_it_is_planned(
    clients: list[Client],
) -> None:
    """Whether the later write comes before the revert or after it, its value has to stay."""
    database = created(clients[0], "racing")
    database.execute("INSERT INTO t VALUES (1, 'first')")
    database.execute("UPDATE t SET v = zeroblob(6e5)")
    position = database.history().entries[0].position
    with ThreadPoolExecutor(1) as command:
        running = command.submit(clients[1].database("racing").revert, position)
        while "large write" not in database.revert_progress() and not running.done():
            pass
        database.execute("UPDATE t SET v = 'later'")
    assert isinstance(running.exception(), Conflict | None)
    assert database.query("SELECT v FROM t").scalar() == "later"


def test_dry_run_shows_the_rows_on_every_node_and_changes_nothing(
    nodes: list[Node], clients: list[Client]
) -> None:
    database, big = created(clients[0], "tried"), 2**60 + 1
    database.execute("INSERT INTO t VALUES (?, 'x')", [big])
    for client in clients:
        preview = client.database("tried").dry_run("DELETE FROM t WHERE id = ?", [big])
        assert preview.changes == (Change("delete", "t", {"id": big}, None, {"id": big, "v": "x"}),)
    script = ("-c", "INSERT INTO t VALUES (1, 1)", "-c", "UPDATE t SET v = 2")
    shown = blocking(answer, nodes[1], "sql", f"{APP}/tried", "--dry-run", *script)
    assert shown["tables"] == {"t": {"inserted": 1, "updated": 1, "deleted": 0}}
    body = {"database": "tried", "queries": ["DELETE FROM t"], "big_integers": "text"}
    response = httpx.post(
        f"{nodes[2].gateway}/v1/database/transaction",
        json=body | {"dry_run": True},
        headers={"authorization": f"Bearer {nodes[2].key}", "idempotency-key": "k"},
    )
    assert response.json()["preview"]["changes"][0]["key"] == {"id": str(big)}
    assert len(database.history().entries) == 2
    assert database.query("SELECT * FROM t").rows == ((big, "x"),)
    with pytest.raises(NoSuchDatabase):
        clients[0].database("never").dry_run(TABLE)


def send(node: Node, path: str, database_id: str, **body: Any) -> httpx.Response:
    headers = {"authorization": f"Bearer {node.key}", "x-torpor-database-id": database_id}
    url = f"{node.gateway}/v1/database/{path}"
    if path in ("info", "history", "export", "changes"):
        return httpx.get(url, params=body, headers=headers, verify=NO_TLS)
    if path == "import":
        return httpx.post(url, params=body, content=b"x", headers=headers, verify=NO_TLS)
    return httpx.post(url, json=body, headers=headers, verify=NO_TLS)


def test_request_with_the_id_of_a_dropped_database_has_no_effect_on_any_node(
    nodes: list[Node], clients: list[Client]
) -> None:
    database = created(clients[0], "again")
    old_id = database.info().id
    requests: dict[str, dict[str, Any]] = {
        "sql": {"sql": "CREATE TABLE u (a)"},
        "query": {"sql": "SELECT 1", "wake": "never"},
        "transaction": {"queries": ["CREATE TABLE u (a)"]},
        "session": {"queries": ["CREATE TABLE u (a)"], "missing_is_empty": True},
        "fork": {"name": "again-fork"},
        "bookmark": {"name": "mark"},
        "revert": {"position": "1.1"},
        "import": {"replace": True},
    }
    others = ("info", "history", "export", "changes", "create-token", "revoke-tokens")
    requests |= {path: {} for path in (*others, "create", "drop")}

    def check_all_fail() -> None:
        for node, (path, body) in itertools.product(nodes, requests.items()):
            problem = send(node, path, old_id, database="again", **body).json()
            assert problem["type"].endswith(":no-such-database"), (path, problem)
            assert "token" not in problem["detail"]

    for node in nodes:
        write = "INSERT INTO t (v) VALUES (1)"
        send(node, "sql", old_id, database="again", sql=write).raise_for_status()
    send(nodes[1], "fork", old_id, database="again", name="again-copy").raise_for_status()
    send(nodes[1], "drop", old_id, database="again").raise_for_status()
    for client in clients:
        until(lambda client=client: "again" not in client.list())
    check_all_fail()
    assert "again" not in clients[0].list()
    created(clients[0], "again")
    check_all_fail()
    epoch = hibernate(nodes, "again")
    check_all_fail()
    assert blocking(until_asleep, nodes, "again")["epoch"] == epoch
    assert len(database.history().entries) == 1

    token = database.create_token().text
    headers = {"authorization": f"Bearer {token}"}
    for database_id, status in ((old_id, 404), (database.info().id, 403)):
        headers["x-torpor-database-id"] = database_id
        body = {"database": "again", "name": "again"}
        url = f"{nodes[0].gateway}/v1/database/fork"
        assert httpx.post(url, json=body, headers=headers).status_code == status


def test_revert_has_a_preview_and_checks_its_rows_on_every_node(
    nodes: list[Node], clients: list[Client]
) -> None:
    database = created(clients[0], "reviewed")
    database.execute("INSERT INTO t VALUES (1, 'x')")
    body = {"database": "reviewed", "position": database.history().entries[0].position}
    database_id = database.info().id
    for node in nodes:
        preview = send(node, "revert", database_id, **body, dry_run=True).json()["preview"]
        assert preview["tables"] == {"t": {"inserted": 0, "updated": 0, "deleted": 1}}
        assert preview["changes"][0]["old"] == {"id": 1, "v": "x"}
        assert send(node, "revert", database_id, **body, rows=2).status_code == 409
    reverted = send(nodes[0], "revert", database_id, **body, rows=1).json()
    assert (reverted["rows"], "preview" in reverted) == (1, False)
    assert database.query("SELECT * FROM t").rows == ()


@pytest.mark.parametrize("kind", ["token", "key"])
def test_row_limit_holds_in_every_dialect_on_every_node(
    nodes: list[Node], clients: list[Client], kind: str
) -> None:
    database = created(clients[0], f"limited-{kind}")
    database.execute(f"{numbers(5)} INSERT INTO t SELECT i, 0 FROM n")
    whose = [f"{APP}/{database.name}"] if kind == "token" else ["--app", APP]
    secret = blocking(answer, nodes[0], kind, "create", *whose, "--row-limit", "2")[kind]
    two, other_two = (f"UPDATE t SET v = v + 1 WHERE id IN {ids}" for ids in ((1, 2), (3, 4)))
    for node in nodes:
        with Client(APP, [node.gateway], secret) as client:
            limited = client.database(database.name)
            limited.execute(two)
            for attempt in (limited.execute, limited.dry_run):
                with pytest.raises(Forbidden, match="would change 5 rows"):
                    attempt("DELETE FROM t")
            with pytest.raises(Forbidden, match="schema"):
                limited.drop_table("t")
            with pytest.raises(Forbidden, match="4 rows"), limited.begin() as transaction:
                transaction.run([two, other_two])
        steps = [two, "BEGIN", two, other_two, "COMMIT"]
        response = httpx.post(
            f"{node.gateway}/db/{database.name}/v2/pipeline",
            json={"requests": [{"type": "execute", "stmt": {"sql": sql}} for sql in steps]},
            headers={"authorization": f"Bearer {secret}"},
        )
        assert [it["type"] for it in response.json()["results"]] == ["ok"] * 4 + ["error"]
        upload = f"{node.gateway}/db/{database.name}/v1/upload"
        response = httpx.post(upload, content=b"x", headers={"authorization": f"Bearer {secret}"})
        assert "row limit" in response.text
    assert database.query("SELECT sum(v), count(*) FROM t").rows == ((4 * len(nodes), 5),)


def test_request_that_does_not_wait_has_every_acknowledged_write(clients: list[Client]) -> None:
    database = created(clients[0], "current")
    for client in 3 * clients:
        cursor = database.changes().cursor
        database.execute("INSERT INTO t (v) VALUES (1)")
        assert len(client.database("current").changes(cursor).batches) == 1


def test_many_reads_of_a_fork_at_once_do_not_wake_it(clients: list[Client]) -> None:
    created(clients[0], "source").fork("forked")
    fork = clients[0].database("forked")
    with ThreadPoolExecutor(40) as readers:
        assert all(readers.map(lambda _: fork.query("SELECT 1", wake=False).asleep, range(40)))


def test_requests_that_share_a_batch_are_reverted_one_by_one(clients: list[Client]) -> None:
    database = created(clients[0], "shared")
    with ThreadPoolExecutor(16) as writers:
        [*writers.map(lambda n: database.execute("INSERT INTO t VALUES (?, 0)", [n]), range(64))]
    entry = next(entry for entry in database.history().entries if len(entry.writes) > 1)
    with pytest.raises(Refused, match="several requests share"):
        database.revert(entry.position)
    request = entry.writes[1].request
    (change,) = database.written_rows(entry.position, request=request).changes
    database.revert(entry.position, request=request)
    assert {*range(64)} - {row[0] for row in database.query("SELECT id FROM t")} == {
        *(change.key or {}).values()
    }


def test_list_of_changed_databases_names_only_those_of_the_key(
    nodes: list[Node], clients: list[Client]
) -> None:
    for name in ("listed-own", "listed-other"):
        created(clients[0], name)
    key = blocking(answer, nodes[0], "key", "create", "--app", APP, "--database", "*-own")["key"]
    response = httpx.get(
        f"{nodes[0].gateway}/v1/admin/database/changed?match=listed-*",
        headers={"authorization": f"Bearer {key}"},
        timeout=60,
    )
    assert response.json()["databases"] == ["listed-own"]


def test_follower_stays_with_the_node_of_its_token_when_another_request_fails_over(
    nodes: list[Node], clients: list[Client]
) -> None:
    """Another node would not know the token, and so have the follower read all databases again."""
    paths: list[str] = []

    class Proxy(BaseHTTPRequestHandler):
        """Stands before the first node, and closes the connection of any POST."""

        def do_GET(self) -> None:
            paths.append(self.path.partition("?")[0])
            key = {"authorization": self.headers["authorization"]}
            reply = httpx.get(f"{nodes[0].gateway}{self.path}", headers=key, timeout=60)
            self.send_response(reply.status_code)
            self.end_headers()
            self.wfile.write(reply.content)

        def do_POST(self) -> None:
            pass

    created(clients[0], "stays")
    with HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        gateways = [f"http://127.0.0.1:{proxy.server_port}", nodes[1].gateway]
        with Client(APP, gateways, nodes[0].key) as client:
            follower = client.follow("stays")
            next(follower)
            client.database("stays").execute("INSERT INTO t VALUES (1, 1)", idempotency_key=True)
            paths.clear()
            next(follower)
        proxy.shutdown()
    assert set(paths) == {"/v1/admin/database/changed"}


def test_command_posts_signed_webhooks_for_many_databases_until_they_are_accepted(
    nodes: list[Node], clients: list[Client], tmp_path: Path
) -> None:
    received: list[tuple[str, str]] = []
    statuses = itertools.chain([500], itertools.repeat(200))
    rejected = set[tuple[str, str]]()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body, status = self.rfile.read(int(self.headers["content-length"])), next(statuses)
            about = self.headers["webhook-id"], int(self.headers["webhook-timestamp"])
            batch = json.loads(body)
            changes = [(batch["database"], change["op"]) for change in batch["changes"]]
            if rejected.intersection(changes):
                status = 413
            if status == 200 and self.headers["webhook-signature"] == signature(
                b"key", *about, body
            ):
                received.extend(changes)
            self.send_response(status)
            self.end_headers()

    def run() -> list[tuple[str, str]]:
        """Return the accepted changes by database, and for each database in their order."""
        received.clear()
        given = ["--data-dir", str(nodes[0].data), "changes", f"{APP}/hook-*"]
        given += ["--cursors", str(tmp_path / "cursors"), "--post", url]
        code, _, errors = run_command(given, os.environ | {SECRET: "whsec_a2V5"})
        assert code == (1 if rejected else 0), errors
        return sorted(received, key=lambda change: change[0])

    first, second = created(clients[0], "hook-1"), created(clients[0], "hook-2")
    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        url = f"http://127.0.0.1:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            assert run() == [("hook-1", "reload"), ("hook-2", "reload")]
            first.execute("INSERT INTO t VALUES (1, 1)")
            first.execute("DELETE FROM t")
            hibernate(nodes, "hook-1")
            second.drop()
            # A rejected batch holds back the later ones of its database, and no other database.
            rejected.add(("hook-1", "insert"))
            assert run() == [("hook-2", "drop")]
            rejected.clear()
            assert run() == [("hook-1", "insert"), ("hook-1", "delete")]
            assert run() == []
        finally:
            server.shutdown()


def test_mirror_goes_on_when_the_leaders_machine_dies(
    nodes: list[Node], clients: list[Client]
) -> None:
    """This test comes last, because it leaves a node down."""
    created(clients[0], "failover")
    leader = blocking(until_leader, nodes, "failover")
    others = [client for node, client in zip(nodes, clients, strict=True) if node is not leader]
    follower, database = Follower(others, "failover"), others[0].database("failover")
    database.execute("INSERT INTO t VALUES (1, 1)")
    blocking(die, leader)
    database.execute("INSERT INTO t VALUES (2, 2)", idempotency_key=True)
    follower.catch_up()
