"""The nodes behind the console of a test."""

from __future__ import annotations

import base64
from typing import Any

import httpx
from attrs import frozen

from runtime.cli.spawned.cluster import node_rpc
from tests.launcher import APP, Node, blocking
from tests.waits import inspected, until_asleep

SHOP = """
CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, plan TEXT);
INSERT INTO customers VALUES (1, 'Ada', 'pro'), (2, 'Bo', NULL), (3, 'Cy', 'free');
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer REFERENCES customers, cents INTEGER);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)
INSERT INTO orders SELECT i, 1 + i % 3, i * 37 % 11 FROM n;
CREATE VIEW pairs AS SELECT a.id FROM orders AS a, orders AS b, orders AS c"""


@frozen
class Site:
    cluster: list[Node]
    gateway: int = 0
    """The node whose gateway is used."""

    @property
    def url(self) -> str:
        return self.cluster[self.gateway].gateway

    def rpc(self, do: str, **arguments: Any) -> Any:
        return blocking(node_rpc, self.cluster[0], do, **arguments)

    def key(self, scope: str, app: str = APP) -> str:
        return self.rpc("key create", scope=scope, app="" if scope == "operator" else app)["key"]

    def execute(self, database: str, sql: str, *args: object, app: str = APP) -> None:
        blocking(self.cluster[0].execute, database, sql, [*args], app)

    def hibernate(self, database: str) -> None:
        self.rpc("sleep", app=APP, name=database)
        blocking(until_asleep, self.cluster, database, sealed=True)

    def state(self, database: str) -> tuple[str, int]:
        """Return the database's phase and epoch. A wake changes them, even if the database
        hibernates again."""
        found = blocking(inspected, self.cluster[0], database)
        return found["phase"], found["epoch"]

    def query(self, key: str, database: str, **more: object) -> httpx.Response:
        body = {"database": database, "sql": "SELECT 1"} | more
        headers = {"Authorization": f"Bearer {key}"}
        url = f"{self.url}/v1/database/query"
        return httpx.post(url, json=body, headers=headers, timeout=60, verify=False)

    def rows(self, database: str, sql: str) -> list[list[Any]]:
        """Return what the database has, without the console."""
        response = self.query(self.cluster[0].key, database, sql=sql, format="rows")
        assert response.status_code == 200, response.text
        return [[*map(_decoded, row)] for row in response.json()["rows"]]

    def push(self, match: str, files: dict[str, str]) -> None:
        options = {"baseline": "none", "force": True, "eager": True}
        self.rpc("migrate push", app=APP, match=match, files=files, **options)


def _decoded(value: Any) -> Any:
    return base64.b64decode(value["base64"]) if isinstance(value, dict) else value
