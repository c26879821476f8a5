"""Which generation follows from the fenced members' responses (H4, H7, P68)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import limits
from protocol.reconfigure.successor import choose, recover, unplaced
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import (
    Generation,
    LogEnd,
    Origin,
    Position,
    Preference,
    Receipt,
    Record,
    Version,
)
from tests.protocol.reconfigure.states import (
    EARLIER,
    END,
    FENCED,
    NEXT_EPOCH,
    RESTORE,
    log_report,
    offer,
    successor,
)
from tests.protocol.samples import DATABASE, member

VERSION = Version(2, NEXT_EPOCH, 0, "s1")
NEVER_RAN = LogEnd(1, 0, 1)
EVICTED = evolve(FENCED, generation=Generation(1, Origin("parent"), evicted=True))
RECEIPT = Receipt("restore", 2, restored=EARLIER.position, undo=END.position)


@pytest.mark.parametrize("order", [(7, 9), (9, 7)])
def test_H4_successor_that_was_accepted_in_the_highest_epoch_wins(order: tuple[int, int]) -> None:
    """A majority may have accepted that one, which is impossible for the one of a lower epoch."""
    proposals = {7: successor(), 9: successor(offer("p4"))}
    responses = [log_report(accepted=rows.Accepted(DATABASE, n, proposals[n])) for n in order]
    assert choose(FENCED, RESTORE, {}, {}, responses, VERSION) == proposals[9]


@pytest.mark.parametrize(
    ("unless_after", "restored"),
    [(None, EARLIER.position), (END.position, EARLIER.position), (Position(1, 39), END.position)],
)
def test_conditional_restore_overwrites_no_unseen_entry(
    unless_after: Position | None, restored: Position
) -> None:
    """The new generation's indexes continue after the old log in either case."""
    goal = evolve(RESTORE, unless_after=unless_after)
    chosen = choose(FENCED, goal, {}, {}, [log_report()], VERSION)
    assert (chosen.generation.origin.position, chosen.generation.index) == (restored, END.index)
    assert chosen.receipts == (RECEIPT._replace(restored=restored),)


@pytest.mark.parametrize(
    ("stored", "goal", "end", "evicted"),
    [
        (FENCED, ms.Goal(evict=True), NEVER_RAN, True),
        (FENCED, ms.Goal(evict=True), END, False),
        (FENCED, ms.Goal(), NEVER_RAN, False),
        (EVICTED, ms.Goal(), NEVER_RAN, True),
        (EVICTED, ms.Goal(), END, False),
        (EVICTED, RESTORE, NEVER_RAN, False),
    ],
)
def test_H7_only_a_generation_that_has_never_run_stays_in_the_bucket(
    stored: Record, goal: ms.Goal, end: LogEnd | None, evicted: bool
) -> None:
    """The bucket has only the origin, so any later write would be lost."""
    generation = choose(stored, goal, {}, {}, [log_report(end=end)], VERSION).generation
    assert generation.evicted == evicted
    assert (generation.origin == stored.generation.origin) == evicted


def test_P79_member_without_an_offer_keeps_its_address_unless_another_has_it_now() -> None:
    """Raft would count the member at that address twice."""
    offers = {"p1": offer("p1", host="hp2")}
    chosen = choose(FENCED, RESTORE, offers, {"p3": "s3"}, [log_report()], VERSION)
    assert chosen.members == (offers["p1"], member("p2", host="p2.invalid"), offer("p3"))


@pytest.mark.parametrize(
    ("end", "bucket", "origin"),
    [
        (END, None, Origin(DATABASE, END.position, END.term)),
        (END, Position(1, 39), Origin(DATABASE, END.position, END.term)),
        (END, END.position, Origin(DATABASE, END.position)),
        (END, Position(3, 7), Origin(DATABASE, Position(3, 7))),
        (None, Position(1, 7), Origin(DATABASE, Position(1, 7))),
    ],
)
def test_P68_recovery_takes_the_newest_copy_and_skips_the_lost_generations(
    end: LogEnd | None, bucket: Position | None, origin: Origin
) -> None:
    """At the same position the bucket wins, because its entry is known to be committed."""
    goal = ms.Goal(recovers=True, bucket=bucket)
    chosen = recover(FENCED, goal, {}, {}, [log_report(end=end)], VERSION)
    number = origin.position.generation + limits.RECOVERY_GAP
    assert chosen is not None
    assert (chosen.generation.origin, chosen.generation.evicted) == (origin, False)
    assert (chosen.generation.number, chosen.version.generation) == (number, number)


@pytest.mark.parametrize(
    ("bucket", "position", "receipts"),
    [
        (None, EARLIER.position, (RECEIPT,)),
        (Position(1, 50), EARLIER.position, (RECEIPT,)),
        (Position(2, 50), Position(2, 50), ()),
    ],
)
def test_P68_recovery_keeps_an_accepted_restore_unless_the_bucket_has_its_writes(
    bucket: Position | None, position: Position, receipts: tuple[Receipt, ...]
) -> None:
    """The operator may have been told that the restore has succeeded."""
    report = log_report(accepted=rows.Accepted(DATABASE, 6, successor(receipts=(RECEIPT,))))
    chosen = recover(FENCED, ms.Goal(recovers=True, bucket=bucket), {}, {}, [report], VERSION)
    assert chosen is not None
    assert (chosen.generation.origin.position, chosen.receipts) == (position, receipts)


@pytest.mark.parametrize(
    ("stored", "evicted"),
    [(evolve(EVICTED, members=()), True), (EVICTED, False), (evolve(FENCED, members=()), False)],
)
def test_P68_only_a_database_of_a_restored_cluster_is_recovered_without_a_download(
    stored: Record, evicted: bool
) -> None:
    goal = ms.Goal(members=("p1", "p4"), recovers=True, bucket=END.position)
    chosen = recover(stored, goal, {"p1": offer("p1")}, {}, [], VERSION)
    assert chosen is not None
    assert (chosen.generation.evicted, chosen.peers) == (evicted, ("p1",))


@pytest.mark.parametrize(("preferred", "wanted"), [(0, 1), (5, 5)])
def test_restored_cluster_keeps_only_a_number_of_replicas_that_an_operator_chose(
    preferred: int, wanted: int
) -> None:
    stored = evolve(FENCED, preference=Preference(replicas=preferred))
    assert unplaced(stored, EVICTED.generation, "p1", replicas=1).wanted == wanted
