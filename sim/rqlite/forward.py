"""What one rqlited of a Raft group sends to another: a request, or the wish to join.

When the leader is lost while a write waits for it, the client gets an unknown outcome, never a
failure (F86).
"""

from __future__ import annotations

from typing import Final

from sim import timings
from sim.rqlite.entries import Entry
from sim.rqlite.member import Member
from sim.rqlite.raft import Group, Groups
from sim.streams import between

_READ: Final = timings.WEAK_READ


def pass_on(
    group: Group | None, member: Member, number: int, ordered: bool, lasts: int, entry: Entry | None
) -> None:
    """Pass request ``number`` of ``member`` on to the leader, which may be ``member`` itself.
    ``ordered`` requests go through the log. ``entry`` is what to write, or None for a read. The
    statement takes ``lasts`` µs."""
    leader = group.leader_of(member) if group is not None else None
    if group is None or leader is None or (entry and leader.host.disk.full):
        member.answer_after(_READ, number, "error")
        return
    if entry:
        group.tail.append(entry)
    chance, schedule = member.host.chance, member.host.schedule
    way = 0 if leader is member else 2 * between(chance, timings.HOP)
    if ordered:
        leader.in_order(lasts + way, _passed_on, group, member, number, group.term, True, entry)
    else:
        leader.reading_until = max(leader.reading_until, schedule.now + lasts)
        leader.host.after(
            leader,
            (lasts or between(chance, _READ)) + way,
            timings.REQUEST_WORK,
            _passed_on,
            group,
            member,
            number,
            group.term,
            False,
            None,
        )


def _passed_on(
    group: Group, member: Member, number: int, term: int, ordered: bool, entry: Entry | None
) -> None:
    leader = group.leader
    heard: list[Member] = []
    unknown = "reset" if entry else "error"
    if leader is None or group.term != term:
        member.answer_later(number, unknown)
    elif leader.paused or (ordered and not (heard := group.quorum(leader))):
        # The leader keeps the request until it can go on, or until it is no longer the leader.
        member.host.schedule.after(
            timings.RAFT_RETRY, _passed_on, group, member, number, term, ordered, entry
        )
    else:
        if entry:
            group.commit(entry, heard)
        elif ordered:
            group.strong()
        if group.groups.linked(member.host, leader.host):
            rows = leader.directory.values
            member.answer_later(number, "ok", rows, len(rows))
        else:
            member.answer_later(number, unknown)


def join(groups: Groups, joiner: Member, attempt: int) -> None:
    """-join: ask each of the addresses until a leader admits this process. It ends when it has used
    up its attempts."""
    start = joiner.start
    for address in start.join:
        peer = groups.bound.get((address, start.incarnation))
        group = groups.of(peer.directory) if peer is not None else None
        if peer is None or group is None or peer.paused or peer.unreachable:
            continue
        there = groups.linked(joiner.host, peer.host) and group.leader_of(peer) is not None
        if there and group.admit(joiner):
            return
    if attempt == timings.JOIN_ATTEMPTS:
        joiner.end(1, "crashed", "it could not join")
    else:
        quick = attempt < timings.JOIN_QUICK_ATTEMPTS
        joiner.after(
            timings.JOIN_INTERVAL if quick else timings.JOIN_SLOWLY,
            join,
            groups,
            joiner,
            attempt + 1,
        )
