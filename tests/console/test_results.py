"""The console's functions for results, run by Node."""

from __future__ import annotations

import csv
import io
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

import runtime

pytestmark = pytest.mark.tools


def evaluated(folder: Path, expression: str) -> Any:
    """Return the value of an expression, which may use the module ``sql`` and ``LosslessNumber``."""
    shutil.copytree(Path(runtime.__file__).with_name("console"), folder, dirs_exist_ok=True)
    (folder / "package.json").write_text('{"type": "module"}')
    script = f"""
        import * as sql from "./sql.js";
        import {{ LosslessNumber }} from "./vendor/core.js";
        console.log(JSON.stringify({expression}));"""
    command = ["node", "--input-type=module", "-e", script]
    return json.loads(subprocess.check_output(command, cwd=folder))


def test_no_cell_of_a_csv_file_is_a_formula_with_any_separator(tmp_path: Path) -> None:
    prefixes = ("", " ", "\t", "\r", "\n", '"', "a;", 'a;"', "a\t", "a\n")
    rows = [["tenant", f"{prefix}{sign}1+B3"] for prefix in prefixes for sign in "=+-@＝"]
    text = evaluated(tmp_path, f"sql.csv(['=name', '@name'], {json.dumps(rows)})")
    for separator in ",;\t":
        for row in csv.reader(io.StringIO(text, newline=""), delimiter=separator):
            assert not any(cell.lstrip().startswith(tuple("=+-@＝")) for cell in row), row
    assert "tenant,'=1+B3\r\n" in text


def test_csv_file_keeps_negative_numbers_and_ordinary_texts(tmp_path: Path) -> None:
    call = "sql.csv(['n', 't'], [[new LosslessNumber('-1'), 'a-b = c@d']])"
    assert evaluated(tmp_path, call) == "n,t\r\n-1,a-b = c@d\r\n"


def test_renamed_column_excludes_only_its_own_database(tmp_path: Path) -> None:
    results = [
        {"database": "a", "columns": ["renamed"], "rows": [[1]]},
        {"database": "b", "columns": ["v"], "rows": [[2]]},
        {"database": "c", "columns": ["v"], "rows": []},
        {"database": "d", "columns": [], "rows": [], "error": "no such table: t"},
    ]
    assert evaluated(tmp_path, f"sql.combined({json.dumps(results)})") == {
        "columns": ["v"],
        "rows": [["b", 2]],
        "failures": ["a: its columns differ from those of the result", "d: no such table: t"],
    }
