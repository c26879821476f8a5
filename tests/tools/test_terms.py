"""The check of terms in ``make lint``, run on a small repository."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

TERMS = Path(__file__).parents[2] / "configs" / "tools" / "terms.py"


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.py", "x = 1\nclass HTTPDoorAck: ...", 'a.py:2: "door" is not used here; write gate'),
        ("a.py", "_PATIENCE_S = 1", 'a.py:1: "patience" is not used here; write timeout'),
        ("a.md", "It is carried\nout.", 'a.md:2: "carried out" is not used here; write run, or execute'),
        ("two_births.yaml", "", 'two_births.yaml:file name: "births" is not used here; write creation'),
        ("a.py", "structlog.processors  # processor", 'a.py:1: "processor" is not used here; write CPU'),
        ("a.md", "We recommend a veto on this flaw, which carries on.", ""),
        ("a.png", "\0door", ""),
    ],
)  # fmt: skip
def test_a_rejected_word_is_reported_with_its_place_and_the_term_to_use(
    tmp_path: Path, name: str, text: str, expected: str
) -> None:
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    tmp_path.joinpath(name).write_text(text)
    done = subprocess.run(
        [sys.executable, TERMS], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (done.stdout.strip(), done.returncode) == (expected, 1 if expected else 0)
