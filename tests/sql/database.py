"""A database of a real cluster, through the HTTP API, and plain SQLite to compare it with."""

from __future__ import annotations

import base64
import itertools
import json
import math
import shutil
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import httpx

from runtime.gateway.session.connection import load_vector_search
from runtime.gateway.sql.lexer import quoted
from tests.launcher import Node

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
    """Its requests go to the gateways of all nodes in turn."""

    def __init__(self, nodes: Sequence[Node], name: str, key: str = "") -> None:
        self.nodes, self.name, self.key = nodes, name, key
        self._round_robin = itertools.cycle(nodes)
        self.http = httpx.Client(timeout=200, verify=False)

    def close(self) -> None:
        self.http.close()

    def post(self, path: str, headers: dict[str, str] | None = None, **body: Any) -> httpx.Response:
        named = body if "transaction" in body else {"database": self.name} | body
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
        """Each in a request of its own. Returns the rows of the last one."""
        answers = [self.must("database/sql", format="rows", **query(step)) for step in steps]
        return rows_of(answers[-1])

    def batch(self, *steps: Step) -> list[list[tuple[Any, ...]]]:
        answer = self.must("database/transaction", format="rows", queries=[*map(query, steps)])
        return [*map(rows_of, answer["results"])]

    def files(self) -> list[Path]:
        """The database file of each member."""
        pattern = f"{self.nodes[0].app}_{self.name}/*/rqlite/db.sqlite"
        return [file for node in self.nodes for file in node.data.glob(pattern)]

    def replicas(self) -> list[dict[str, Any]]:
        """What each member's files have, once they have applied the same batches."""
        until = time.monotonic() + 30
        self.must("database/query", sql="SELECT 1", consistency="strong")
        while True:
            found = [_copy_of(file) for file in self.files()]
            if all(found) and len({one[0] for one in found if one}) == 1:
                return [one[1] for one in found if one]
            assert time.monotonic() < until, "the members do not reach the same batch"
            time.sleep(0.05)


class Session:
    """A client of the session endpoint."""

    def __init__(self, database: Database) -> None:
        self.database, self.n = database, 0
        self.answer: dict[str, Any] = {}

    def step(self, *steps: Step, again: bool = False, **more: Any) -> dict[str, Any]:
        """The response, perhaps with an error. ``again``: repeat the last step."""
        if not again:
            self.n += 1
            self._kept = {name: self.answer.get(name) for name in ("state", "session")}
        self.answer = self.database.must(
            "database/session",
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
    load_vector_search(connection)
    connection.execute("PRAGMA foreign_keys = ON")
    return connection


def _copy_of(file: Path) -> tuple[int, dict[str, Any]] | None:
    """The count of batches, and the contents. A connection to the file itself could make rqlited's
    snapshot fail. None: the copy was torn by one."""
    with tempfile.TemporaryDirectory() as directory:
        before = file.stat().st_mtime_ns
        for ending in ("", "-wal"):
            shutil.copyfile(f"{file}{ending}", f"{directory}/copy{ending}")
        if file.stat().st_mtime_ns != before:
            return None
        with closing(plain(f"{directory}/copy")) as copy:
            written = copy.table_exists("main", "sqlite_torpor")
            return written and copy.execute("SELECT batches FROM sqlite_torpor").get, contents(copy)


def contents(connection: Any) -> dict[str, Any]:
    """Schema, header and every stored value with its type, without Torpor's own tables."""

    def select(sql: str, *args: Any) -> list[tuple[Any, ...]]:
        return connection.execute(sql, args).fetchall()

    schema = select(
        "SELECT type, name, tbl_name, sql, rootpage > 0 FROM main.sqlite_schema "
        "WHERE tbl_name NOT GLOB 'sqlite_torpor*' ORDER BY type, name"
    )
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
        found[name] = sorted(
            map(repr, select(f"SELECT {values} FROM main.{quoted(name)} NOT INDEXED"))
        )
    return found


def assert_replicas_equal(database: Database, connection: Any) -> None:
    wanted, replicas = contents(connection), database.replicas()
    assert len(replicas) == 3
    for replica in replicas:
        for part in wanted | replica:
            assert replica.get(part) == wanted.get(part), part
