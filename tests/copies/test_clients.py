"""The real clients of local copies. Each request passes the shipped HAProxy file, which sends it
over TLS to the next of three nodes. Plain SQLite checks the clients' files."""

from __future__ import annotations

import random
import re
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import httpx
import pytest

from tests import balancer
from tests.cluster.actions import die
from tests.copies.clients import KINDS, LIBSQL, TURSO, ClientError, Copy
from tests.copies.tenant import FEW_PAGES, NAME, ROWS, TABLE, TOTALS, Tenant, fill, tenant_at
from tests.gateway.tls_world import Authority
from tests.launcher import blocking
from tests.ports import free_port
from tests.shared_cluster import Shared
from tests.waits import until, until_leader
from torpor import Admin

pytestmark = [pytest.mark.real, pytest.mark.tools]

AUTHORITY = Authority()


@pytest.fixture(scope="module")
def with_tls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    certificate, key = AUTHORITY.pair(host=balancer.HOST).write(tmp_path_factory.mktemp("tls"))
    gateway = {"tls_certificate": str(certificate), "tls_key": str(key)}
    each = [{"gateway": {"listen": f"127.0.0.1:{free_port()}"}} for _ in range(3)]
    with closing(Shared(tmp_path_factory, gateway=gateway, each=each)) as cluster:
        yield cluster


@pytest.fixture
def tenant(with_tls: Shared, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Tenant]:
    for nodes in with_tls.lend(request):
        with (
            balancer.haproxy(tmp_path, nodes, AUTHORITY) as url,
            tenant_at(url, nodes, tmp_path) as tenant,
        ):
            yield tenant


def writers(tenant: Tenant, **options: str) -> list[Copy]:
    """Open a copy of each client that can send its writes to the server."""
    return [
        tenant.copy("libsql", **options),
        tenant.copy("turso", remoteWritesExperimental=True, **options),
    ]


# All clients.


def test_copies_create_a_database_and_read_their_own_writes(tenant: Tenant) -> None:
    copies = writers(tenant)
    for copy in copies:
        copy.sync()
        copy.write("CREATE TABLE IF NOT EXISTS t (id TEXT PRIMARY KEY, v)")
        copy.write(f"INSERT INTO t VALUES ('{copy.kind}', 3)")
        assert copy.rows(f"SELECT v FROM t WHERE id = '{copy.kind}'") == [[3]]
    assert tenant.rows(ROWS) == [["libsql", 3], ["turso", 3]]
    tenant.follow(copies)


@pytest.mark.long
def test_copies_follow_hibernation_and_a_failover_with_few_pages(tenant: Tenant) -> None:
    tenant.database.execute(TABLE + fill(500))
    copies = tenant.copies()
    tenant.follow(copies, at_most=500)
    tenant.database.execute("UPDATE t SET v = 2 WHERE id = 'k7'")
    tenant.hibernate()
    tenant.follow(copies, at_most=FEW_PAGES)
    tenant.follow(tenant.copies())
    assert not tenant.is_running()

    tenant.database.execute("UPDATE t SET v = 3 WHERE id = 'k9'")
    blocking(die, blocking(until_leader, tenant.nodes, NAME))
    tenant.follow(copies, at_most=FEW_PAGES)
    for copy in writers(tenant):
        copy.write(f"INSERT INTO t VALUES ('{copy.kind}', 3)")
    tenant.follow(copies)


@pytest.mark.long
def test_copies_follow_vacuum_growth_and_a_cut_response(tenant: Tenant) -> None:
    tenant.database.execute(TABLE + fill(3000))
    copies = tenant.copies()
    freed_at_once = fill(2000, "m") + "DELETE FROM t WHERE id > 'm'"
    for sql in ("DELETE FROM t WHERE id > 'k15'", "VACUUM", freed_at_once, fill(900, "n")):
        tenant.database.execute(sql)
        tenant.follow(copies, TOTALS)

    before = tenant.rows(TOTALS)
    tenant.database.execute("UPDATE t SET v = hex(randomblob(470))")
    for copy in copies:
        # The response ends exactly between two pages.
        nine_pages = 9 * (4126 if copy.kind == "libsql" else 4103)
        tenant.proxy.cut = lambda body, size=nine_pages: body[:-size] if body[size:] else body
        with suppress(ClientError):
            copy.sync()
        assert copy.rows(TOTALS) == before, copy.kind
    tenant.proxy.cut = None
    tenant.follow(copies, TOTALS)


@pytest.mark.long
def test_copies_follow_a_restore_to_the_same_schema_cookie(tenant: Tenant) -> None:
    database = tenant.database
    database.execute(TABLE)
    position = database.position()
    database.execute("CREATE TABLE x (a, b); INSERT INTO x VALUES ('a', 'b');" + fill(50))
    copies = tenant.copies()
    tenant.follow(copies, "SELECT a FROM x")
    database.restore(at=position)
    database.execute("CREATE TABLE x (b, a); INSERT INTO x VALUES ('new b', 'new a')")
    tenant.follow(copies, "SELECT a FROM x")


def test_token_of_a_dropped_database_gets_nothing_of_the_next(tenant: Tenant) -> None:
    database = tenant.database
    database.execute(TABLE + fill(300))
    with_key = tenant.copies()
    with_token = tenant.copies(token=database.create_token(scope="read").text)
    database.drop()
    database.execute(
        "CREATE TABLE t (v, id PRIMARY KEY); INSERT INTO t VALUES ('next tenant', 'z')"
    )
    tenant.follow(with_key, "SELECT id, v FROM t")
    for copy in with_token:
        with pytest.raises(ClientError):
            copy.sync()
        assert b"next tenant" not in copy.contents()


def test_clients_without_a_valid_token_get_nothing(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    another = tenant.client.database("another")
    another.execute(TABLE)
    for token in ("wrong", another.create_token(scope="read").text):
        for kind in KINDS:
            with pytest.raises(ClientError, match=r"Unauthorized|key|token"):
                tenant.copy(kind, token=token)


@pytest.mark.long
def test_copies_get_a_pending_migration_and_do_not_bring_a_dropped_tenant_back(
    tenant: Tenant, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    admin = Admin([tenant.proxy.url], tenant.nodes[0].key)
    request.addfinalizer(admin.disconnect)

    def push() -> None:
        admin.push_migrations(folder, "*")
        until(lambda: admin.list_migrations()[0].state == "done")

    (folder := tmp_path / "schema").mkdir()
    (folder / "1_t.sql").write_text(TABLE)
    push()
    tenant.database.create()
    copies = tenant.copies()
    tenant.follow(copies)
    tenant.hibernate()
    for number in range(11):  # These take the first waves of the rollout.
        tenant.client.database(f"other{number}").execute("INSERT INTO t VALUES ('b', 2)")
    (folder / "2_w.sql").write_text("ALTER TABLE t ADD COLUMN w DEFAULT 7;")
    push()
    assert not tenant.is_running()
    for copy in copies:
        copy.sync()
        assert copy.rows("SELECT w FROM t") == [[7]]

    tenant.database.drop()
    for copy in copies:
        with pytest.raises(ClientError, match="does not exist"):
            copy.sync()
    assert NAME not in tenant.client.list()


@pytest.mark.long
def test_copy_of_a_database_that_is_being_written_is_never_torn(tenant: Tenant) -> None:
    tenant.database.execute(f"{TABLE} DELETE FROM t; {fill(8000)} ALTER TABLE t ADD n DEFAULT 0")
    stop = threading.Event()

    def transfer() -> None:
        while not stop.is_set():
            one, other = random.sample(range(1, 8001), 2)
            tenant.database.execute(
                f"UPDATE t SET n = n + iif(id = 'k{one}', {one}, -{one}), "
                f"v = hex(randomblob({other % 900})) WHERE id IN ('k{one}', 'k{other}')"
            )

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(transfer)
        try:
            copies = tenant.copies()
            for copy in copies * 2:
                assert copy.rows("SELECT sum(n), count(*) FROM t") == [[0, 8000]], copy.kind
                copy.check_integrity()
                copy.sync()
        finally:
            stop.set()
        writer.result()
    tenant.follow(copies, TOTALS)


@pytest.mark.parametrize("imported", [pytest.param(False, marks=pytest.mark.long), True])
def test_deleted_values_reach_no_reader(tenant: Tenant, tmp_path: Path, imported: bool) -> None:
    script = """
        CREATE TABLE t (id TEXT PRIMARY KEY, v); CREATE INDEX i ON t (v);
        WITH RECURSIVE c(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM c LIMIT 3000)
        INSERT INTO t SELECT hex(randomblob(8)),
          hex(randomblob(n % 40)) || iif(n % 9, 'kept', 'small-secret') FROM c;
        INSERT INTO t VALUES ('large', replace(hex(zeroblob(2000)), '00', 'large-secret'));"""
    if imported:
        with closing(sqlite3.connect(tmp_path / "source.db")) as source:
            source.executescript(
                f"PRAGMA secure_delete = OFF; {script} DELETE FROM t WHERE id < '4'"
            )
        tenant.database.import_file(tmp_path / "source.db")
    else:
        tenant.database.execute(script)
    tenant.database.execute(
        "DELETE FROM t WHERE v LIKE '%secret'; "
        "INSERT INTO t VALUES ('x', hex(zeroblob(2100))), ('y', hex(zeroblob(700)))"
    )
    token = tenant.database.create_token(scope="read").text
    for copy in tenant.copies(token=token):
        assert re.findall(rb"\w{5}-secret", copy.contents()) == [], copy.kind
    for copy in writers(tenant, token=token):
        with pytest.raises(ClientError, match="scope read"):
            copy.write("DELETE FROM t WHERE id = 'x'")
    assert tenant.rows("SELECT count(*) FROM t WHERE id = 'x'") == [[1]]


@pytest.mark.long
def test_trigger_fires_once_and_a_vector_index_does_not_matter(tenant: Tenant) -> None:
    tenant.database.execute(
        f"""{TABLE} CREATE TABLE log (id INTEGER PRIMARY KEY, x);
        CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log (x)
          WITH RECURSIVE c(x) AS (SELECT new.id UNION SELECT x FROM c) SELECT x FROM c; END;
        CREATE TABLE e (id INTEGER PRIMARY KEY, x F32_BLOB(2));
        CREATE INDEX ex ON e (libsql_vector_idx(x));
        INSERT INTO e VALUES (1, vector32('[1,0]')), (2, vector32('[0,1]'))"""
    )
    copies = tenant.copies()
    for number, copy in enumerate(writers(tenant), 3):
        copy.rows(f"INSERT INTO t VALUES ('{copy.kind}', 2)")
        copy.write(f"INSERT INTO e VALUES ({number}, vector32('[{number},1]'))")
    assert tenant.rows("SELECT x FROM log") == [["libsql"], ["turso"]]
    tenant.follow(copies, "SELECT * FROM log")
    tenant.follow(copies, "SELECT id FROM e ORDER BY vector_distance_cos(x, vector32('[0,1]'))")


@pytest.mark.long
def test_copies_follow_a_table_whose_vector_index_has_bits(tenant: Tenant) -> None:
    def vector(x: int) -> str:
        return f"vector32('{[x, 1] * 128}')"

    tenant.database.execute(
        f"""CREATE TABLE e (id INTEGER PRIMARY KEY, x F32_BLOB(256));
        CREATE INDEX ex ON e (libsql_vector_idx(x));
        INSERT INTO e VALUES (1, {vector(1)}), (2, {vector(2)}), (3, NULL)"""
    )
    copies = tenant.copies()
    for number, copy in enumerate(writers(tenant), 1):
        copy.write(f"INSERT INTO e VALUES ({number + 3}, {vector(number + 3)})")
        copy.write(f"DELETE FROM e WHERE id = {number}")
    nearest = f"SELECT id FROM e WHERE x NOT NULL ORDER BY vector_distance_cos(x, {vector(9)})"
    assert tenant.rows(f"SELECT id FROM vector_top_k('ex', {vector(9)}, 9)") == [[5], [4]]
    for copy in copies:
        copy.sync()
        assert copy.rows(nearest) == [[5], [4]], copy.kind
        assert copy.rows("SELECT count(*) FROM e") == [[3]], copy.kind


# Embedded replicas.


def test_embedded_replica_forwards_values_and_errors(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    copy = tenant.copy("libsql", intMode="bigint")
    returned = copy.run(
        """const args = [-(2n ** 63n), 0.1, "é😀", null, new Uint8Array([0, 255])];
        const { rows: [row] } = await db.execute(
          "INSERT INTO t VALUES ('b', 0) RETURNING ?, ?, ?, ?, hex(?), x'0102', -9e999", args);
        const named = await db.execute("INSERT INTO t VALUES (:id, $v)", { id: "c", v: "named" });
        return [...Array.from(row).slice(0, 5), row[5].byteLength, `${row[6]}`,
          named.rowsAffected, named.lastInsertRowid]"""
    )
    assert returned == [str(-(2**63)), 0.1, "é😀", None, "00FF", 2, "-Infinity", 1, "3"]
    assert copy.rows("SELECT v FROM t WHERE id = 'c'") == [["named"]]
    with pytest.raises(ClientError, match="UNIQUE constraint failed"):
        copy.rows("INSERT INTO t VALUES ('a', 1)")
    with pytest.raises(ClientError, match="UNIQUE constraint failed"):
        copy.write("BEGIN; DELETE FROM t WHERE id = 'c'; INSERT INTO t VALUES ('a', 1); COMMIT")
    assert tenant.rows("SELECT count(*) FROM t") == [[3]]


def test_embedded_replica_cannot_open_a_write_transaction(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    copy = tenant.copy("libsql")
    for code in (
        """await db.batch(["DELETE FROM t"], "write")""",
        """await db.batch(["DELETE FROM t"])""",
        """await db.batch(["SELECT 1"], "read")""",
        """await db.migrate(["DELETE FROM t"])""",
        """await (await db.transaction()).execute("DELETE FROM t")""",
        """await db.execute("BEGIN")""",
        """await db.execute("PRAGMA foreign_keys = OFF")""",
        """await db.executeMultiple("DELETE FROM t; BEGIN; INSERT INTO t VALUES ('x', 0)")""",
    ):
        with pytest.raises(ClientError, match=r"remote client, and then call sync\(\)"):
            copy.run(code)
        assert tenant.rows(ROWS) == [["a", 1]], code
    copy.rows("INSERT INTO t VALUES ('b', 2)")
    copy.write("BEGIN; INSERT INTO t VALUES ('c', 3); COMMIT")
    assert tenant.rows(ROWS) == copy.rows(ROWS) == [["a", 1], ["b", 2], ["c", 3]]


@pytest.mark.long
def test_two_embedded_replicas_share_a_file(tenant: Tenant) -> None:
    database = tenant.database
    database.execute(
        f"""{TABLE} {fill(50)} CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('word');
        CREATE TABLE g (a PRIMARY KEY, b AS (a + 1) STORED) WITHOUT ROWID; INSERT INTO g VALUES (1)"""
    )
    (first,) = tenant.copies(LIBSQL)
    second = tenant.copy("libsql", path=first.path)
    tenant.follow([first], "SELECT f.a, b FROM f, g WHERE f MATCH 'word'")
    database.execute("UPDATE t SET v = 5 WHERE id = 'a'")
    first.sync()
    database.execute("UPDATE t SET v = 1 WHERE id = 'a'; UPDATE t SET v = 9 WHERE id = 'k40'")
    tenant.follow([second])
    position = database.position()
    database.execute("DELETE FROM t")
    first.sync()
    database.restore(at=position)
    tenant.follow([second])


@pytest.mark.long
def test_encrypted_embedded_replica_syncs_at_its_interval(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    copy = tenant.copy("libsql", syncInterval=0.2, encryptionKey="a local key")
    tenant.database.execute("INSERT INTO t VALUES ('b', 'plain-text')")
    until(lambda: copy.rows(ROWS) == [["a", 1], ["b", "plain-text"]])
    assert b"plain-text" not in copy.contents()


@pytest.mark.long
def test_protocol_that_counts_frames_is_rejected_with_the_alternative(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    with pytest.raises(ClientError, match="pyturso"):
        tenant.copy("libsql", offline=True)
    with pytest.raises(ClientError, match="pyturso"):
        tenant.copy("pylibsql")


# Turso Sync.


def test_push_is_rejected_from_its_first_call_and_pulls_go_on(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    readers, devices = tenant.copies(TURSO), tenant.copies(TURSO)
    tenant.hibernate()
    for copy in devices:
        copy.write("UPDATE t SET id = 'changed'")
    for copy in readers + devices:
        with pytest.raises(ClientError, match="remoteWritesExperimental, an embedded replica or"):
            copy.push()
    assert not tenant.is_running()
    assert tenant.rows(ROWS) == [["a", 1]]
    tenant.database.execute("INSERT INTO t VALUES ('b', 2)")
    tenant.follow(readers)


@pytest.mark.long
def test_rows_of_a_push_that_began_on_an_older_node_are_rejected(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    creation = "CREATE TABLE IF NOT EXISTS turso_sync_last_change_id (client_id TEXT PRIMARY KEY)"
    steps = [{"stmt": {"sql": sql}} for sql in ("BEGIN", creation, "DELETE FROM t", "COMMIT")]
    response = httpx.post(
        f"{tenant.proxy.url}/db/{NAME}/v2/pipeline",
        json={"requests": [{"type": "batch", "batch": {"steps": steps}}]},
        headers={"Authorization": f"Bearer {tenant.nodes[0].key}"},
    )
    assert "does not accept push()" in response.text
    assert tenant.rows(ROWS) == [["a", 1]]


@pytest.mark.long
def test_schema_that_tursos_engine_cannot_open_gives_an_error(tenant: Tenant) -> None:
    tenant.database.execute(f"{TABLE} CREATE TABLE x (a, b AS (a + 1) STORED)")
    with pytest.raises(ClientError, match="generated"):
        tenant.copy("turso").rows(ROWS)


def test_long_poll_ends_with_the_next_write(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    copy = tenant.copy("turso", longPollTimeoutMs=200_000)
    tenant.hibernate()
    copy.run("kept.pull = db.pull(); await new Promise((resolve) => setTimeout(resolve, 1000))")
    assert not tenant.is_running()
    tenant.database.execute("INSERT INTO t VALUES ('b', 2)")
    late = "new Promise((resolve) => setTimeout(resolve, 20_000, 'late'))"
    assert copy.run(f"return Promise.race([kept.pull, {late}])") is True
    assert copy.rows(ROWS) == [["a", 1], ["b", 2]]
