"""Each rule of the fence (:mod:`runtime.common.sql.batch`), on replicas without a cluster.

Each test runs with its rule, and again with the rule cut out of the batches' SQL, where it shows the
damage that the rule prevents."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from runtime.common.sql import batch
from runtime.common.sql.batch import Sql
from tests.common.pages.replica import Replica, Sandbox, replica_with_sandbox, request, rows_of
from tests.common.sql.scripts import COUNTER, INCREMENT, INCREMENT_TWIN

pytestmark = pytest.mark.parametrize("ablated", [False, True], ids=["with", "without"])

Batches = list[list[Sql]]
SAME_COUNT = r"batches = \d+ AND (?=head NOT NULL)"


class Member:
    def __init__(self, replica: Replica, sandbox: Sandbox) -> None:
        self.replica, self.sandbox = replica, sandbox

    def prepare(self, *texts: str) -> Batches:
        """Return the batches that a writer on this member would send."""
        return self.sandbox.batches(
            self.sandbox.prepare(request(*texts)), self.replica.writer_state
        )

    def apply(self, batches: Batches) -> bool:
        """Returns whether the last batch has passed the fence."""
        return [self.replica.apply(statements) for statements in batches][-1]

    def read(self) -> tuple[int, int] | str:
        reply = self.sandbox.read("SELECT counter.n, twin.n FROM counter, twin")
        return reply.status if reply.status == "damaged" else rows_of(reply)[0]


@pytest.fixture
def members(tmp_path: Path) -> Iterator[list[Member]]:
    """Two members with a counter at 0."""
    with ExitStack() as stack:
        both = [Member(*stack.enter_context(replica_with_sandbox(tmp_path / n))) for n in "ab"]
        creation = both[0].prepare(*COUNTER)
        for member in both:
            assert member.apply(creation)
        yield both


def cut(batches: Batches, rule: str, ablated: bool) -> Batches:
    """The batches without the text that matches ``rule``, if it is ablated."""
    without = [[[re.sub(rule, "", sql), *args] for sql, *args in sent] for sent in batches]
    assert without != batches, "the fence has no such text"
    return without if ablated else batches


def test_batch_of_an_earlier_epoch_has_no_effect(members: list[Member], ablated: bool) -> None:
    """The writer of that batch has already told its client that the write did not happen."""
    member = members[0]
    late = member.prepare(INCREMENT)
    member.apply([batch.end_of(member.replica.writer_state.fencing_token)])
    accepted = member.apply(cut(late, r"epoch <?= \d+ AND ", ablated))
    assert (accepted, member.read()) == ((True, (1, 0)) if ablated else (False, (0, 0)))


def test_batch_prepared_on_different_contents_has_no_effect(
    members: list[Member], ablated: bool
) -> None:
    current, stale = members
    current.apply(current.prepare(INCREMENT_TWIN))
    stale.apply(stale.prepare("SELECT 1"))
    assert current.replica.writer_state == stale.replica.writer_state
    increment = cut(stale.prepare(INCREMENT), r" OR batches = \d+ AND head <> \d+", ablated)
    accepted = current.apply(increment)
    assert (accepted, current.read()) == ((True, (1, 1)) if ablated else (False, (0, 1)))


def test_replica_that_has_missed_a_batch_is_not_read(members: list[Member], ablated: bool) -> None:
    leader, follower = members
    leader.apply(leader.prepare(INCREMENT_TWIN))
    increment = leader.prepare(INCREMENT)
    leader.apply(increment)
    follower.apply(cut(increment, SAME_COUNT, ablated))
    assert leader.read() == (2, 1)
    assert follower.read() == ((2, 0) if ablated else "damaged")


def test_replica_that_has_missed_a_stage_is_not_read(members: list[Member], ablated: bool) -> None:
    leader, follower = members
    ballast = "CREATE TABLE ballast AS SELECT randomblob(1200000)"
    first, _missed, *rest = leader.prepare(INCREMENT, ballast)
    follower.apply(cut([first, *rest], SAME_COUNT, ablated))
    assert follower.read() == ((1, 0) if ablated else "damaged")


def test_stale_writer_cannot_stop_an_intact_replica(members: list[Member], ablated: bool) -> None:
    intact, stale = members
    intact.apply(intact.prepare(INCREMENT_TWIN))
    intact.apply(intact.prepare(INCREMENT_TWIN))
    for _ in range(4):  # its batch count overtakes that of the intact replica
        increment = stale.prepare(INCREMENT)
        stale.apply(increment)
        intact.apply(cut(increment, r"^UPDATE state SET epoch = epoch \+ 1.*?; ", ablated))
    assert intact.read() == ("damaged" if ablated else (0, 2))
