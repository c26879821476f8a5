"""After any request, a warm connection behaves like a new one.

See ``specs/design/security.md#when-a-credential-is-checked``.
"""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.common.sql.messages import Failure, Request, Result, SandboxJob, State
from runtime.sandbox.session import pragmas
from runtime.sandbox.session.connection import Connection
from tests.common.pages.replica import Replica, Sandbox, request, stored

SCHEMA = (
    "CREATE TABLE parent (id INTEGER PRIMARY KEY, v TEXT CHECK (v <> 'bad'))",
    "CREATE TABLE child (parent REFERENCES parent)",
    "INSERT INTO parent (v) VALUES ('a'), ('A')",
)
with closing(apsw.Connection(":memory:")) as _sqlite:
    PRAGMAS = [str(name) for (name,) in _sqlite.execute("PRAGMA pragma_list")]
STATEMENTS = (
    "SELECT 1",
    "SELECT * FROM parent",
    "SELECT * FROM missing",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "INSERT INTO parent (v) VALUES ('b')",
    "INSERT OR ROLLBACK INTO child VALUES (99)",
    "CREATE TEMP TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT)",
    "CREATE TEMP VIEW child AS SELECT 1",
    "DROP VIEW child",
    "ALTER TABLE parent ADD COLUMN w",
    "ANALYZE",
    "ANALYZE temp",
    "VACUUM",
    "EXPLAIN PRAGMA case_sensitive_like = ON",
)
PROBES = (
    "PRAGMA defer_foreign_keys",  # It comes first, because any commit switches it off.
    "PRAGMA database_list",
    # data_version counts what its own connection has seen, so only its changes have a meaning.
    *(f"PRAGMA {name}" for name in PRAGMAS if name not in ("data_version", *pragmas.ACTIONS)),
    "PRAGMA temp.user_version",
    "PRAGMA temp.cache_size",
    "SELECT * FROM temp.sqlite_schema",
    "SELECT changes(), total_changes(), last_insert_rowid()",
    "SELECT * FROM parent WHERE v LIKE 'a'",
    "INSERT INTO parent (v) VALUES ('bad')",
    "INSERT INTO child VALUES (98)",
    "CREATE INDEX partial ON parent (v) WHERE v LIKE 'a%'",
)

values = st.sampled_from(("ON", "OFF", "7", "-1", "0x1"))
settings = st.sampled_from(sorted(pragmas.SETTINGS))
statements = st.sampled_from(STATEMENTS) | st.builds(
    "PRAGMA {}{} = {}".format,
    st.sampled_from(("", "temp.")),
    settings | st.sampled_from(PRAGMAS),
    values,
)


def of_client(*texts: str, state: State | None = None) -> Request:
    """Return a request of a client that keeps a state, and so may end it with any pragma."""
    made = request(*texts)
    made.state = state or State()
    return made


def behaviour(sandbox: Sandbox) -> list[Result | Failure]:
    """Return the result or the error of each probe. An error ends its request, so the remaining
    probes run in another one."""
    observed: list[Result | Failure] = []
    while remaining := PROBES[len(observed) :]:
        (outcome,) = sandbox.prepare(of_client(*remaining)).outcomes
        observed += outcome.results
        if outcome.error is not None:
            observed.append(outcome.error)
    return observed


def differences_after(earlier: Request, how: str = "write") -> list[str]:
    """Return the probes whose results differ from those on a new connection."""
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Replica(stored(Path(directory, "db"), *SCHEMA))) as replica,
        closing(Sandbox(replica)) as warm,
        closing(Sandbox(replica)) as new,
    ):
        if how == "write":
            warm.write(earlier)
        elif how == "read":
            earlier.read_only = True
            warm.run(SandboxJob("", [earlier]))
        else:
            warm.run(SandboxJob("", [earlier], replica.writer_state, session="open"))
            warm.runner.reset()
        if warm.runner.broken:  # Its process opens a new connection.
            return []
        results = zip(PROBES, behaviour(warm), behaviour(new), strict=True)
        return [probe for probe, on_warm, on_new in results if on_warm != on_new]


@pytest.mark.slow
@given(
    st.lists(statements, min_size=1, max_size=5),
    st.dictionaries(settings, values, max_size=2),
    st.sampled_from(("read", "write", "session")),
)
def test_a_warm_connection_behaves_like_a_new_one(
    texts: list[str], remembered: dict[str, str], how: str
) -> None:
    assert not differences_after(of_client(*texts, state=State(remembered)), how)


@pytest.mark.slow
def test_no_pragma_of_sqlite_outlives_its_request() -> None:
    for name in PRAGMAS:
        assert not differences_after(of_client(f"PRAGMA {name} = 1", "SELECT 1")), name


@pytest.mark.parametrize(
    "sql", ["PRAGMA case_sensitive_like = OFF", "PRAGMA temp.user_version = 7"]
)
def test_without_closing_the_connection_a_request_affects_the_next(
    sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not differences_after(of_client(sql))
    monkeypatch.setattr(Connection, "is_reusable", True)
    assert differences_after(of_client(sql))


def test_only_a_request_that_cannot_be_undone_ends_its_group(tmp_path: Path) -> None:
    with (
        closing(Replica(stored(tmp_path / "db", *SCHEMA))) as replica,
        closing(Sandbox(replica)) as sandbox,
    ):
        sandbox.write(of_client("PRAGMA legacy_alter_table = OFF", "CREATE TABLE t (v)"))
        sandbox.write(of_client("PRAGMA recursive_triggers = ON", "INSERT INTO t VALUES (1)"))
        assert not sandbox.runner.broken
        reply = sandbox.write(of_client("PRAGMA case_sensitive_like = ON"), request("SELECT 1"))
        assert (len(reply.outcomes), sandbox.runner.broken) == (1, True)
