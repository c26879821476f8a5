"""Turns the result of :func:`protocol.planner.plan.plan` into what can safely be done now.

A Raft group changes in two ways, and each has one function here. Neither of them chooses a node.

- :func:`next_generation` is for a reconfiguration, which makes the whole change at once.
- :func:`next_step` is for an awake database, whose members join and leave in several steps. A step
  that fails is planned again.

A node that joins is first a *candidate* for membership (not for an election): the record lists it,
but it has no vote and promises nothing. A dead member stays listed until the candidate is ready to
join, so nothing has changed if the machine returns before that. It also means that each majority of
the new list overlaps each majority of the old one, so an epoch never has two writers (P5).

A change can be interrupted after Raft has removed a voter, and before the record omits that member.
Only a running leader can see that. So the record keeps a candidate for as long as a member has no
vote, and thus shows every node that the change is unfinished, even after a restart or a sleep.
"""

from __future__ import annotations

from attrs import evolve

from protocol.ids import Peer
from protocol.planner.plan import Group, Members, first_to_leave, plan, staying
from protocol.state.rounds import Step
from protocol.wire.records import Member, Record, enough

# --- by a reconfiguration -------------------------------------------------------------------------


def next_generation(group: Group) -> tuple[Peer, ...]:
    """Return the members of the next generation, or an empty tuple if no reconfiguration is needed
    or none could succeed now (P69)."""
    record = group.record
    planned = plan(group)
    if not enough({*group.live}.difference(group.dataless), record):
        return ()
    joined = [member.peer for member in record.joined]
    members = [peer for peer in joined if peer != planned.leaver]
    # A live member has a good copy, which is needed for as long as another member is down.
    if planned.leaver in group.live and not {*joined} <= {*group.live}:
        members = [*joined]
    room = max(0, record.wanted - len(members))
    members += [member.peer for member in planned.new_nodes[:room]]
    # A generation with the same members rebuilds their missing replicas, stores their present
    # addresses, and omits the candidates of an unfinished join.
    rebuilds = any(peer in group.live and peer not in group.lost for peer in group.dataless)
    needed = members != joined or rebuilds or group.moved or len(record.members) > len(joined)
    return tuple(members) if needed else ()


# --- by joining -----------------------------------------------------------------------------------


def next_step(group: Group, epoch: int = 0) -> Step | None:
    """Return the next step, or None if nothing can be done now. A replica that is admitted or
    nominated gets ``epoch`` as its join stamp, which no other attempt ever has.

    A waiting replica comes first, because it restores redundancy soonest. Stray voters are next:
    they count in every majority and never respond. A member leaves only when all the new nodes are
    candidates."""
    record = group.record
    if group.request is not None:
        return _admit(group, group.request, epoch)
    if strays := stray_voters(record, group.voters):
        return Step("purge", record.members, strays)
    planned = plan(group)
    candidates = [member for member in planned.new_nodes if member in group.candidates]
    unlisted = [member for member in planned.new_nodes if member not in group.candidates]
    if not unlisted and (step := _remove(group, planned.leaver)) is not None:
        return step
    if not group.may_recruit:
        return None
    if planned.action == "recruit":
        return Step("recruit", record.members)
    # An epoch is the join stamp of one replica, so only one node is nominated in it.
    if unlisted:
        candidates.append(evolve(unlisted[0], join=epoch))
    # The list never gets shorter than it should be: a dead candidate may still return.
    kept = (*record.joined, *candidates)
    others = [member for member in record.members if member not in kept]
    length = max(record.wanted, len(record.joined) + 1) if _unfinished(group) else record.wanted
    members = (*kept, *others[: max(0, length - len(kept))])
    return Step("nominate", members) if members != record.members else None


def _unfinished(group: Group) -> bool:
    """Return whether an earlier change is unfinished, which shows in a member that has no vote in
    Raft. The record then has to keep its candidate."""
    return bool(group.voteless)


def stray_voters(record: Record, voters: tuple[str, ...]) -> tuple[str, ...]:
    """Return the voters that the record does not list, such as a replica that has joined too
    late."""
    listed = {record.node_id(member) for member in record.members}
    return tuple(voter for voter in voters if voter not in listed)


def _remove(group: Group, peer: Peer) -> Step | None:
    """Return the step that removes this member, if it is surplus and the others can do without it,
    or else None. If the member is this leader, the step is a handover instead."""
    record = group.record
    leaver = group.record.member(peer)
    if leaver is None or len(record.joined) <= record.wanted:
        return None
    members = [member for member in record.members if member != leaver]
    # Move the last member into the free slot, so that all others keep their slots.
    members.insert(record.members.index(leaver), members.pop())
    after = record.of(tuple(members))
    if not enough(group.live, after) or _copying(group, after):
        return None
    if peer == group.me:
        return Step("hand over", record.members, leaver=peer) if group.may_hand_over else None
    return Step("remove", after.members, (record.node_id(leaver),), after, leaver=peer)


def _copying(group: Group, after: Record) -> bool:
    """Return whether a member that stays in the record ``after`` a removal still lacks its vote or
    its data, so that the removal has to wait. The member that leaves does not count, because an
    earlier attempt may have removed its vote already."""
    stay = {member.peer for member in after.joined}.difference(group.lost)
    return not stay.isdisjoint([*group.voteless, *group.dataless])


def _admit(group: Group, request: Member, epoch: int) -> Step | None:
    """Return the step that admits a replica which has requested to join. The replica gets a new
    node id, unless its snapshot transfer has started, since it may then have voted under its
    current id. A candidate may have a new address, because it never was a voter."""
    record = group.record
    listed = group.record.member(request.peer)
    if listed is None:
        return None
    begun = request.join == listed.join != 0 and (request == listed or not listed.raft)
    joiner = request if begun else evolve(request, join=epoch)
    after = quorum_of = record.of(_with_joiner(group, joiner))
    # The group does not grow, so the quorum is counted without the joining member.
    if len(after.joined) <= max(2, len(record.joined)):
        quorum_of = record.of(tuple(member for member in after.members if member != joiner))
    if not listed.raft and _too_early(group, quorum_of):
        return None
    if joiner not in after.members:
        if _unfinished(group):
            return None
        return Step("nominate", after.members, quorum_of=quorum_of, leaver=listed.peer)
    if not begun and _copies_first(record):
        return Step("admit", record.members, (record.node_id(listed),), quorum_of, joiner)
    if len(after.joined) != 2 and not enough({*group.live} - {listed.peer}, after):
        # No majority could store this list of members.
        return None
    left = [member for member in record.members if member not in after.members]
    voters = {
        *(record.node_id(member) for member in left),
        *stray_voters(after, group.voters),
    }
    leaver = next((member.peer for member in left if member != listed), "")
    return Step("admit", after.members, tuple(sorted(voters)), quorum_of, joiner, leaver)


def _too_early(group: Group, quorum_of: Record) -> bool:
    """Return whether a candidate must wait with its join, because the quorum of ``quorum_of`` needs
    a member that first has to regain its vote. Replicas join one at a time, so the candidate's
    failing attempts could otherwise keep that member out for ever."""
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
    is_member = record.counts(joiner.peer)
    others = tuple(listed for listed in record.members if listed.peer != joiner.peer)
    lost = [listed.peer for listed in others if listed.peer in group.lost]
    dead = first_to_leave(group, lost)
    if dead and not is_member:
        return tuple(joiner if listed.peer == dead else listed for listed in others)
    if not is_member and staying(group, ()) >= record.wanted:
        # No slot is free, so the candidate leaves, unless it can finish an interrupted replacement.
        removed = _half_replaced(group)
        return tuple(joiner if listed.peer == removed else listed for listed in others)
    members = [joiner if listed.peer == joiner.peer else listed for listed in record.members]
    # A member has died while the new one was joining beside it, so the dead member leaves the list.
    if len(record.joined) > record.wanted:
        return tuple(listed for listed in members if listed.peer != dead)
    return tuple(members)


def _half_replaced(group: Group) -> Peer:
    """Return a member whose vote was removed by an interrupted replacement, or "". The candidate
    takes its place, since that member would need a new copy too, even if its node has recovered.

    A member without data is left out, because it may be about to join. The result is also "" if the
    database has more members than it should, because nobody then needs a successor."""
    if len(group.record.joined) > group.record.wanted:
        return ""
    return first_to_leave(group, (peer for peer in group.voteless if peer not in group.dataless))
