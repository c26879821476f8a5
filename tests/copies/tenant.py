"""One database on real nodes, with its local copies."""

from __future__ import annotations

import tempfile
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from attrs import define

from runtime.cli.spawned.cluster import node_rpc
from tests.copies.clients import KINDS, Copy, Proxy, proxy
from tests.launcher import Node, blocking
from tests.waits import until_asleep
from torpor import Client, Database

NAME: Final = "users"
TABLE: Final = "CREATE TABLE t (id TEXT PRIMARY KEY, v); INSERT INTO t VALUES ('a', 1);"
ROWS: Final = "SELECT * FROM t ORDER BY id"
TOTALS: Final = "SELECT count(*), sum(length(v)), max(v) FROM t"
FEW_PAGES: Final = 16_000
"""The most bytes that the sync of one changed row may take."""


def fill(rows: int, prefix: str = "k") -> str:
    """Return a statement that inserts rows of about a kilobyte."""
    numbers = f"WITH RECURSIVE c(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM c LIMIT {rows})"
    return f"INSERT INTO t {numbers} SELECT '{prefix}' || n, hex(randomblob(480)) FROM c;"


@define
class Tenant:
    """The copies reach ``nodes`` through ``proxy``. The server's side is ``database``."""

    nodes: list[Node]
    client: Client
    proxy: Proxy
    directory: Path
    _stack: ExitStack

    @property
    def database(self) -> Database:
        return self.client.database(NAME)

    def rows(self, sql: str) -> list[list[Any]]:
        return [[*row] for row in self.database.query(sql, wake=False)]

    def copy(self, kind: str, *, token: str = "", path: Path | None = None, **options: Any) -> Copy:
        """Open a copy. By default it has a new file, and the application's key."""
        path = path or Path(tempfile.mkdtemp(dir=self.directory)) / "local.db"
        url = f"{self.proxy.url}/db/{NAME}"
        copy = Copy(kind, path, url, token or self.nodes[0].key, **options)
        self._stack.callback(copy.kill)
        copy.open()
        return copy

    def copies(self, kinds: Sequence[str] = KINDS, **options: Any) -> list[Copy]:
        return [self.copy(kind, **options) for kind in kinds]

    def follow(self, copies: Sequence[Copy], sql: str = ROWS, at_most: int = 1 << 40) -> None:
        """Sync each copy, with ``at_most`` so many bytes, and compare it with the database."""
        expected = self.rows(sql)
        for copy in copies:
            before = self.proxy.downloaded
            copy.sync()
            assert self.proxy.downloaded - before <= at_most, copy.kind
            assert copy.rows(sql) == expected, copy.kind
            copy.check_integrity()

    def hibernate(self) -> None:
        blocking(node_rpc, self.nodes[0], "sleep", app=self.nodes[0].app, name=NAME)
        blocking(until_asleep, self.nodes, NAME, sealed=True)

    def is_running(self) -> bool:
        return any(node.rqliteds(f"{node.app}_{NAME}") for node in self.nodes)


@contextmanager
def tenant_at(url: str, nodes: list[Node], directory: Path) -> Generator[Tenant]:
    """``url`` is that of a gateway, or of a load balancer."""
    with ExitStack() as stack:
        client = stack.enter_context(Client(nodes[0].app, [url], nodes[0].key))
        yield Tenant(nodes, client, stack.enter_context(proxy(url)), directory, stack)
