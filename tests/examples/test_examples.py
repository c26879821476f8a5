"""Other projects' clients against three real nodes: the examples of the guide, typed as their pages
show them, libsql-client-go's own suite, and ``torpor mcp`` with the official client.

All tests share one cluster. Each uses databases of its own, and leaves three running nodes."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import AsyncGenerator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import mcp
import pytest

from runtime.cli.spawned.cluster import node_rpc
from runtime.gateway.routing.sealed import FREQUENT_READS
from tests.cluster.actions import die, read_often
from tests.docs.blocks import Block, blocks
from tests.examples.project import Project, project
from tests.launcher import Node, blocking
from tests.waits import inspected, until_asleep, until_leader, until_live
from torpor import Client, SQLError

pytestmark = [pytest.mark.real, pytest.mark.tools]


@pytest.fixture
def here(three: list[Node], tmp_path: Path) -> Project:
    return project(tmp_path, three[0])


@pytest.fixture
def client(three: list[Node]) -> Iterator[Client]:
    """Torpor's own client, on another gateway than the examples use."""
    with Client(three[1].app, [three[1].gateway], three[1].key) as connected:
        yield connected


def of_section(heading: str) -> list[Block]:
    return [block for block in blocks("example") if block.section == heading]


def url_of(node: Node, database: str, scheme: str) -> str:
    return f"{node.gateway.replace('http', scheme, 1)}/db/{database}/"


# The pages.


def test_the_typescript_of_the_readme_runs(here: Project, client: Client) -> None:
    (block,) = blocks("ts")
    (here.directory / "readme.ts").write_text(block.text)
    assert "name: 'Ada'" in here.run("node readme.ts")
    assert client.database("acme-inc").query("SELECT name FROM users").scalar() == "Ada"


def test_a_drizzle_service_signs_up_tenants_and_migrates_them(
    here: Project, client: Client
) -> None:
    installs, starts, uses, migrates = of_section("TypeScript and Drizzle")
    assert "npm ci" in installs.text  # as `make test-tools` has done

    drizzle_kit = "cd drizzle && DATABASE_URL=$TORPOR_URL/db/{}/ DATABASE_TOKEN=$TORPOR_KEY npx drizzle-kit {}"

    # A shop from before the second migration, with rows that have to survive it.
    journal = here.directory / "drizzle/migrations/meta/_journal.json"
    current = journal.read_text()
    first, _second = json.loads(current)["entries"]
    journal.write_text(json.dumps(json.loads(current) | {"entries": [first]}))
    globex = client.database("globex")
    globex.create()
    here.run(drizzle_kit.format("globex", "migrate"))
    globex.execute(
        "INSERT INTO products VALUES (1, 'bolt', 7); INSERT INTO orders VALUES (1, 1, 3)"
    )
    journal.write_text(current)

    with here.start(starts.text.replace("myapp", here.app).strip(), PORT="0") as service:
        line = service.stdout.readline()
        assert line.startswith("listening"), service.stderr.read()
        port = line.strip().rpartition(":")[2]
        assert here.follow(uses, port=port).endswith('[{"id":1,"name":"anvil","stock":3}]')
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, verify=False) as http:
            assert http.post("/sign-up/acme").status_code == 409
            assert http.get("/shops/acme/products").status_code == 401
            http.headers["Authorization"] = f"Bearer {http.post('/sign-up/initech').text}"
            assert http.get("/shops/acme/products").status_code == 403
            http.post("/shops/initech/products", json={"name": "stapler", "stock": 5})
            order = {"product": "stapler", "quantity": 1}
            with ThreadPoolExecutor(8) as buyers:
                replies = buyers.map(
                    lambda _: http.post("/shops/initech/orders", json=order), range(8)
                )
                assert sorted(reply.status_code for reply in replies) == [201] * 5 + [409] * 3

    assert "ALTER COLUMN" in next(here.directory.glob("drizzle/migrations/0001_*.sql")).read_text()
    # Other tests share the application.
    assert "1 had some" in here.run(migrates.text.replace("myapp/*", f"{here.app}/glob*"))

    assert globex.query("SELECT name, stock FROM products").rows == (("bolt", 7),)
    assert globex.query("SELECT * FROM orders").rows == ((1, 1, 3),)
    with pytest.raises(SQLError, match="NOT NULL"):
        globex.execute("UPDATE products SET stock = NULL")

    # Drizzle has migrated the first of these, and Torpor the second.
    for shop in ("acme", "globex"):
        assert "No changes detected" in here.run(drizzle_kit.format(shop, "push"))


def test_the_prisma_example_runs_and_all_typescript_has_the_right_types(here: Project) -> None:
    migrates, runs = of_section("Prisma")
    here.follow(migrates)
    assert here.follow(runs).splitlines()[-4:] == [
        "Notes, written at 2024-01-02T03:04:05.000Z",
        "likes: 1",
        "that address is taken",
        "posts after their author has left: 0",
    ]
    here.run("node_modules/.bin/tsc")


def test_the_go_example_runs(here: Project) -> None:
    (runs,) = of_section("Go")
    output = here.follow(runs)
    assert "CHECK constraint failed" in output
    assert output.endswith("ada 30\ngrace 70\n")


def test_the_python_example_runs(here: Project) -> None:
    (runs,) = of_section("Python with libsql")
    assert here.follow(runs) == "one 01\ntwo ff\n"


@pytest.mark.long
def test_the_typescript_consumer_resumes_from_its_cursor(here: Project, client: Client) -> None:
    runs, _ = of_section("Mirror your data")
    shop = client.database("watched")
    shop.execute("CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT)")
    with here.start(runs.text.strip()) as consumer:
        assert consumer.stdout.readline() == "reload all tables\n", consumer.stderr.read()
        shop.execute("INSERT INTO users VALUES (1, 'ada@example.org')")
        assert consumer.stdout.readline() == 'insert users {"id":1}\n'
        shop.execute("DELETE FROM users")
        assert consumer.stdout.readline() == 'delete users {"id":1}\n'
    shop.execute("INSERT INTO users VALUES (?, 'bo@example.org')", [2**63 - 1])
    with here.start(runs.text.strip()) as consumer:
        # The last batch is repeated if the consumer was killed before it had stored its cursor.
        lines = (consumer.stdout.readline() for _ in range(2))
        inserted = next(line for line in lines if "delete" not in line)
        assert inserted == 'insert users {"id":"9223372036854775807"}\n'


@pytest.mark.long
def test_all_tenants_are_mirrored_into_duckdb(
    three: list[Node], here: Project, client: Client
) -> None:
    _, runs = of_section("Mirror your data")
    first, second = client.database("store-1"), client.database("store-2")
    for store in (first, second):
        store.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT, cents INTEGER)")
        store.execute("INSERT INTO orders VALUES (1, 'tea', 300), (2, 'rice', 500)")
    assert here.follow(runs) == "store-1 2 800\nstore-2 2 800\n"
    first.execute("UPDATE orders SET cents = 1 WHERE id = 1; DELETE FROM orders WHERE id = 2")
    first.execute("INSERT INTO orders VALUES (3, 'salt', 20)")
    second.restore(before=second.history().entries[0].position)
    second.execute("INSERT INTO orders VALUES (9, 'oil', 7)")
    assert here.follow(runs) == "store-1 2 21\nstore-2 1 7\n"
    second.drop()
    assert here.follow(runs) == "store-1 2 21\n"

    # The copy of a large table needs many pages, and wakes nothing. The keys reach both ends of 64
    # bits, where a float would confuse neighbours.
    largest = 2**63 - 1
    first.execute(
        "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 100000) "
        "INSERT INTO orders SELECT iif(i = 99999, ? - 1, ? - i), 'nail', 1 FROM n",
        [-largest, largest],
    )
    blocking(node_rpc, three[0], "sleep", app=here.app, name="store-1")
    asleep = blocking(until_asleep, three, "store-1", sealed=True)
    assert here.follow(runs) == "store-1 100002 100021\n"
    view = blocking(inspected, three[0], "store-1")
    assert (view["phase"], view["epoch"]) == ("hibernating", asleep["epoch"])
    first.execute("UPDATE orders SET cents = 2 WHERE id > ?", [largest - 2000])
    first.execute("DELETE FROM orders WHERE id = ?", [largest - 1])
    assert here.follow(runs) == "store-1 100001 102019\n"


# libSQL's clients.


@pytest.mark.parametrize(
    ("scheme", "count"), [("http", 14), pytest.param("ws", 12, marks=pytest.mark.long)]
)
def test_the_suite_of_libsql_client_go_passes(
    three: list[Node], here: Project, client: Client, scheme: str, count: int
) -> None:
    node = three[0]
    client.database(f"go-{scheme}").create()
    variables = {
        f"LIBSQL_TEST_{scheme.upper()}_DB_URL": url_of(node, f"go-{scheme}", scheme),
        f"LIBSQL_TEST_{scheme.upper()}_AUTH_TOKEN": node.key,
        # TestCancelTransactionWithContext expects Commit() to notice a cancellation before the
        # goroutine of database/sql does. That race is within the client, and no server takes part
        # in it. With one thread, the goroutine cannot run between the two calls.
        "GOMAXPROCS": "1",
    }
    output = here.run(f"{scheme}.test -test.v", **variables)
    assert len(re.findall(r"^--- PASS", output, re.MULTILINE)) == count, output


@pytest.mark.parametrize("scheme", ["http", "ws"])
def test_libsql_client_gets_the_same_results_as_from_a_local_file(
    three: list[Node], here: Project, scheme: str
) -> None:
    url = url_of(three[0], f"same-{scheme}", scheme)
    expected = json.loads(here.run("node differential.mjs file:oracle.db"))
    assert expected["sizes 2"] == 20_000
    assert json.loads(here.run(f"node differential.mjs {url} $TORPOR_KEY")) == expected


def test_migrations_of_orms_and_of_libsql_client_lose_no_child_rows(
    three: list[Node], here: Project
) -> None:
    output = here.run(f"node rebuilds.mjs {url_of(three[0], 'rebuilt', 'http')} $TORPOR_KEY")
    assert output.count(", on delete ") == 42


def test_mastras_vector_store_gets_the_same_results_as_from_libsql(
    three: list[Node], here: Project
) -> None:
    # In memory, Mastra does not use libSQL's approximate search, which misses rows at random.
    expected = json.loads(here.run("node mastra.mjs :memory:"))
    assert len(expected["nearest"]) == 5
    url = url_of(three[0], "mastra", "http")
    for step, result in json.loads(here.run(f"node mastra.mjs {url} $TORPOR_KEY")).items():
        assert result == expected[step], step


@pytest.mark.parametrize("program", ["mikro_orm", "serverless"])
def test_program_written_for_turso_runs_unchanged(
    three: list[Node], here: Project, program: str
) -> None:
    here.run(f"node {program}.mjs {url_of(three[0], program, 'http')} $TORPOR_KEY")


@pytest.mark.long
def test_local_copies_share_a_list_although_one_is_offline(here: Project) -> None:
    (turso,) = of_section("Read offline with Turso Sync")
    (replica,) = of_section("Read from an embedded replica")
    (in_memory,) = of_section("A copy in Python's memory")
    both = "Buy milk\nCall Ada\n"
    assert here.follow(turso).endswith("Buy milk\n" + both + "Buy milk\n" + both)
    assert here.follow(replica) == f"{both}Water the plants\n"
    assert here.follow(in_memory) == "3\n"


def test_R91_tursos_platform_client_manages_databases_and_tokens(
    here: Project, client: Client
) -> None:
    here.run("node platform.mjs", TORPOR_APP=here.app)
    assert client.database("platform-template").query("SELECT name FROM users").scalar() == "Ada"


def increments(three: list[Node], database: str) -> str:
    gateways = " ".join(node.gateway for node in three)
    return f"node contention.mjs {database} {three[0].key} {gateways}"


def logged(client: Client, database: str) -> set[str]:
    """The ids of the increments that have committed. Each has done so once, and as a whole."""
    ids = [row[0] for row in client.database(database).query("SELECT id FROM log")]
    assert (
        client.database(database).query("SELECT n FROM counter").scalar() == len(ids) == len({*ids})
    )
    return {*ids}


@pytest.mark.long
def test_no_transaction_fails_under_contention_behind_a_round_robin_proxy(
    three: list[Node], here: Project, client: Client
) -> None:
    outcome = json.loads(here.run(increments(three, "contended")).splitlines()[-1])
    assert outcome["failed"] == {}
    assert len(outcome["acknowledged"]) >= 80
    assert logged(client, "contended") == {*outcome["acknowledged"]}


UNKNOWN = ("SERVER_ERROR", "OUTCOME_UNKNOWN")
"""The codes after which an increment may have committed. The first is for the proxy's 502."""


@pytest.mark.long
def test_no_increment_is_lost_or_doubled_when_the_leaders_machine_dies(
    three: list[Node], here: Project
) -> None:
    with here.start(increments(three, "failover")) as clients:
        assert clients.stdout.readline() == "under way\n", clients.stderr.read()
        leader = blocking(until_leader, three, "failover")
        blocking(die, leader)
        output, errors = clients.communicate("")
    blocking(leader.start)
    blocking(until_live, three)
    assert clients.returncode == 0, errors
    outcome = json.loads(output)
    acknowledged, failed = {*outcome["acknowledged"]}, outcome["failed"]
    assert len(acknowledged) >= 16 + 80, failed
    unknown = {name for name, error in failed.items() if error.get("code") in UNKNOWN}
    with Client(leader.app, [leader.gateway], leader.key) as client:  # it has a new port now
        assert acknowledged <= logged(client, "failover") <= acknowledged | unknown, failed


# torpor mcp.


@asynccontextmanager
async def agent(node: Node, *options: str) -> AsyncGenerator[mcp.Client]:
    """Starts the server as the guide's settings say. The key has the scope admin."""
    (block,) = blocks("json")
    shown = json.loads(block.text.replace("myapp", node.app))["mcpServers"]["torpor"]
    values = {"TORPOR_URL": node.gateway, "TORPOR_KEY": node.key}
    server = mcp.StdioServerParameters(
        command=str(Path(sys.executable).with_name(shown["command"])),
        args=[*shown["args"], *options],
        env={name: values[name] for name in shown["env"]},
    )
    async with mcp.Client(server) as connected:
        yield connected


async def result(agent: mcp.Client, tool: str, **arguments: Any) -> Any:
    called = await agent.call_tool(tool, arguments)
    assert not called.is_error, called.content
    return json.loads(called.content[0].text)


async def error(agent: mcp.Client, tool: str, **arguments: Any) -> str:
    called = await agent.call_tool(tool, arguments)
    assert called.is_error, called.content
    return called.content[0].text


def test_mcp_agent_is_read_only_by_default_and_wakes_nothing(
    three: list[Node], client: Client
) -> None:
    table = "CREATE TABLE t (n, at DEFAULT CURRENT_TIMESTAMP)"
    for name in ("read-me", "read-too"):
        client.database(name).execute(
            f"{table}; CREATE INDEX i ON t (n); INSERT INTO t (n) VALUES (1), (x'ff'), (9223372036854775807)"
        )
    writes = [
        "DELETE FROM t",
        "WITH x AS (SELECT 1) DELETE FROM t RETURNING n",
        "SELECT 1; DROP TABLE t",
        "/* SELECT */ PRAGMA user_version = 7",
        "PRAGMA optimize",
        "VACUUM",
    ]

    async def story() -> None:
        node = three[2]
        for name in ("read-me", "read-too"):
            await node_rpc(node, "sleep", app=node.app, name=name)
        asleep = await until_asleep(three, "read-me", sealed=True)
        await until_asleep(three, "read-too", sealed=True)
        async with agent(node) as reader:
            tools = (await reader.list_tools()).tools
            assert {tool.name: tool.annotations.read_only_hint for tool in tools} == dict.fromkeys(
                ("list_databases", "schema", "query", "query_all", "history"), True
            )
            page = await result(reader, "list_databases", prefix="read-", limit=1)
            assert page == {"databases": ["read-me"], "more": True}
            page = await result(reader, "list_databases", prefix="read-", after="read-me")
            assert page == {"databases": ["read-too"], "more": False}
            schema = await result(reader, "schema", database="read-me")
            assert [row["sql"] for row in schema] == [table, "CREATE INDEX i ON t (n)"]

            for sql in writes:
                assert "only reads" in await error(reader, "query", database="read-me", sql=sql)
            assert "Unknown tool" in await error(
                reader, "execute", database="read-me", sql=writes[0]
            )
            assert "Unknown tool" in await error(reader, "drop_database", database="read-me")
            assert "no such table" in await error(
                reader, "query", database="read-me", sql="SELECT * FROM u"
            )
            assert "64 bits" in await error(
                reader, "query", database="read-me", sql="SELECT ?", args=[2**63]
            )
            await error(reader, "query", database="read-typo", sql="PRAGMA foreign_keys = ON")

            long = await result(
                reader, "query", database="read-me", sql="SELECT hex(zeroblob(9999))"
            )
            assert long["rows"] == [[{"start": "0" * 2000, "length": 19998}]]

            sql = "SELECT n FROM t WHERE n >= ? ORDER BY n DESC"
            assert await result(
                reader, "query", database="read-me", sql=sql, args=[1], limit=2
            ) == {
                "columns": ["n"],
                "rows": [[{"base64": "/w=="}], [2**63 - 1]],
                "row_count": 3,
            }
            for _ in range(FREQUENT_READS):
                await result(reader, "query", database="read-me", sql="SELECT 1")
        # Ordinary reads wake their database after the same delay that the agent's would have.
        await read_often(node, "read-too")
        await until_leader(three, "read-too")
        view = await inspected(node, "read-me")
        assert (view["phase"], view["epoch"]) == ("hibernating", asleep["epoch"])

    blocking(story)
    assert client.list(prefix="read-") == ("read-me", "read-too")


@pytest.mark.long
def test_mcp_agent_creates_writes_and_drops_only_with_permission(
    three: list[Node], client: Client
) -> None:
    async def story() -> None:
        async with agent(three[1], "--allow-writes") as writer:
            await result(writer, "create_database", database="scratch")
            assert await result(writer, "schema", database="scratch") == []
            await result(writer, "execute", database="scratch", sql="CREATE TABLE t (name UNIQUE)")
            insert = {
                "database": "scratch",
                "sql": "INSERT INTO t VALUES (?) RETURNING name",
                "args": ["007"],
            }
            written = await result(writer, "execute", **insert)
            assert (written["rows_affected"], written["rows"]) == (1, [["007"]])
            assert "UNIQUE" in await error(writer, "execute", **insert)
            assert "only reads" in await error(writer, "query", **insert)
            assert "Unknown tool" in await error(writer, "drop_database", database="scratch")
            assert "Unknown tool" in await error(writer, "restore_database", database="scratch")
            await result(writer, "bookmark", database="scratch", name="safe")
            preview = await result(writer, "dry_run", database="scratch", sql="DELETE FROM t")
            assert [change["old"] for change in preview["changes"]] == [{"name": "007"}]
            await result(writer, "execute", database="scratch", sql="DELETE FROM t")
            await result(writer, "fork_database", database="scratch", name="tried", at="safe")
            for state in ({"database": "tried"}, {"database": "scratch", "at": "safe"}):
                found = await result(writer, "query", sql="SELECT * FROM t", **state)
                assert found["rows"] == [["007"]]
        async with agent(three[1], "--allow-restore") as restorer:
            (mistake,) = (await result(restorer, "history", database="scratch", grep="delete"))[
                "entries"
            ]
            await result(
                restorer, "restore_database", database="scratch", before=mistake["position"]
            )
        assert await three[0].rows("scratch", "SELECT * FROM t") == [{"name": "007"}]
        async with agent(three[1], "--allow-drop") as dropper:
            assert "Unknown tool" in await error(dropper, "execute", **insert)
            await result(dropper, "drop_database", database="scratch")

    blocking(story)
    assert client.list(prefix="scratch") == ()
