"""The checker finds what it is there for: each history here was recorded by hand, first right, then
with one thing wrong."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tests.harness.chaos.checker import Checker, build
from tests.harness.chaos.history import Operation, Read, Write, bounded

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def checker(tmp_path_factory: pytest.TempPathFactory) -> Checker:
    return build(tmp_path_factory.mktemp("checker"))


def at(begun: int, ended: int, did: Write | Read, client: int = 1) -> Operation:
    return Operation("object", client, begun, ended, did)


def listed(*values: int) -> Read:
    return Read(len(values), values)


def verdict(
    checker: Checker, certain: Iterable[Operation], unknown: Iterable[Operation] = ()
) -> str:
    return checker.verdicts({"object": bounded(list(certain), list(unknown))})["object"]


APPENDS = [at(0, 10, Write(1)), at(20, 30, Write(2)), at(25, 40, Write(3), 2)]


def test_two_appends_at_the_same_time_may_have_either_order(checker: Checker) -> None:
    for values in ((1, 2, 3), (1, 3, 2)):
        assert verdict(checker, [*APPENDS, at(50, 60, listed(*values))]) == "Ok"


def test_a_read_during_an_append_may_see_it_or_not(checker: Checker) -> None:
    for seen in (listed(1), listed(1, 2)):
        history = [*APPENDS[:2], at(21, 22, seen, 2), at(50, 60, listed(1, 2))]
        assert verdict(checker, history) == "Ok"


WRONG = {
    "a stale read": [at(50, 60, listed(1, 2), 3), at(70, 80, listed(1, 2, 3))],
    "an append that is lost": [at(50, 60, listed(1, 3))],
    "an append that is doubled": [at(50, 60, listed(1, 2, 3, 2))],
    "an append that nobody made, or that was refused": [at(50, 60, listed(1, 2, 3, 4))],
    "two orders": [at(35, 60, listed(1, 2, 3)), at(35, 60, listed(1, 3, 2))],
    "an order against time": [at(50, 60, listed(2, 1, 3))],
    "rows that were there once": [at(35, 38, listed(1, 2, 3), 3), at(50, 60, listed(1, 2))],
}


@pytest.mark.parametrize("reads", WRONG.values(), ids=WRONG)
def test_checker_rejects_illegal_reads_of_a_list(checker: Checker, reads: list[Operation]) -> None:
    assert verdict(checker, [*APPENDS, *reads]) == "Illegal"


def test_append_with_unknown_outcome_may_appear_late_but_never_disappear(
    checker: Checker,
) -> None:
    unknown = [at(42, 43, Write(4))]
    with_it, without_it = listed(1, 2, 3, 4), listed(1, 2, 3)
    for reads, expected in (
        ([without_it], "Ok"),
        ([with_it], "Ok"),
        ([without_it, with_it], "Ok"),  # it came late
        ([with_it, without_it], "Illegal"),
    ):
        history = [at(50 + 10 * n, 55 + 10 * n, read) for n, read in enumerate(reads)]
        assert verdict(checker, [*APPENDS, *history], unknown) == expected


TRANSFERS = [
    at(0, 10, Write(1, source=1, target=2, amount=5, position=1)),
    at(20, 30, Write(2, source=2, target=3, amount=4, position=2)),
]
AFTER = Read(2, None, (0, -5, 1, 4))


def test_checker_accepts_balances_that_follow_from_the_transfers(checker: Checker) -> None:
    unknown = [at(32, 33, Write(3, source=3, target=1, amount=1))]
    later, named = Read(3, None, (0, -4, 1, 3)), Read(3, (1, 2, 3), (0, -4, 1, 3))
    history = [*TRANSFERS, at(34, 35, AFTER)]
    assert verdict(checker, history, unknown) == "Ok"
    assert verdict(checker, [*history, at(50, 60, later)], unknown) == "Ok"
    assert verdict(checker, [*history, at(50, 60, later), at(70, 80, named)], unknown) == "Ok"


@pytest.mark.parametrize(
    "read",
    [Read(2, None, (0, -5, 5, 4)), Read(1, None, (0, -5, 5, 0)), Read(2, (1, 3), (0, -5, 1, 4))],
    ids=["half a transfer", "a lost transfer", "another transfer in its place"],
)
def test_checker_rejects_illegal_reads_of_balances(checker: Checker, read: Read) -> None:
    assert verdict(checker, [*TRANSFERS, at(50, 60, read)]) == "Illegal"


def test_illegal_history_shrinks_to_a_write_and_the_read_that_missed_it(
    checker: Checker,
) -> None:
    """The history has one stale read among a thousand operations."""
    history = [at(100 * n, 100 * n + 10, Write(n)) for n in range(1, 500)]
    history += [at(100 * n + 50, 100 * n + 60, listed(*range(1, n + 1))) for n in range(1, 500)]
    history.append(at(30_070, 30_080, listed(*range(1, 300)), 2))
    assert verdict(checker, history) == "Illegal"
    found = checker.shortest(bounded(history, []))
    assert found == [at(30_000, 30_010, Write(300)), at(30_070, 30_080, listed(), 2)]


def test_illegal_bank_history_shrinks_to_a_transfer_and_the_read_that_missed_it(
    checker: Checker,
) -> None:
    history = [
        at(100 * n, 100 * n + 10, Write(n, source=1, target=2, amount=n, position=n))
        for n in range(1, 50)
    ]
    history.append(at(4_920, 4_930, Read(48, None, (0, -1176, 1176))))
    found = checker.shortest(bounded(history, []))
    assert found == [
        at(4_900, 4_910, Write(49, source=1, target=2, amount=49, position=1)),
        at(4_920, 4_930, Read(0, None, (0, 0, 0))),
    ]
