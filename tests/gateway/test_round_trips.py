"""What a database may have can be imported again, at once and in steps."""

from __future__ import annotations

import json
import math
import sys
from pathlib import Path

import pytest

from runtime.cli.importing.reading import read
from runtime.gateway.sandbox.import_check import body_of_file, definitions
from runtime.gateway.sandbox.import_plan import plan
from runtime.gateway.sandbox.sqlite_file import connected

NAMES = "SELECT type, name FROM sqlite_schema ORDER BY name"


@pytest.mark.parametrize(
    "script",
    [
        "CREATE VIRTUAL TABLE f USING fts5(a, content='', contentless_delete=1)",
        "CREATE VIEW v AS SELECT group_concat(a ORDER BY a) FROM t",
        "CREATE INDEX i ON t (concat(a, a))",
        "ALTER TABLE t ADD b REAL NOT NULL DEFAULT 0.5",
        "ALTER TABLE t ADD b TEXT DEFAULT true",
        "CREATE VIEW v AS SELECT a FROM t; CREATE VIRTUAL TABLE f USING fts4(content=v)",
        "CREATE TABLE f_content (a); CREATE VIRTUAL TABLE f USING fts5(a, content=f_content)",
    ],
)
def test_F265_a_healthy_database_is_not_refused(script: str, tmp_path: Path) -> None:
    with connected(tmp_path / "file") as given, connected() as outline:
        given.execute(f"CREATE TABLE t (a); INSERT INTO t VALUES (1); {script}")
        at_once = json.loads(body_of_file(given.serialize("main"), 1 << 20))
        outline.deserialize("main", read(given).outline)
        steps = plan(outline, definitions(outline, rows=False), "id")
        for statements in (at_once, [*(one.sql for one in steps.tables), *steps.finish]):
            with connected() as made:
                made.execute(";".join(statements)).fetchall()
                assert made.execute(NAMES).fetchall() == given.execute(NAMES).fetchall()


def test_F265_the_largest_numbers_stay_what_they_are(tmp_path: Path) -> None:
    largest = (sys.float_info.max, -sys.float_info.max, math.nextafter(sys.float_info.max, 0))
    with connected(tmp_path / "file") as given, connected() as made:
        given.execute("CREATE TABLE t AS SELECT ? AS a, ? AS b, ? AS c", largest)
        made.execute(";".join(json.loads(body_of_file(given.serialize("main"), 1 << 20))))
        assert made.execute("SELECT * FROM t").fetchall() == [largest]
