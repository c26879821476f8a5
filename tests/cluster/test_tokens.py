"""The cluster's own tokens on three real nodes, through HTTP, the clients and ``torpor`` (R90),
and Turso's Platform API (R91)."""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import jwt
import pytest
import sqlalchemy
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.cli.command import torpor
from tests.gateway.gateway_world import NO_TLS, kind_of
from tests.launcher import Node, blocking
from tests.waits import until_asleep, until_live
from torpor import (
    Admin,
    AsyncClient,
    Client,
    Conflict,
    Forbidden,
    NoSuchDatabase,
    TorporError,
    Unauthorized,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLE = "CREATE TABLE t (name TEXT)"
INSERT = "INSERT INTO t VALUES ('ada')"
REVOKED = "the token was revoked: get a new one"


def client(node: Node, key: str = "") -> Client:
    return Client(node.app, [node.gateway], key or node.key)


def send(node: Node, key: str, method: str, path: str, **options: Any) -> httpx.Response:
    url, headers = f"{node.gateway}/v1/{path}", {"Authorization": f"Bearer {key}"}
    return httpx.request(method, url, headers=headers, timeout=35, verify=NO_TLS, **options)


def post(node: Node, key: str, endpoint: str, **body: Any) -> httpx.Response:
    return send(node, key, "POST", f"database/{endpoint}", json=body)


def rejections(three: list[Node], token: str, database: str) -> list[str | None]:
    """Why each node rejects a read with this token, or None."""
    read = {"database": database, "sql": "SELECT * FROM t", "wake": False}
    return [post(node, token, "query", **read).json().get("detail") for node in three]


def test_R90_a_token_opens_one_database_with_its_scope_on_every_node(three: list[Node]) -> None:
    first, second, third = three
    with client(first) as admin:
        for name in ("mine", "other"):
            admin.database(name).execute(TABLE)
        writes = admin.database("mine").create_token()
        reads = admin.database("mine").create_token(scope="read", expires_in="1h")
        with pytest.raises(NoSuchDatabase):
            admin.database("none").create_token()
    claims = jwt.decode(reads.text, options={"verify_signature": False})
    assert (writes.expires_at, reads.expires_at) == (None, claims["exp"])
    assert claims["exp"] - claims["iat"] in (3600, 3601)
    with client(second, writes.text) as tenant:
        assert tenant.list() == ("mine",)
        mine = tenant.database("mine")
        mine.atomically(lambda transaction: transaction.execute(INSERT))
        other = tenant.database("other")
        for forbidden in (
            other.schema,
            other.info,
            mine.create_token,
            mine.revoke_tokens,
            mine.drop,
        ):
            with pytest.raises(Forbidden):
                forbidden()
    with client(third, reads.text) as tenant:
        assert tenant.database("mine").query("SELECT name FROM t").scalar() == "ada"
        with pytest.raises(Forbidden):
            tenant.database("mine").execute(INSERT)
    forged = jwt.encode(claims | {"scope": "write"}, jwt.Key.from_secret(os.urandom(32)))
    assert kind_of(post(first, forged, "exec", database="mine", sql=INSERT)) == "unauthorized"
    for wrong in ({"scope": "admin"}, {"expires_in": 0}, {"expires_in": "soon"}):
        refused = post(first, first.key, "create-token", database="mine", **wrong)
        assert kind_of(refused) == "bad-request"


def test_P24_a_revocation_holds_on_all_nodes_at_once_and_wakes_nothing(
    three: list[Node],
) -> None:
    first, second, _ = three
    with client(first) as admin, client(second) as elsewhere:
        for name in ("asleep", "spared"):
            admin.database(name).execute(TABLE)
        old, spared = (admin.database(name).create_token().text for name in ("asleep", "spared"))
        blocking(node_rpc, first, "sleep", app=three[0].app, name="asleep")
        blocking(until_asleep, three, "asleep", sealed=True)
        assert rejections(three, old, "asleep") == [None] * 3
        elsewhere.database("asleep").revoke_tokens()
        assert rejections(three, old, "asleep") == [REVOKED] * 3
        new = admin.database("asleep").create_token().text
        assert rejections(three, new, "asleep") == rejections(three, spared, "spared") == [None] * 3
        assert admin.database("asleep").info().hibernating


def test_P24_a_revoked_token_cannot_commit_its_open_transaction(three: list[Node]) -> None:
    first, second, _ = three
    with client(first) as admin:
        database = admin.database("open")
        database.execute(TABLE)
        with client(second, database.create_token().text) as tenant:
            transaction = tenant.database("open").begin()
            transaction.execute(INSERT)
            database.revoke_tokens()
            with pytest.raises(Unauthorized):
                transaction.commit()
        assert database.query("SELECT count(*) FROM t").scalar() == 0


def test_token_and_drop_by_id_do_not_apply_to_a_newer_database_of_the_same_name(
    three: list[Node],
) -> None:
    first, second, _ = three
    with client(first) as admin:
        database = admin.database("again")
        database.execute(TABLE)
        token, old = database.create_token().text, database.info().id
        assert rejections(three, token, "again") == [None] * 3
        database.drop()
        assert kind_of(post(first, token, "exec", database="again", sql=TABLE)) == "unauthorized"
        assert "again" not in admin.list()
        database.execute(TABLE)
        assert all("was dropped" in str(why) for why in rejections(three, token, "again"))
        assert post(second, second.key, "drop", database="again", id=old).json() == {
            "success": True
        }
        admin.database("bystander").create()
        with pytest.raises(Conflict):
            database.drop(id=admin.database("bystander").info().id)
        assert {"again", "bystander"} <= set(admin.list())


def test_R90_cli_and_asynchronous_client_create_and_revoke_tokens(three: list[Node]) -> None:
    first, second, _ = three

    async def story() -> None:
        async with AsyncClient(three[0].app, [first.gateway], first.key) as admin:
            database = admin.database("cli")
            await database.execute(TABLE)
            own = await database.create_token(expires_in=60)
            where = (f"{three[0].app}/cli", "--key", second.key)
            code, text = await torpor(
                second, "token", "create", *where, "--scope", "read", "--json"
            )
            assert code == 0, text
            tokens = own.text, json.loads(text)["token"]
            assert [rejections(three, token, "cli") for token in tokens] == [[None] * 3] * 2
            assert (await torpor(second, "token", "revoke", *where))[0] == 0
            assert [rejections(three, token, "cli") for token in tokens] == [[REVOKED] * 3] * 2
            await database.revoke_tokens()
            await database.drop()
            assert "cli" not in await admin.list()

    trio.run(story)


def platform(node: Node, method: str, path: str, key: str = "", **options: Any) -> httpx.Response:
    return send(node, key or node.key, method, f"organizations/{node.app}/{path}", **options)


def test_R91_exactly_one_of_concurrent_creations_of_one_name_succeeds(three: list[Node]) -> None:
    def create(node: Node) -> int:
        return platform(node, "POST", "databases", json={"name": "raced"}).status_code

    with ThreadPoolExecutor(6) as threads:
        assert sorted(threads.map(create, three * 2)) == [200] + [409] * 5
    assert create(three[0]) == 409

    def seeded(node: Node) -> int:
        seed = {"seed": {"type": "database", "name": "raced"}} if node is three[0] else {}
        return platform(node, "POST", "databases", json={"name": "raced-2"} | seed).status_code

    with ThreadPoolExecutor(3) as threads:
        assert [*threads.map(seeded, three)].count(200) == 1


def test_R91_platform_api_rejects_unsupported_options_and_unauthorized_requests(
    three: list[Node],
) -> None:
    first = three[0]
    with client(first) as admin:
        admin.database("strict").create()
        token, before = admin.database("strict").create_token().text, admin.list()
        copy = {"type": "database", "name": "strict"}
        for status, options in (
            (400, {"name": "No Name"}),
            (400, {"size_limit": "plenty"}),
            (400, {"is_schema": True}),
            (400, {"use_tursodb": True}),
            (400, {"remote_encryption": {"encryption_key": "k"}}),
            (404, {"seed": copy | {"timestamp": "2024-01-01T00:00:00Z"}}),
            (400, {"seed": copy | {"timestamp": "2024-13-01"}}),
            (400, {"seed": {"type": "dump", "url": "http://127.0.0.1/"}}),
            (404, {"seed": copy | {"name": "none"}}),
        ):
            reply = platform(first, "POST", "databases", json={"name": "refused"} | options)
            assert (reply.status_code, [*reply.json()]) == (status, ["error"]), options
        tokens = "databases/strict/auth/tokens"
        for status, method, path, key in (
            (400, "POST", f"{tokens}?authorization=readonly", ""),
            (400, "POST", f"{tokens}?expiration=soon", ""),
            (401, "GET", "databases", "torpor_00000000_" + "a" * 22),
            (403, "POST", tokens, token),
            (403, "DELETE", "databases/strict", token),
            (404, "DELETE", "databases/none", ""),
            (404, "GET", "members", ""),
            (405, "PUT", "databases", ""),
        ):
            reply = platform(first, method, path, key)
            assert (reply.status_code, [*reply.json()]) == (status, ["error"]), path
        assert send(first, first.key, "GET", "organizations/other/databases").status_code == 403
        assert admin.list() == before


def test_R91_platform_api_takes_back_its_configuration_and_names_a_forks_parent(
    three: list[Node],
) -> None:
    first = three[0]
    options = {"name": "source", "group_id": "any", "use_tursodb": False}
    source = platform(first, "POST", "databases", json=options).json()["database"]
    path = "databases/source/configuration"
    configuration = platform(first, "GET", path).json()
    assert platform(first, "PATCH", path, json=configuration).json() == configuration
    for change in ({"allow_attach": True}, {"allowed_ips": ["192.0.2.1"]}):
        assert platform(first, "PATCH", path, json=change).status_code == 400

    seed = {"type": "database", "name": "source"}
    platform(first, "POST", "databases", json={"name": "branch", "seed": seed}).raise_for_status()
    parent = {"id": source["DbId"], "name": "source"}
    listed = platform(first, "GET", "databases").json()["databases"]
    assert {row["Name"]: row["parent"] for row in listed} == {"branch": parent, "source": None}
    assert platform(first, "GET", "databases/branch").json()["database"]["parent"] == parent
    with Admin([first.gateway], first.key) as admin:
        limited = admin.create_key(scope="admin", databases="branch").key
    assert platform(first, "GET", "databases/branch", limited).json()["database"]["parent"] is None


def test_pool_of_sqlalchemy_gets_a_new_token_once_its_own_has_ended(three: list[Node]) -> None:
    node = three[0]
    address = node.gateway.removeprefix("http://")
    engine = sqlalchemy.create_engine(f"torpor://:unused@{address}/{node.app}/pooled?cache=off")
    with client(node) as admin:
        database = admin.database("pooled")
        database.execute(TABLE)

        @sqlalchemy.event.listens_for(engine, "do_connect")
        def with_new_token(_dialect, _record, _arguments, options) -> None:
            options["key"] = database.create_token().text

        def use() -> None:
            with engine.connect() as connection:
                assert connection.exec_driver_sql("SELECT 1").scalar() == 1

        use()
        database.revoke_tokens()
        with pytest.raises(sqlalchemy.exc.DBAPIError, match="revoked"):
            use()
        use()
    engine.dispose()


def test_R90_R91_changes_are_audited_without_the_token(three: list[Node]) -> None:
    first = three[0]
    platform(first, "POST", "databases", json={"name": "audited"}).raise_for_status()
    issued = platform(first, "POST", "databases/audited/auth/tokens?expiration=1w1d").json()["jwt"]
    claims = jwt.decode(issued, options={"verify_signature": False})
    assert claims["exp"] - claims["iat"] - 8 * 86400 in (0, 1)
    platform(first, "POST", "databases/audited/auth/rotate").raise_for_status()
    platform(first, "DELETE", "databases/audited").raise_for_status()
    entries = blocking(node_rpc, first, "audit")["entries"]
    own = [entry for entry in reversed(entries) if entry["arguments"].get("name") == "audited"]
    assert [entry["operation"] for entry in own] == [
        "create",
        "token create",
        "token revoke",
        "drop",
    ]
    assert {(entry["key"], entry["outcome"]) for entry in own} == {(first.key.split("_")[1], "ok")}
    assert issued not in json.dumps(entries)


@pytest.mark.long
def test_P24_a_node_that_was_down_during_a_revocation_accepts_no_old_token(
    three: list[Node],
) -> None:
    first, _, third = three
    with client(first) as admin:
        database = admin.database("missed")
        database.execute(TABLE)
        token = database.create_token().text
        assert rejections(three, token, "missed") == [None] * 3
        blocking(third.killed)
        try:
            database.revoke_tokens()
        finally:
            blocking(third.start)
        assert rejections(three, token, "missed") == [REVOKED] * 3
        blocking(until_live, three)


def test_size_limit_of_one_database_holds_on_every_node_until_it_is_raised(
    three: list[Node], tmp_path: Path
) -> None:
    fill = "INSERT INTO t VALUES (zeroblob(?))"
    created = platform(three[0], "POST", "databases", json={"name": "small", "size_limit": "2mb"})
    assert created.status_code == 200, created.text
    configuration = "databases/small/configuration"
    assert platform(three[0], "GET", configuration).json()["size_limit"] == "2000000"
    with client(three[0]) as admin:
        small, other = admin.database("small"), admin.database("unlimited")
        for database in (small, other):
            database.execute("CREATE TABLE t (v)")
        small.execute(fill, [1_000_000])
        other.execute(fill, [3_000_000])
        for node in three:
            with client(node) as through, pytest.raises(TorporError, match="limit of 2000000"):
                through.database("small").execute(fill, [1_500_000])
        with pytest.raises(TorporError, match="limit of 2000000"), small.begin() as transaction:
            transaction.execute(fill, [1_500_000])
        exported = send(three[0], three[0].key, "GET", "database/export?database=unlimited")
        (tmp_path / "large.db").write_bytes(exported.content)
        with pytest.raises(TorporError, match="may have 2000000"):
            small.import_file(tmp_path / "large.db", replace=True)

        # The limit outlasts a hibernation, and a change of another setting.
        name = f"{three[0].app}/small"
        assert blocking(torpor, three[0], "set", name, "--sleep-after", "1h")[0] == 0
        assert blocking(torpor, three[0], "sleep", name) == (0, f"{name} hibernates\n")
        with pytest.raises(TorporError, match="limit of 2000000"):
            small.execute(fill, [1_500_000])
        assert small.query("SELECT count(*) FROM t").scalar() == 1

        assert platform(
            three[0], "PATCH", configuration, json={"size_limit": "1tb"}
        ).is_client_error
        assert blocking(torpor, three[0], "set", name, "--max-size", "4MiB")[0] == 0
        for node in three:
            while platform(node, "GET", configuration).json()["size_limit"] != str(4 << 20):
                pass
        small.execute(fill, [1_500_000])
        with pytest.raises(TorporError, match=f"limit of {4 << 20}"):
            small.execute(fill, [3_000_000])
