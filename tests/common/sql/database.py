"""A database of a real cluster, through the HTTP API, and plain SQLite to compare it with."""

from __future__ import annotations

import base64
import itertools
import json
import math
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import apsw
import httpx

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages import convert, outer
from runtime.common.pages.layout import State
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.common.sql.lexer import quoted
from runtime.sandbox.functions import add_functions
from tests.launcher import Node, blocking, event
from tests.waits import until_all, until_asleep

_PAGE_ROWS = 2000
"""So many rows are within the limits of one result."""
Step = str | tuple[str, Any]
"""A statement, alone or with its arguments."""


class Problem(Exception):
    def __init__(self, document: dict[str, Any]) -> None:
        self.type = document["type"].rpartition(":")[2]
        self.detail, self.code = document["detail"], document.get("code", "")
        self.may_have_committed = document.get("may_have_committed", False)
        super().__init__(f"{self.type}: {self.detail}")


def _sent(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, float) and math.isinf(value):
        return {"real": "Infinity" if value > 0 else "-Infinity"}
    return value


def query(step: Step) -> dict[str, Any]:
    sql, args = (step, []) if isinstance(step, str) else step
    named = isinstance(args, dict)
    return {
        "sql": sql,
        "args": {k: _sent(v) for k, v in args.items()} if named else [*map(_sent, args)],
    }


def rows_of(result: dict[str, Any]) -> list[tuple[Any, ...]]:
    return [
        tuple(base64.b64decode(v["base64"]) if isinstance(v, dict) else v for v in row)
        for row in result.get("rows", [])
    ]


class Database:
    """A database whose requests go to the gateways of all nodes in turn."""

    def __init__(self, nodes: Sequence[Node], name: str, key: str = "") -> None:
        self.nodes, self.name, self.key = nodes, name, key
        self._round_robin = itertools.cycle(nodes)
        self.http = httpx.Client(timeout=200, verify=False)

    def close(self) -> None:
        self.http.close()

    def post(self, path: str, headers: dict[str, str] | None = None, **body: Any) -> httpx.Response:
        named = {"database": self.name} | body
        node = next(self._round_robin)
        headers = {"Authorization": f"Bearer {self.key or node.key}"} | (headers or {})
        return self.http.post(f"{node.gateway}/v1/{path}", json=named, headers=headers)

    def must(self, path: str, headers: dict[str, str] | None = None, **body: Any) -> dict[str, Any]:
        """The response. Raises :class:`Problem`."""
        reply = self.post(path, headers, **body)
        if reply.status_code != 200:
            raise Problem(reply.json())
        return json.loads(reply.content)

    def run(self, *steps: Step) -> list[tuple[Any, ...]]:
        """Run each step in a request of its own, and return the rows of the last one."""
        answers = [self.must("database/sql", format="rows", **query(step)) for step in steps]
        return rows_of(answers[-1])

    def batch(self, *steps: Step) -> list[list[tuple[Any, ...]]]:
        answer = self.must("database/transaction", format="rows", queries=[*map(query, steps)])
        return [*map(rows_of, answer["results"])]

    def contents(self, **options: str) -> dict[str, Any]:
        """The :func:`contents` that a client reads. ``options``: those of ``database/query``."""

        def select(sql: str, *args: Any) -> list[tuple[Any, ...]]:
            asked = query((sql, args)) | options
            return rows_of(self.must("database/query", format="rows", **asked))

        return _contents(select)

    def get(self, path: str, **parameters: str) -> httpx.Response:
        """Raises ``httpx.HTTPStatusError``."""
        node = next(self._round_robin)
        return self.http.get(
            f"{node.gateway}/v1/{path}",
            params={"database": self.name} | parameters,
            headers={"Authorization": f"Bearer {self.key or node.key}"},
        ).raise_for_status()

    def seal_and_wake(self) -> None:
        """Have it hibernate with a seal, and then wake on all nodes without a write."""
        nodes, named = [*self.nodes], {"app": self.nodes[0].app, "name": self.name}
        blocking(node_rpc, nodes[0], "sleep", **named)
        blocking(until_asleep, nodes, self.name, sealed=True)
        blocking(node_rpc, nodes[0], "wake", **named)
        blocking(until_all, nodes, lambda view: view["state"] == "active", database=self.name)

    def files(self) -> list[Path]:
        """The outer file of each member."""
        pattern = f"{self.nodes[0].app}_{self.name}/*/rqlite/db.sqlite"
        return [file for node in self.nodes for file in node.data.glob(pattern)]

    def states(self) -> list[State]:
        """Each member's row of the table ``state``, once all have applied the same batches."""
        return self.on_each_member(lambda file: file.state)

    def replicas(self) -> list[dict[str, Any]]:
        """The :func:`contents` of each member's inner file, once all have applied the same
        batches. Raises :class:`outer.Damaged`."""
        return self.on_each_member(_inner_contents)

    def on_each_member[T](self, read: Callable[[outer.OuterFile], T]) -> list[T]:
        """Read each member's outer file, once all have applied the same batches. The files are read
        as bytes, because a connection to one could make rqlited's snapshot fail."""
        until = time.monotonic() + 30
        self.must("database/query", sql="SELECT 1", consistency="strong")
        while True:
            with suppress(FileNotFoundError, FilesReplaced, ViewLost), ExitStack() as stack:
                members = [stack.enter_context(opened(file)) for file in self.files()]
                if (
                    len({(member.state.fencing_token, member.state.batches) for member in members})
                    == 1
                ):
                    return [*map(read, members)]
            assert time.monotonic() < until, "the members do not reach the same batch"
            time.sleep(0.05)


class Session:
    """A client of the session endpoint."""

    def __init__(self, database: Database) -> None:
        self.database, self.n = database, 0
        self.answer: dict[str, Any] = {}

    def step(self, *steps: Step, again: bool = False, id: str = "", **more: Any) -> dict[str, Any]:
        """The response, perhaps with an error. ``again``: repeat the last step."""
        if not again:
            self.n += 1
            self._kept = {name: self.answer.get(name) for name in ("state", "session")}
        self.answer = self.database.must(
            "database/session",
            {"X-Torpor-Step-Id": id} if id else None,
            queries=[*map(query, steps)],
            n=self.n,
            format="rows",
            **self._kept,
            **more,
        )
        return self.answer

    def run(self, *steps: Step, **more: Any) -> list[tuple[Any, ...]]:
        """The rows of the last one. Raises :class:`Problem`."""
        answer = self.step(*steps, **more)
        if "error" in answer:
            raise Problem(answer["error"])
        return rows_of(answer["results"][-1]) if answer["results"] else []


def plain(file: str = ":memory:") -> Any:
    """SQLite itself, as a program would open it that wants foreign keys."""
    connection: Any = apsw.Connection(file, statementcachesize=0)
    add_functions(connection)
    connection.execute("PRAGMA foreign_keys = ON")
    return connection


def opened(file: Path) -> AbstractContextManager[outer.OuterFile]:
    """The outer file of a running rqlited."""
    return outer.opened(*(Path(f"{file}{ending}") for ending in ("", "-wal", "-shm")))


def _inner_contents(file: outer.OuterFile) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as directory:
        convert.unwrap(file, inner := Path(directory, "inner"))
        with closing(plain(str(inner))) as connection:
            return contents(connection)


def contents(connection: Any) -> dict[str, Any]:
    """The whole schema, the header, the result of ``integrity_check``, and every stored value with
    its type."""
    return _contents(lambda sql, *args: connection.execute(sql, args).fetchall())


def _contents(select: Callable[..., list[tuple[Any, ...]]]) -> dict[str, Any]:
    schema = select(
        "SELECT type, name, tbl_name, sql, rootpage > 0 FROM main.sqlite_schema ORDER BY type, name"
    )
    # SQLite keeps sqlite_sequence after the last table with AUTOINCREMENT is dropped. Its VACUUM,
    # with which an export is made, leaves that table out.
    if not any("AUTOINCREMENT" in (sql or "").upper() for _, _, _, sql, _ in schema):
        schema = [row for row in schema if row[1] != "sqlite_sequence"]
    found: dict[str, Any] = {
        "schema": schema,
        "header": [select(f"PRAGMA {name}") for name in ("user_version", "application_id")],
        "integrity": select("PRAGMA main.integrity_check"),
    }
    for name in [name for kind, name, _, _, stored in schema if kind == "table" and stored]:
        described = select("SELECT name FROM pragma_table_xinfo(?, 'main') WHERE hidden != 2", name)
        columns = [quoted(column) for (column,) in described]
        ((without_rowid,),) = select(
            "SELECT wr FROM pragma_table_list(?) WHERE schema = 'main'", name
        )
        if not without_rowid and not name.startswith("sqlite_"):
            columns.append("_rowid_")
        values = ",".join(
            f"typeof({c}), iif(typeof({c}) = 'text', CAST({c} AS BLOB), {c})" for c in columns
        )
        scan = f"SELECT {values} FROM main.{quoted(name)} NOT INDEXED LIMIT {_PAGE_ROWS} OFFSET ?"
        rows = select(scan, 0)
        while rows and len(rows) % _PAGE_ROWS == 0 and (more := select(scan, len(rows))):
            rows += more
        found[name] = sorted(map(repr, rows))
    return found


def assert_same(found: dict[str, Any], wanted: dict[str, Any], where: str) -> None:
    """Compare two results of :func:`contents`. pytest would take minutes to explain a difference
    between large tables."""
    for part in wanted | found:
        for got, expected in itertools.zip_longest(found.get(part, ()), wanted.get(part, ())):
            if got != expected:
                raise AssertionError(f"{part} in {where}: {got!s:.500}, not {expected!s:.500}")


def assert_replicas_equal(database: Database, connection: Any) -> None:
    """Each member has the contents of this connection, and has not needed a repair for that."""
    wanted, replicas = contents(connection), database.replicas()
    assert (len(replicas), wanted["integrity"]) == (3, [("ok",)])
    for replica in replicas:
        assert_same(replica, wanted, "a member's file")
    damaged = event("replica damaged", database=f"{database.nodes[0].app}/{database.name}")
    assert not any(node.count(damaged) for node in database.nodes)
