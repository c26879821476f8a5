"""Decides the next safe change to the members of one database (R6, R9, R44, R68).

:func:`plan` compares the members that a database has with those that it should have, and returns
one step. It reads no clock and does not know why it was called: a dead machine, a lost disk, a
decommissioned node and a new replication factor are only different values of :class:`Group`. A step
that fails is planned again.

A new node is first a *candidate* for membership (not for an election): the record lists it, but it
has no vote and promises nothing. A dead member stays listed until the candidate is ready to join,
so nothing has changed if the machine returns before that. It also means that each majority of the
new list overlaps each majority of the old one, so an epoch never has two writers (P5).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from attrs import Factory, evolve, frozen

from protocol.ids import Peer
from protocol.state.rounds import Step
from protocol.wire.records import Member, Record, enough

Members = tuple[Member, ...]


@frozen
class Group:
    """What one node knows about the members of one database."""

    record: Record
    me: Peer
    live: Collection[Peer]
    dead: tuple[Peer, ...] = ()
    """The members whose machines are dead or unhealthy, or that have had no vote for too long."""
    decommissioning: Collection[Peer] = ()
    voters: tuple[str, ...] = ()
    """The node ids in Raft's configuration."""
    voteless: Collection[Peer] = ()
    """Members that are missing from Raft's configuration."""
    dataless: Collection[Peer] = ()
    """Members whose replica is lost or incomplete."""
    candidates: Members = ()
    """The candidates that are still expected to send a join request."""
    request: Member | None = None
    """The replica whose join request is being handled, with its new address."""
    offers: Members | None = None
    """The nodes that have room, the best first. It is None if no offers have been requested yet."""
    ranks: Mapping[Peer, tuple[int, ...]] = Factory(dict[Peer, tuple[int, ...]])
    """The placement rank of each member. Among members that are otherwise equal, the one with the
    highest rank leaves first."""
    may_recruit: bool = True
    may_step_down: bool = True
    """Each of these two flags is false during the backoff after a failed attempt of its kind."""


def plan(group: Group, epoch: int = 0) -> Step | None:
    """The next step, or None if nothing can be done now. A replica that is admitted or nominated
    gets ``epoch`` as its join stamp, which no other attempt ever has.

    A waiting replica comes first, because it restores redundancy soonest. Stray voters are next:
    they count in every majority and never respond. A member leaves only when no slot is free."""
    record = group.record
    if group.request is not None:
        return _admit(group, group.request, epoch)
    if strays := stray_voters(record, group.voters):
        return Step("purge", record.members, strays)
    slots = max(0, record.wanted - staying(group, group.dead))
    candidates = group.candidates[:slots]
    missing = len(candidates) < slots
    if not missing and (step := _remove(group)) is not None:
        return step
    if not group.may_recruit:
        return None
    if missing and group.offers is None:
        return Step("recruit", record.members)
    if missing and group.offers:
        candidates += (evolve(group.offers[0], join=epoch),)
    # The list never gets shorter than it should be: a dead candidate may still return.
    kept = (*record.joined, *candidates)
    others = [member for member in record.members if member not in kept]
    members = (*kept, *others[: max(0, record.wanted - len(kept))])
    return Step("nominate", members) if members != record.members else None


def settled(group: Group) -> bool:
    """Whether the database has as many members as it should have, and all of them stay."""
    return staying(group, group.dead) == len(group.record.joined) == group.record.wanted


def staying(group: Group, without: Collection[Peer]) -> int:
    """Return how many members stay for good. A decommissioned member counts as staying until
    another node can join."""
    kept = [member.peer for member in group.record.joined if member.peer not in without]
    leaving = sum(peer in group.decommissioning for peer in kept)
    return len(kept) - (leaving if leaving and _can_grow(group) else 0)


def _can_grow(group: Group) -> bool:
    """Return whether another member can join. The new member has no data yet, so the others must be
    a majority of the larger group without it. If there is only one member, the new one gets no vote
    until it has the data."""
    joined = group.record.joined
    return (
        len(joined) == 1
        or 2 * sum(member.peer in group.live for member in joined) > len(joined) + 1
    )


def stray_voters(record: Record, voters: tuple[str, ...]) -> tuple[str, ...]:
    """Return the voters that the record does not list, such as a replica that has joined too
    late."""
    listed = {record.node_id(member) for member in record.members}
    return tuple(voter for voter in voters if voter not in listed)


def _remove(group: Group) -> Step | None:
    """Return the step that removes a surplus member, if there is one. A dead member leaves first,
    then a decommissioned member, then the worst placed, and then the last in the list."""
    record = group.record
    if len(record.joined) <= record.wanted:
        return None
    leaver = max(
        reversed(record.joined),
        key=lambda member: (
            member.peer in group.dead,
            member.peer in group.decommissioning,
            group.ranks.get(member.peer, (member.peer != group.me,)),
        ),
    )
    members = [member for member in record.members if member != leaver]
    if (slot := record.members.index(leaver)) < len(members):
        # Move the last member into the free slot, so that all others keep their slots.
        members.insert(slot, members.pop())
    after = record.of(tuple(members))
    if not enough(group.live, after) or _copying(group, after):
        return None
    if leaver.peer == group.me:
        step = Step("step down", record.members, quorum_of=after, leaver=leaver.peer)
        return step if group.may_step_down else None
    voters = (record.node_id(leaver),)
    return Step("remove", after.members, voters, after, leaver=leaver.peer)


def _copying(group: Group, after: Record) -> bool:
    """Return whether a member that stays lacks its vote or its data. The member that leaves does
    not count, because an earlier attempt may have removed its vote already."""
    stay = {member.peer for member in after.joined}.difference(group.dead)
    return not stay.isdisjoint([*group.voteless, *group.dataless])


def _admit(group: Group, request: Member, epoch: int) -> Step | None:
    """Return the step that admits a replica which has requested to join. The replica gets a new
    node id, unless its snapshot transfer has started, since it may then have voted under its
    current id. A candidate may have a new address, because it never was a voter."""
    record, own = group.record, group.record.member(request.peer)
    if own is None:
        return None
    begun = request.join == own.join != 0 and (request == own or not own.raft)
    joiner = request if begun else evolve(request, join=epoch)
    after = quorum_of = record.of(_with_joiner(group, joiner))
    # The group does not grow, so the quorum is counted without the joining member.
    if len(after.joined) <= max(2, len(record.joined)):
        quorum_of = record.of(tuple(member for member in after.members if member != joiner))
    if not own.raft and _too_early(group, quorum_of):
        return None
    if joiner not in after.members:
        return Step("nominate", after.members, quorum_of=quorum_of, leaver=own.peer)
    if not begun and _copies_first(record):
        return Step("admit", record.members, (record.node_id(own),), quorum_of, joiner)
    if len(after.joined) != 2 and not enough({*group.live} - {own.peer}, after):
        # No majority could store this list of members.
        return None
    left = [member for member in record.members if member not in after.members]
    voters = {
        *(record.node_id(member) for member in left),
        *stray_voters(after, group.voters),
    }
    leaver = next((member.peer for member in left if member != own), "")
    return Step("admit", after.members, tuple(sorted(voters)), quorum_of, joiner, leaver)


def _too_early(group: Group, quorum_of: Record) -> bool:
    """Return whether a candidate has to wait for a member that lacks its vote. Replicas join one at
    a time, so a candidate's failing attempts could otherwise keep out for ever the member whose
    vote those attempts need."""
    voting = [member.peer for member in group.record.joined if member.peer not in group.voteless]
    return bool(group.voteless) and not enough(voting, quorum_of)


def _copies_first(record: Record) -> bool:
    """Return whether the joining member gets its vote only when its copy is complete. That applies
    to a second member: once it has a vote, nothing can be written without it, so if its copy then
    failed, the database could never be written again."""
    return len(record.joined) == 1


def _with_joiner(group: Group, joiner: Member) -> Members:
    """Return the list of members once ``joiner`` has joined. A candidate takes a dead member's slot
    before a free slot, because the quorum would otherwise grow while no more members are live."""
    record = group.record
    member = record.counts(joiner.peer)
    others = tuple(listed for listed in record.members if listed.peer != joiner.peer)
    dead = next((peer for peer in group.dead if peer != joiner.peer), "")
    if dead and not member:
        return tuple(joiner if listed.peer == dead else listed for listed in others)
    if not member and staying(group, ()) >= record.wanted:
        return others
    members = [joiner if listed.peer == joiner.peer else listed for listed in record.members]
    # A member has died while the new one was joining beside it, so the dead member leaves the list.
    if dead and len(record.joined) > record.wanted:
        return tuple(listed for listed in members if listed.peer != dead)
    return tuple(members)
