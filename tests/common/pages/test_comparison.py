"""The comparison of a file with its Raft log relies only on entries that are still in that log."""

from __future__ import annotations

import pytest

from runtime.common.pages.log_check import LogCheck, Unknown
from tests.common.pages.member import STRONG_READ, Member, member

__all__ = ["member"]


def test_comparison_starts_again_when_a_new_leader_has_replaced_its_last_entry(
    member: Member,
) -> None:
    """A write has taken the place of a read that was compared but never committed. A comparison
    that went on from there would not see that the file has missed it."""
    check = LogCheck(member.files)
    uncommitted = member.append(STRONG_READ)
    assert check.compare().lacks is None
    del member.log[uncommitted]
    member.term += 1
    member.miss(1)
    assert check.compare_quickly() is None
    assert check.compare().differs(member.applied)


def test_log_that_does_not_continue_from_the_snapshot_proves_nothing(member: Member) -> None:
    """The file lacks the write that was in the gap."""
    member.miss(1)
    gap = member.applied
    member.append(STRONG_READ)
    member.log = {index: entry for index, entry in member.log.items() if index > gap}
    member.append(STRONG_READ)
    with pytest.raises(Unknown):
        LogCheck(member.files).compare()


def test_entries_below_a_received_snapshot_are_not_compared(member: Member) -> None:
    """The log of a member that was away ends before that snapshot, and does not explain it."""
    check = LogCheck(member.files)
    assert check.compare().lacks is None
    old_log = member.files.raft_log.read_bytes()
    member.insert(1)
    member.take_snapshot()
    member.files.raft_log.write_bytes(old_log)
    assert check.compare().lacks is None
