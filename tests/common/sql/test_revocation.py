"""A key or token is revoked after its request has begun, on three real nodes.

See ``specs/design/security.md#when-a-credential-is-checked``.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from http.client import IncompleteRead

import pytest

from tests.common.sql.database import Database
from tests.common.sql.hrana import Failed, Socket, execute, stmt
from tests.common.sql.revocation import INSERT, Credential, Pending, revoke_in_queue
from tests.launcher import Node
from tests.syscalls import frozen

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def table(db: Database) -> None:
    db.run("CREATE TABLE t (v)")


def test_a_body_that_arrives_after_the_revocation_does_nothing(
    three: list[Node], db: Database
) -> None:
    key, node = Credential(db, "key"), three[0]
    named = {"database": db.name}
    bodies = {
        "/v1/database/sql": named | {"sql": INSERT},
        "/v1/database/create-token": named,
        "/v1/database/drop": named,
        "/v1/database/import?database=late": {},
        "/v1/admin/key/create": {"scope": "admin"},
        f"/v1/organizations/{node.app}/databases": {"name": "late", "group": "default"},
        f"/db/{db.name}/v3/pipeline": {"requests": [execute(INSERT)]},
    }
    with ExitStack() as stack:
        requests = {
            path: stack.enter_context(closing(Pending(node.gateway, key.bearer, path, body)))
            for path, body in bodies.items()
        }
        key.revoke()
        for path, pending in requests.items():
            pending.send_body()
            assert pending.response().status == 401, path
    assert db.run("SELECT * FROM t") == []


@pytest.mark.parametrize("kind", ["key", "token"])
def test_a_write_that_waits_for_the_lock_is_rejected(db: Database, kind: str) -> None:
    for response in revoke_in_queue(db, kind):
        assert b"was revoked" in response
    assert db.run("SELECT * FROM t") == []


def test_a_read_that_waits_for_a_leader_returns_no_rows(three: list[Node], db: Database) -> None:
    token = Credential(db, "token")
    read = {"database": db.name, "sql": "SELECT * FROM t", "consistency": "strong"}
    with closing(Pending(three[0].gateway, token.bearer, "/v1/database/sql", read)) as pending:
        processes = [
            process for node in three for process in node.rqliteds(f"{node.app}_{db.name}")
        ]
        with frozen(process.pid for process in processes):
            pending.send_body()
            token.revoke()
        assert pending.response().status == 401


def test_a_download_ends_with_its_token(three: list[Node], db: Database) -> None:
    # In hexadecimal, this is more than the buffers of a connection hold.
    db.run(*["INSERT INTO t VALUES (zeroblob(1000000))"] * 6)
    token = Credential(db, "token")
    with closing(Pending(three[0].gateway, token.bearer, f"/db/{db.name}/dump")) as pending:
        response = pending.response()
        assert response.status == 200
        token.revoke()
        with pytest.raises(IncompleteRead):
            response.read()


@pytest.mark.parametrize(("sql", "is_write"), [("SELECT * FROM t", False), (INSERT, True)])
def test_a_cursor_ends_with_its_token(
    three: list[Node], db: Database, sql: str, is_write: bool
) -> None:
    token = Credential(db, "token")
    with Socket(three[0].gateway, db.name, token.text) as socket:
        batch = {"steps": [{"stmt": stmt(sql)}]}
        socket.request({"type": "open_cursor", "cursor_id": 1, "batch": batch})
        token.revoke()
        with pytest.raises(Failed, match="was revoked") as failed:
            socket.request({"type": "fetch_cursor", "cursor_id": 1, "max_count": 9})
        assert ("may have been committed" in failed.value.message) == is_write
