"""The check of assignments in ``make lint``, run on a small folder."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ASSIGNMENTS = Path(__file__).parents[2] / "configs" / "tools" / "assignments.py"


@pytest.mark.parametrize(
    ("statement", "is_rejected"),
    [
        ("host, port = name, 80", True),
        ("self.host, self.port = (\n    name,\n    80,\n)", True),
        ("host, port = split(address, 1)", False),
        ("batch, self.waiting = self.waiting, []", False),
    ],
)
def test_only_an_assignment_of_unrelated_values_is_rejected(
    tmp_path: Path, statement: str, is_rejected: bool
) -> None:
    module = tmp_path / "a.py"
    module.write_text(f"name = 'localhost'\n{statement}\n")

    done = subprocess.run(
        [sys.executable, ASSIGNMENTS, tmp_path], capture_output=True, text=True, check=False
    )

    expected = f"{module}:2: assign one thing on a line\n" if is_rejected else ""
    assert done.stdout == expected
    assert done.returncode == int(is_rejected)
