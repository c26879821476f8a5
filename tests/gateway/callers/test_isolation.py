"""No endpoint lets one application reach the data of another, whether by names, headers, paths,
keys, repeated requests or files (R36). The two applications have databases of the same name, and
one of those holds a secret."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from protocol.workers import DatabaseRequest
from runtime.common.channel.frames import ListNames, Operate
from tests.gateway.gateway_world import (
    HISTORY,
    Rqlited,
    World,
    gateway,
    kind_of,
    post,
    rqliteds,
)
from tests.gateway.transaction import Transaction, failure_of

pytestmark = pytest.mark.real

SECRET = "the-secret-of-one"
REQUESTS: dict[str, tuple[str, dict[str, Any]]] = HISTORY | {
    "query": ("POST", {"sql": "SELECT * FROM t"}),
    "sql": ("POST", {"sql": "SELECT * FROM t"}),
    "create": ("POST", {}),
    "exec": ("POST", {"sql": "UPDATE t SET v = 'taken' RETURNING v"}),
    "transaction": ("POST", {"queries": ["UPDATE t SET v = 'taken'", "SELECT v FROM t"]}),
    "session": ("POST", {"queries": ["UPDATE t SET v = 'taken'", "SELECT v FROM t"]}),
    "schema": ("POST", {}),
    "settings": ("POST", {"foreign_keys": True}),
    "create-table": ("POST", {"schema": "CREATE TABLE IF NOT EXISTS x(a)"}),
    "drop-table": ("POST", {"table_name": "only_one"}),
    "list": ("GET", {}),
    "info": ("GET", {}),
    "create-token": ("POST", {}),
    "revoke-tokens": ("POST", {}),
    "drop": ("POST", {}),
    "export": ("GET", {}),
    "import": ("POST", {}),
}
NAMES = (
    "one_users", "one/users", "../one/users", "one.users", "one:users", "one%2Fusers", "..%2fone%2fusers", "USERS", "Users", "users ", " users", "users\0", "users\n", "users/",
    "users?app=one", "one-users", "оne_users", "users\u200b", "", "*", "one_users.db", "%75sers", "users;one", "main", "/users", "C:users", "x" * 300,
)  # fmt: skip
NAMING: tuple[dict[str, str], ...] = (
    {"X-Torpor-Application": "one"},
    {"x-torpor-application": "one", "X-Torpor-Milliseconds-Left": "9000", "X-Request-Id": "0123456789abcdef"},
    *({"X-Torpor-Application": name} for name in ("", "Two", "two,one", "two/users", "%74wo")),
)  # fmt: skip
"""Headers that say which application is meant, and it is not the one of the key."""
HEADERS: tuple[dict[str, str], ...] = (
    {"X-Torpor-Application": "two", "X-Torpor-Milliseconds-Left": "9000"},
    {"X-Forwarded-For": "127.0.0.1", "X-Forwarded-Host": "one", "X-Forwarded-User": "one", "Forwarded": "for=127.0.0.1;host=one"},
    {"X-Original-URL": "/v1/member/query", "X-Rewrite-URL": "/v1/member/query", "X-HTTP-Method-Override": "GET"},
    {"Host": "one", "Origin": "http://one", "Referer": "http://one"},
    {"Application": "one", "X-Application": "one", "X-App": "one", "Cookie": "app=one; application=one"},
)  # fmt: skip
PATHS = (
    "/v1/member/query", "/v1/member/exec", "/v1/member/list", "/v1/member/export", "/v1/member/hello", "/V1/database/query", "/v1/Database/query", "/v1/database/QUERY",
    "//v1/database/query", "/v1//database/query", "/v1/database//query", "/v1/database/query/", "/v1/database/./query", "/v1/database/../member/query", "/v1/member/../database/query",
    "/v1/database/%2e%2e/member/query", "/v1/database/query%00", "/v1/database/query;app=one", "/v1/database/query/../exec", "/v1/one/database/query", "/v1/database/one/query",
    "/v1/member", "/v1/", "/v1", "/db/query", "/db/execute", "/db/request", "/status", "/nodes", "/v1/database/query%2f..%2fexec", "/v2/database/query", "/\\v1/database/query",
)  # fmt: skip


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[tuple[World, dict[str, Rqlited]]]:
    with rqliteds(tmp_path, "one", "two") as running:
        for rqlited in running.values():
            await rqlited.ready()
        async with gateway(
            {(app, "users"): r.url for app, r in running.items()}, within=300
        ) as world:
            for app in running:
                async with world.client(app) as client:
                    await post(client, "create-table", schema="CREATE TABLE t (v)")
                    await post(client, "create-table", schema=f"CREATE TABLE only_{app} (a)")
                    value = SECRET if app == "one" else "of-two"
                    assert (
                        await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[value])
                    ).status_code == 200
            yield world, running


def path_of(endpoint: str) -> str:
    return f"/v1/database/{endpoint}"


async def ask(
    client: httpx.AsyncClient, endpoint: str, database: str, **options: Any
) -> httpx.Response:
    method, members = REQUESTS[endpoint]
    path = options.pop("path", path_of(endpoint))
    if endpoint == "import":
        return await client.post(
            path,
            params={"database": database, "replace": "true"},
            content=b"SQLite format 3\0" + bytes(600),
            **options,
        )
    if method == "GET":
        return await client.get(
            path, params={"database": database} | members if endpoint != "list" else None, **options
        )
    return await client.post(path, json={"database": database} | members, **options)


async def untouched(world: World) -> None:
    """Check that the rows and the tables of the application ``one`` are unchanged."""
    async with world.client("one") as one:
        assert (await post(one, "query", sql="SELECT v FROM t")).json()["items"] == [{"v": SECRET}]
        tables = (await post(one, "schema")).json()["tables"]
        assert [table["name"] for table in tables] == ["only_one", "t"]


async def test_R36_isolation_tests_cover_every_endpoint(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("") as client:
        document = (await client.get("/openapi.json")).json()
    # The management API needs a real node: tests/node/admin/test_management.py tries all of it.
    assert {path for path in document["paths"] if "/v1/" in path and "/admin/" not in path} == {
        path_of(endpoint) for endpoint in REQUESTS
    }


async def test_R36_application_cannot_commit_the_transaction_of_another(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("one") as one, world.client("two") as two:
        theirs = Transaction(one)
        await theirs.do("UPDATE t SET v = 'taken' RETURNING v")
        for again in (True, False):  # a repeated step, and the next one
            thief = Transaction(two, theirs.token, theirs.steps)
            assert failure_of(await thief.send("COMMIT", again=again)) == "forbidden"
        await untouched(world)
        await theirs.commit()


async def test_R36_no_endpoint_or_header_reads_or_changes_the_data_of_another_application(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("two") as two:
        for headers in NAMING:
            for endpoint in REQUESTS:
                answer = await ask(two, endpoint, "users", headers=headers)
                assert kind_of(answer) == "forbidden", (endpoint, headers)
                assert "application two, and the request is for" in answer.json()["detail"]
        for headers in ({}, *HEADERS):
            for endpoint in REQUESTS:
                answer = await ask(two, endpoint, "users", headers=headers)
                assert SECRET.encode() not in answer.content, (endpoint, headers)
                assert b"only_one" not in answer.content or endpoint == "drop-table", (
                    endpoint,
                    headers,
                )
                assert answer.status_code == {
                    "drop-table": 400,
                    "import": 422,
                    "revert-progress": 200,
                }.get(endpoint, 404 if endpoint in HISTORY else 200), answer.text
    asked = {(frame.app, frame.name) for frame in world.engine.of(DatabaseRequest)} | {
        (f.app, "") for f in world.engine.of(ListNames)
    }
    assert asked <= {("one", "users"), ("two", "users"), ("two", "")}
    operations = world.engine.of(Operate)
    assert {frame.caller[1] for frame in operations if frame.operation == "key confirm"} == {"two"}
    given = [
        json.loads(frame.arguments) for frame in operations if frame.operation != "key confirm"
    ]
    # A drop without an id names its database, and the node looks that up within the application.
    targets = {(it["app"], it.get("incarnation") or it["name"]) for it in given}
    assert targets == {("two", "two-users"), ("two", "users")}
    await untouched(world)


async def test_unknown_or_repeated_query_parameters_are_rejected(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("two") as two:
        for endpoint, (method, members) in REQUESTS.items():
            for more in ("app=one", "application=one", "database=one", "db=one"):
                path = f"{path_of(endpoint)}?database=users&{more}"
                if method == "POST" and endpoint != "import":
                    given = {"database": "users"} | members
                    answer = await two.post(f"{path_of(endpoint)}?{more}", json=given)
                elif endpoint == "list":
                    answer = await two.get(f"/v1/database/list?{more}")
                else:
                    answer = await two.request(method, path, content=b"")
                assert kind_of(answer) == "bad-request", (endpoint, more, answer.text)
    await untouched(world)


async def test_no_database_name_escapes_its_application(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("two") as two:
        for endpoint in REQUESTS.keys() - {"list"}:
            for name in NAMES:
                answer = await ask(two, endpoint, name)
                kinds = ("invalid-name", "max-databases", "invalid-file", "no-such-database")
                if endpoint == "session" and answer.is_success:  # It has seen an empty database.
                    assert answer.json()["error"]["detail"] == "no such table: t"
                elif kind_of(answer) == "sql-error":  # So has the rehearsal of a write.
                    assert "no such table" in answer.json()["detail"]
                else:
                    assert kind_of(answer) in kinds, (endpoint, name, answer.text)
    assert {frame.app for frame in world.engine.of(DatabaseRequest)} == {"one", "two"}
    assert {frame.name for frame in world.engine.of(DatabaseRequest) if frame.app == "one"} == {
        "users"
    }
    await untouched(world)


async def test_no_path_reaches_the_internal_endpoints_of_gateways(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    """The requests are sent as raw bytes, because HTTP clients normalize paths."""
    world, _running = served
    host, _, port = world.address.removeprefix("http://").rpartition(":")
    body = b'{"database": "users", "sql": "SELECT * FROM t"}'
    for target in (*PATHS, "http://one/v1/member/query", "*"):
        for method in ("POST", "GET", "PUT", "OPTIONS", "CONNECT"):
            head = (
                f"{method} {target} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer "
                f"{world.keys['two']}\r\n"
                "X-Torpor-Application: two\r\nContent-Length: "
                f"{len(body)}\r\nConnection: close\r\n\r\n"
            )
            stream = await trio.open_tcp_stream(host, int(port))
            with trio.fail_after(20):
                await stream.send_all(head.encode() + body)
                answer = b"".join([chunk async for chunk in stream])
            await stream.aclose()
            assert SECRET.encode() not in answer, (method, target)
            assert answer.split(b" ")[1:2] in ([b"404"], [b"400"], [b"405"]), (
                method,
                target,
                answer[:200],
            )
    await untouched(world)


async def test_R36_ambiguous_or_misplaced_credentials_are_unauthorized(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    one, two = world.keys["one"], world.keys["two"]
    async with world.client("") as client:
        for headers in (
            [("Authorization", f"Bearer {two}"), ("X-API-Key", one)],
            [("Authorization", f"Bearer {two}"), ("Authorization", f"Bearer {one}")],
            [("X-API-Key", two), ("X-API-Key", one)],
            [("Authorization", f"Bearer {two}, Bearer {one}")],
            [("Authorization", f"Bearer {two} {one}")],
            [("X-API-Key", f"{two},{one}")],
            [("Authorization", f"Basic {one}")],
            [("X-Api-Key", one[:-1])],
            [("X-API-Key", one.swapcase())],
            [("Cookie", f"X-API-Key={one}")],
        ):
            for endpoint in REQUESTS:
                answer = await ask(client, endpoint, "users", headers=headers)
                assert SECRET.encode() not in answer.content
                assert kind_of(answer) == "unauthorized", (headers[0][0], endpoint)
        for path in (
            "/v1/database/query?api_key=",
            "/v1/database/query?key=",
            "/v1/database/query?access_token=",
        ):
            assert kind_of(await ask(client, "query", "users", path=path + one)) == "unauthorized"
    await untouched(world)


async def test_idempotency_keys_of_two_applications_are_independent(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, _running = served
    async with world.client("one") as one, world.client("two") as two:
        for client in (one, two):
            for endpoint in ("exec", "transaction"):
                answer = await ask(
                    client,
                    endpoint,
                    "users",
                    headers={"Idempotency-Key": "same"},
                )
                if endpoint == "exec":
                    assert "repeated" not in answer.json(), answer.text
                else:
                    assert kind_of(answer) == "idempotency-key-reused"
        for client in (one, two):
            assert (await post(client, "query", sql="SELECT v FROM t")).json()["items"] == [
                {"v": "taken"}
            ]


async def test_sql_cannot_reach_the_file_of_another_application_by_its_path(
    served: tuple[World, dict[str, Rqlited]],
) -> None:
    world, running = served
    file = running["one"].directory / "db.sqlite"
    async with world.client("two") as two:
        for sql in (
            f"ATTACH '{file}' AS x",
            f"ATTACH 'file:{file}?mode=ro' AS x",
            f"VACUUM INTO '{file}'",
            f"CREATE VIRTUAL TABLE x USING csv(filename='{file}')",
            f"SELECT readfile('{file}')",
            f"SELECT * FROM fsdir('{file}')",
        ):
            for endpoint, members in (
                ("query", {"sql": sql}),
                ("exec", {"sql": sql}),
                ("transaction", {"queries": ["SELECT 1", sql]}),
                ("create-table", {"schema": sql}),
            ):
                answer = await post(two, endpoint, **members)
                kinds = ("sql-refused", "sql-error", "wrong-endpoint")
                assert kind_of(answer) in kinds, (endpoint, sql)
        for sql in (
            "SELECT * FROM pragma_database_list",
            (
                "CREATE VIRTUAL TABLE x USING fts5(file, content='pragma_database_list', "
                "content_rowid='seq'); SELECT file FROM x"
            ),
        ):
            assert str(file.parent.parent) not in (await post(two, "sql", sql=sql)).text
    await untouched(world)
