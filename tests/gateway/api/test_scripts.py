"""A script's error says which statement has failed, and which ones are committed. Each statement
inserts its own number, so the rows that stay give the expected values."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import pytest

from tests.gateway.gateway_world import ENDLESS, gateway, post, rqliteds

pytestmark = pytest.mark.real

SCHEMA = (
    "CREATE TABLE t (n INTEGER PRIMARY KEY, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED); "
    "INSERT INTO t (n) VALUES (0)"
)
OK = "INSERT INTO t (n) VALUES ({n})"
BAD = "INSERT INTO t (n) VALUES ({n}), (0)"
ORPHAN = "INSERT INTO t VALUES ({n}, -1)"
THREE = "INSERT INTO t (n) VALUES ({n}), (100), (101)"
MANY = "SELECT * FROM json_each('[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11]')"
NOTHING = "nothing was changed"


class Case(NamedTuple):
    script: list[str]
    statement: int
    committed: int
    words: str


CASES = [
    Case([OK, OK, BAD, OK], 3, 2, "only statements 1 to 2 are committed"),
    Case([BAD, OK], 1, 0, NOTHING),
    Case(["SELECT 1", BAD], 2, 0, NOTHING),
    Case(["BEGIN", OK, BAD, "COMMIT"], 3, 0, NOTHING),
    Case([OK, "BEGIN", OK, BAD, "COMMIT"], 4, 1, "only statement 1 is committed"),
    Case(["BEGIN", OK, "COMMIT", OK, BAD], 5, 4, "1 to 4"),
    Case([OK, "BEGIN", OK, "ROLLBACK", BAD], 5, 1, "only statement 1"),
    Case(["SAVEPOINT a", OK, "SAVEPOINT b", OK, "RELEASE b", BAD, "RELEASE a"], 6, 0, NOTHING),
    Case(["SAVEPOINT a", OK, "RELEASE a", BAD], 4, 3, "1 to 3"),
    Case([OK, "BEGIN", OK, BAD.replace("INTO", "OR ROLLBACK INTO"), "COMMIT"], 4, 1, "only"),
    Case([OK, BAD.replace("INTO", "OR FAIL INTO"), OK], 2, 2, "up to the failing row"),
    Case([OK, "BEGIN", BAD.replace("INTO", "OR FAIL INTO"), "COMMIT"], 3, 1, "only"),
    Case([OK, "BEGIN", ORPHAN, "COMMIT", OK], 4, 1, "only statement 1"),
    Case([OK, OK, OK, ENDLESS], 4, 0, NOTHING),
    Case([OK, OK, MANY, OK], 3, 2, "1 to 2"),
    Case([OK, f"INSERT INTO t (n) SELECT value + 100 FROM ({MANY}) RETURNING n"], 2, 0, NOTHING),
]
OVER_ROW_LIMIT = Case([OK, OK, THREE, OK], 3, 0, NOTHING)


async def test_script_error_names_the_failed_and_the_committed_statements(tmp_path: Path) -> None:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        urls = {("one", "users"): running["one"].url}
        async with gateway(urls, query_timeout_s=2.0, rows=10) as world, world.client() as client:
            (await post(client, "exec", sql=SCHEMA)).raise_for_status()
            token = (await post(client, "create-token", row_limit=2)).json()["token"]
            for number, case in enumerate([*CASES, OVER_ROW_LIMIT]):
                script = [sql.format(n=n) for n, sql in enumerate(case.script, 1)]
                body = {"database": "users", "sql": ";".join(script)}
                headers = {"Idempotency-Key": f"key-{number}"}
                if case is OVER_ROW_LIMIT:
                    headers["Authorization"] = f"Bearer {token}"
                for _ in range(1 if ENDLESS in script else 2):
                    response = await client.post("/v1/database/sql", json=body, headers=headers)
                    problem = response.json()
                    assert (problem["statement"], problem["committed"]) == case[1:3], case
                    assert problem["detail"].startswith(f"statement {case.statement}: ")
                    assert problem["detail"].count(case.words) == 1, problem
                    assert "changes much data" not in problem["detail"]
                kept = await post(client, "exec", sql="DELETE FROM t WHERE n RETURNING n")
                leading = enumerate(script[: problem["committed"]], 1)
                expected = [{"n": n} for n, sql in leading if sql.startswith("INSERT")]
                assert kept.json()["items"] == expected, case

            tried = await post(client, "sql", sql=f"{OK};{BAD}".format(n=1), dry_run=True)
            assert (tried.json()["statement"], tried.json()["committed"]) == (2, 0)
            read = await post(client, "query", sql=f"{MANY}; SELECT 1")
            assert (read.json()["statement"], read.json()["committed"]) == (1, 0)
            unclosed = (await post(client, "sql", sql=f"BEGIN; {OK.format(n=1)}")).json()
            assert (unclosed.get("statement"), unclosed["committed"]) == (None, 0)
            alone = (await post(client, "sql", sql=BAD.format(n=1))).json()
            assert not {"statement", "committed"} & alone.keys()
