"""The ledger detects each kind of damage that it exists for."""

from __future__ import annotations

import copy
from collections.abc import Callable

import pytest

from tests.harness.endure.ledger import ACCOUNTS, NOTES, OPENING, SLOTS, Ledger, Tables


def written() -> tuple[Ledger, Tables]:
    """One write of each kind that was acknowledged, and tables that have them."""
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


def test_a_replica_that_has_all_that_was_acknowledged_is_right() -> None:
    ledger, rows = written()
    assert ledger.differences(rows) == []


DAMAGE: dict[str, Callable[[Tables], object]] = {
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
def test_the_ledger_sees_that(damage: Callable[[Tables], object]) -> None:
    ledger, rows = written()
    damage(rows)
    assert ledger.differences(rows)


def test_a_write_that_was_rejected_must_not_be_there_and_one_in_doubt_may() -> None:
    ledger, rows = written()
    without = copy.deepcopy(rows)
    write = ledger.begin("entries", 7)
    rows["entries"].append([2, write.tag, 7])
    assert ledger.differences(rows) == ledger.differences(without) == []
    ledger.end(write, "rejected", 2.0, "503")
    assert ledger.differences(rows)
    assert ledger.differences(without) == []


def test_what_a_strong_read_has_shown_stays_and_what_a_sleep_did_not_keep_never_comes() -> None:
    ledger, rows = written()
    without = copy.deepcopy(rows)
    seen, late = ledger.begin("entries", 7), ledger.begin("ballast", 4, 2)
    rows["entries"].append([2, seen.tag, 7])
    ledger.resolve(rows, slept=False)
    assert ledger.differences(without)  # it was seen
    later = copy.deepcopy(rows)
    later["ballast"][3] = [4, late.tag, 4, 0]
    assert ledger.differences(later) == []
    ledger.resolve(rows, slept=True)
    assert ledger.differences(rows) == []
    assert ledger.differences(later)
