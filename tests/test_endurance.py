"""The first storm of ``make endure``, and proofs that its ledger sees what it is there for."""

from __future__ import annotations

import copy
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from tests.endurance.ledger import ACCOUNTS, NOTES, OPENING, SLOTS, Copy, Ledger

SEED = 146
"""Its first storm takes half a minute. `make endure` has those of up to 80 seconds."""
PATIENCE = 900
"""Seconds: after each storm, all databases have time to answer and to sleep."""
ROOT = Path(__file__).parent.parent


def endurance(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "tests.endurance", *arguments]


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(PATIENCE)
def test_nothing_is_lost_or_doubled_in_a_storm(rqlited_path: Path, tmp_path: Path) -> None:
    chosen = endurance("--storms", "1", "--seed", str(SEED), "--directory", str(tmp_path / "run"))
    assert subprocess.run(chosen, cwd=ROOT, check=False).returncode == 0


@pytest.mark.real
@pytest.mark.long
def test_ctrl_c_ends_all_that_was_started(rqlited_path: Path, tmp_path: Path) -> None:
    arguments = endurance("--directory", str(tmp_path / "run"))
    with subprocess.Popen(arguments, cwd=ROOT, stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        for line in run.stdout:
            if "a storm" in line:
                run.send_signal(signal.SIGINT)
                break
        rest = run.stdout.read()
    assert run.returncode == 130, rest
    assert not (tmp_path / "run").exists()
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
    assert [
        process for process in psutil.process_iter() if str(tmp_path) in " ".join(_words(process))
    ] == []


def _words(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.Error:
        return []


# ------------------------------------------------------------------------------------------------------------
# the ledger


def written() -> tuple[Ledger, Copy]:
    """One write of each kind that was acknowledged, and a copy that has them."""
    ledger = Ledger()
    for table, values in (
        ("entries", (5,)),
        ("notes", (2,)),
        ("moves", (1, 3, 20)),
        ("ballast", (4, 3)),
    ):
        ledger.end(ledger.begin(table, *values), "acknowledged", 1.0, "200")
    return ledger, {
        "entries": [[1, "1.", 5]],
        "notes": [[row, "2." if row == 2 else ""] for row in range(1, NOTES + 1)],
        "moves": [[1, "3.", 1, 3, 20]],
        "accounts": [
            [row, OPENING + {1: -20, 3: 20}.get(row, 0)] for row in range(1, ACCOUNTS + 1)
        ],
        "ballast": [
            [row, "4.", 6, 0] if row == 4 else [row, "", 0, 0] for row in range(1, SLOTS + 1)
        ],
    }


def test_a_copy_that_has_all_that_was_acknowledged_is_right() -> None:
    ledger, rows = written()
    assert ledger.differences(rows) == []


DAMAGE: dict[str, Callable[[Copy], object]] = {
    "an entry is lost": lambda rows: rows["entries"].clear(),
    "an entry is doubled": lambda rows: rows["entries"].append([2, "1.", 5]),
    "an entry has another value": lambda rows: rows["entries"][0].__setitem__(2, 6),
    "an entry that nobody wrote": lambda rows: rows["entries"].append([2, "99.", 5]),
    "an update is lost": lambda rows: rows["notes"][1].__setitem__(1, ""),
    "an update is doubled": lambda rows: rows["notes"][1].__setitem__(1, "2.2."),
    "an update of another row": lambda rows: rows["notes"].__setitem__(
        slice(1, 3), [[2, ""], [3, "2."]]
    ),
    "half a transaction: no entry of the move": lambda rows: rows["moves"].clear(),
    "half a transaction: no amount": lambda rows: rows["accounts"][2].__setitem__(1, OPENING),
    "the last overwriting is lost": lambda rows: rows["ballast"].__setitem__(3, [4, "", 0, 0]),
    "a part of a text is lost": lambda rows: rows["ballast"].__setitem__(3, [4, "4.", 4, 0]),
    "a text has something else in it": lambda rows: rows["ballast"].__setitem__(3, [4, "4.", 6, 2]),
    "a row of ballast is lost": lambda rows: rows["ballast"].pop(),
}


@pytest.mark.parametrize("damage", DAMAGE.values(), ids=DAMAGE)
def test_the_ledger_sees_that(damage: Callable[[Copy], object]) -> None:
    ledger, rows = written()
    damage(rows)
    assert ledger.differences(rows)


def test_a_write_that_was_refused_must_not_be_there_and_one_in_doubt_may() -> None:
    ledger, rows = written()
    without = copy.deepcopy(rows)
    write = ledger.begin("entries", 7)
    rows["entries"].append([2, write.tag, 7])
    assert ledger.differences(rows) == ledger.differences(without) == []
    ledger.end(write, "refused", 2.0, "503")
    assert ledger.differences(rows)
    assert ledger.differences(without) == []


def test_what_a_strong_read_has_shown_stays_and_what_a_sleep_did_not_keep_never_comes() -> None:
    ledger, rows = written()
    without = copy.deepcopy(rows)
    seen, late = ledger.begin("entries", 7), ledger.begin("ballast", 4, 2)
    rows["entries"].append([2, seen.tag, 7])
    ledger.settle(rows, slept=False)
    assert ledger.differences(without)  # it was seen
    later = copy.deepcopy(rows)
    later["ballast"][3] = [4, late.tag, 4, 0]
    assert ledger.differences(later) == []
    ledger.settle(rows, slept=True)
    assert ledger.differences(rows) == []
    assert ledger.differences(later)
