"""Requests that have begun, and credentials that are revoked meanwhile."""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack, closing
from http.client import HTTPResponse
from typing import Any

import httpx

from tests.common.sql.database import Database, Session, query
from tests.common.sql.hrana import execute
from tests.launcher import blocking
from tests.waits import until, until_leader

INSERT = "INSERT INTO t VALUES ('late')"


class Credential:
    """A new admin ``key`` or a write ``token``. Only the first node has ever seen the token."""

    def __init__(self, db: Database, kind: str) -> None:
        self._db, self._kind = db, kind
        if kind == "key":
            self.text: str = self._as_admin("admin/key/create", scope="admin")["key"]
        else:
            self.text = self._as_admin("database/create-token", database=db.name)["token"]
        self.bearer = f"Bearer {self.text}"

    def _as_admin(self, path: str, **body: str) -> Any:
        node = self._db.nodes[0]
        headers = {"Authorization": f"Bearer {node.key}"}
        response = self._db.http.post(f"{node.gateway}/v1/{path}", json=body, headers=headers)
        return response.raise_for_status().json()

    def revoke(self) -> None:
        """Return once all nodes know of the revocation."""
        if self._kind == "token":
            self._as_admin("database/revoke-tokens", database=self._db.name)
            return
        self._as_admin("admin/key/revoke", id=self.text.split("_")[1])
        urls = [f"{node.gateway}/v1/database/list" for node in self._db.nodes]
        get, headers = self._db.http.get, {"Authorization": self.bearer}
        until(lambda: all("revoked" in get(url, headers=headers).text for url in urls))


class Pending:
    """A GET, or a POST whose head the gateway has accepted, and whose body it now waits for."""

    def __init__(self, gateway: str, authorization: str, path: str, body: object = None) -> None:
        url = httpx.URL(gateway)
        self._body = json.dumps(body).encode()
        self._socket = socket.create_connection((url.host, url.port or 0), timeout=60)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        self._response = HTTPResponse(self._socket)
        head = f"{path} HTTP/1.1\r\nHost: {url.host}\r\nAuthorization: {authorization}\r\n"
        if body is None:
            self._socket.sendall(f"GET {head}\r\n".encode())
            return
        head += f"Content-Length: {len(self._body)}\r\nExpect: 100-continue\r\n"
        self._socket.sendall(f"POST {head}\r\n".encode())
        assert self._socket.recv(4096) == b"HTTP/1.1 100 Continue\r\n\r\n"

    def send_body(self) -> None:
        self._socket.sendall(self._body)

    def response(self) -> HTTPResponse:
        self._response.begin()
        return self._response

    def close(self) -> None:
        self._response.close()
        self._socket.close()


def revoke_in_queue(db: Database, kind: str) -> list[bytes]:
    """Revoke a credential while its inserts into the table ``t`` wait for the write lock, on
    another node than the one that has accepted it. Returns the bodies of their responses."""
    leader = blocking(until_leader, [*db.nodes], db.name)
    db.nodes = sorted(db.nodes, key=lambda node: node is leader)
    credential, holder = Credential(db, kind), Session(db)
    transaction = ("BEGIN IMMEDIATE", INSERT, "COMMIT")
    bodies = {
        "/v1/database/sql": {"database": db.name, "sql": INSERT},
        "/v1/database/session": {
            "database": db.name,
            "n": 1,
            "queries": [*map(query, transaction)],
        },
        f"/db/{db.name}/v3/pipeline": {"requests": [execute(INSERT), execute(INSERT)]},
    }
    holder.run("BEGIN IMMEDIATE")
    with ExitStack() as stack:
        requests = [
            stack.enter_context(
                closing(Pending(db.nodes[0].gateway, credential.bearer, path, body))
            )
            for path, body in bodies.items()
        ]
        for pending in requests:
            pending.send_body()
        for _ in db.nodes:  # One of these steps follows the writes on their way to the leader.
            holder.run("SELECT 1")
        credential.revoke()
        holder.run("COMMIT")
        return [pending.response().read() for pending in requests]
