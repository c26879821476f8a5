"""The console's functions for values and results, run by Node."""

from __future__ import annotations

import csv
import io
import json
import random
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import runtime

pytestmark = pytest.mark.tools


def evaluated(folder: Path, expression: str) -> Any:
    """Return the value of an expression, which may use what the script imports."""
    shutil.copytree(Path(runtime.__file__).with_name("console"), folder, dirs_exist_ok=True)
    (folder / "package.json").write_text('{"type": "module"}')
    script = f"""
        import {{ combined, totalled }} from "./combine.js";
        import {{ csv }} from "./csv.js";
        import {{ stored, valueOf }} from "./values.js";
        import {{ parse, stringify }} from "./vendor/core.js";
        console.log(stringify({expression}));"""
    command = ["node", "--input-type=module"]
    return json.loads(subprocess.check_output(command, cwd=folder, input=script, text=True))


def test_no_cell_of_a_csv_file_is_a_formula_with_any_separator(tmp_path: Path) -> None:
    prefixes = ("", " ", "\t", "\r", "\n", '"', "a;", 'a;"', "a\t", "a\n")
    rows = [["tenant", f"{prefix}{sign}1+B3"] for prefix in prefixes for sign in "=+-@＝"]
    text = evaluated(tmp_path, f"csv(['=name', '@name'], {json.dumps(rows)}).text")[1:]
    for separator in ",;\t":
        for row in csv.reader(io.StringIO(text, newline=""), delimiter=separator):
            assert not any(cell.lstrip().startswith(tuple("=+-@＝")) for cell in row), row
    assert "tenant,'=1+B3\r\n" in text


def test_csv_file_keeps_negative_numbers_and_ordinary_texts(tmp_path: Path) -> None:
    call = "csv(['n', 't'], [[parse('-1'), 'a-b = c@d']]).text"
    assert evaluated(tmp_path, call) == "\ufeffn,t\r\n-1,a-b = c@d\r\n"


def test_renamed_column_excludes_only_its_own_database(tmp_path: Path) -> None:
    results = [
        {"database": "a", "columns": ["renamed"], "rows": [[1]]},
        {"database": "b", "columns": ["v"], "rows": [[2]]},
        {"database": "c", "columns": ["v"], "rows": []},
        {"database": "d", "columns": [], "rows": [], "error": "no such table: t"},
    ]
    assert evaluated(tmp_path, f"combined({json.dumps(results)})") == {
        "columns": ["database", "v"],
        "rows": [["b", 2]],
        "failures": [
            {"database": "a", "error": "its columns differ from those of the result"},
            {"database": "d", "error": "no such table: t"},
        ],
    }


def test_totals_are_those_of_sqlite(tmp_path: Path) -> None:
    pick = random.Random(1).choice
    groups = (None, 1, 1.0, "1", "NULL", "", 2.5)
    rows = [
        [pick(groups), pick((None, 2**53 + 1, -7)), pick((1, 0.25, None)), pick((2**62, 2**62 + 1))]
        for _ in range(300)
    ]
    result = json.dumps({"columns": ["g", "a", "b", "c"], "rows": rows})
    call = f"totalled(parse({json.dumps(result)}), ['group', 'sum', 'sum', 'max']).rows"
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.execute("CREATE TABLE results (g, a, b, c)")
        oracle.executemany("INSERT INTO results VALUES (?, ?, ?, ?)", rows)
        sql = "SELECT g, sum(a), sum(b), max(c), count(*) FROM results GROUP BY g"
        assert {*map(tuple, evaluated(tmp_path, call))} == {*oracle.execute(sql)}


def test_form_converts_texts_by_affinity_as_sqlite_does(tmp_path: Path) -> None:
    generator = random.Random(1)
    parts = [*"0159.+-eE \t\nx,", "00", "9223372036854775807", "9223372036854775808", "Inf", "\xa0"]
    texts = {"".join(generator.choices(parts, k=generator.randint(0, 4))) for _ in range(20_000)}
    for declared in ("int", "floating point", "varchar(5)", "double", "datetime", "blob", ""):
        column = json.dumps({"type": declared, "strict": False})
        call = f"{json.dumps([*texts])}.map((text) => stored(valueOf({{kind: 'text', text}}), {column}))"
        with closing(sqlite3.connect(":memory:")) as oracle:
            oracle.execute(f"CREATE TABLE t (v {declared})")
            oracle.executemany("INSERT INTO t VALUES (?)", zip(texts))
            expected = oracle.execute("SELECT typeof(v), v FROM t ORDER BY rowid").fetchall()
        for text, cell, (kind, value) in zip(
            texts, evaluated(tmp_path, call), expected, strict=True
        ):
            # SQLite rounds over 19 digits less exactly. The form sends the number that it shows.
            close = pytest.approx(value, rel=2**-52, abs=0) if kind == "real" else value
            assert (cell["type"], type(value)(cell["text"])) == (kind, close), (declared, text)


def test_browser_tests_use_the_pointer_and_the_keys() -> None:
    """Playwright's shortcuts set a value directly, and so miss a field that cannot be clicked."""
    for file in Path(__file__).parent.glob("*.py"):
        assert not re.search(r"\.(fill|select_option|check)\(", file.read_text()), file
