"""Proves that a sealed copy is up to date, so that a read need not wake the database (R39).

The *sealed copy* is the database file of a hibernating replica, certified to equal those of the
other members. The seal has the sleep's epoch. The copy has everything that was acknowledged before
the sleep, so it is current unless the database has woken since. One round trip proves that (P35):

    this node     to every member: do you sleep under this seal?
    a majority    yes: I have promised no higher epoch, and know no newer members
    this node     the copy is current as of the start of the round

A write needs a running majority, each member of which has fenced a higher epoch before it started
(P41). Two majorities intersect, and the common member says no.

A waking member says yes as well, until its first rqlited since the seal has restored its snapshot.
Before that, the process takes no part in Raft, so the argument holds. The runtime checks this after
the request has arrived, because the engine's view of a process always lags. So a large database is
readable for most of its wake, but not once a majority could commit a write.

A client that arrives during a round waits for the next: the responses may predate its request.
One that arrives during a repair or a move waits for the next generation."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs, rollback
from protocol.effects import CheckRestore
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import ReadSealed, RestoreChecked, SealedReadServed
from protocol.replica import admission, archive
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.state.rounds import CurrentRound
from protocol.turn import Turn
from protocol.wire.messages import CurrentRequest, CurrentResponse
from protocol.wire.records import enough


def on_read(turn: Turn, read: ReadSealed) -> None:
    """Handle a gateway worker's request to read a hibernating database's sealed file. The worker
    gets permission once a majority has confirmed that the database still sleeps, and otherwise a
    denial."""
    replica = sealed.find(turn, read)
    if replica is not None:
        archive.note_use(turn, replica.incarnation)
    if replica is None or not (sealed.readable(replica) or sealed.awaits_successor(replica)):
        sealed.deny(turn, read, replica)
    elif replica.gate.current is not None:
        replica.gate.current.later.add(read.worker)
    else:
        _begin(turn, replica, {read.worker})


def _begin(turn: Turn, replica: Replica, workers: set[int]) -> None:
    turn.state.proofs += 1
    work = replica.gate.current = CurrentRound(turn.state.proofs, turn.now, workers)
    turn.timeout("current", replica.incarnation, limits.CURRENT_TIMEOUT)
    _request(turn, replica, work)


def _request(turn: Turn, replica: Replica, work: CurrentRound) -> None:
    # Between two generations there is no file to read, so the round asks nobody. It ends when this
    # member has the next generation, or at its deadline.
    if sealed.awaits_successor(replica):
        return
    request = CurrentRequest(
        replica.incarnation, work.number, sealed.held(replica).epoch, replica.record.stamp
    )
    for peer in replica.record.peers:
        if peer not in work.asleep:
            turn.send(peer, request)


def on_request(turn: Turn, sender: Peer, message: CurrentRequest) -> None:
    archive.note_use(turn, message.incarnation)
    replica = _confirming_replica(turn, message)
    if replica is None or not _wakes_from(replica, message.epoch):
        sleeps = _sleeps_on(replica, message.epoch)
    elif sealed.started(replica):
        seal = sealed.held(replica)
        turn.act(CheckRestore(replica.internal, replica.incarnation, seal, sender, message.number))
        return
    else:
        sleeps = sealed.unstarted(replica)
    turn.send(sender, CurrentResponse(message.incarnation, message.number, sleeps))


def on_restore_checked(turn: Turn, checked: RestoreChecked) -> None:
    turn.send(
        checked.requester, CurrentResponse(checked.incarnation, checked.number, checked.restoring)
    )


def _confirming_replica(turn: Turn, message: CurrentRequest) -> Replica | None:
    """Return this node's replica if it may confirm that the database still sleeps, or else None. It
    may not if the node could have forgotten a promise (P61, P62). Nor may it if it knows a newer
    list of members than the requester, whose majority might then miss that of a write."""
    replica = turn.state.replicas.get(message.incarnation)
    counts = (
        replica is not None
        and not turn.state.syncing
        and not replica.membership.lost
        and rollback.may_promise(turn, message.incarnation)
        and replica.record.stamp <= message.stamp
    )
    return replica if counts else None


def _sleeps_on(replica: Replica | None, epoch: int) -> bool:
    """Return whether this member hibernates without a process, and cannot have run since the
    sleep of ``epoch``."""
    return (
        replica is not None
        and replica.state == "hibernating"
        and replica.process.state == "none"
        and sealed.has_not_run_since(replica, epoch)
    )


def _wakes_from(replica: Replica, epoch: int) -> bool:
    """Return whether this member is in its first start since the sleep that was sealed in
    ``epoch``."""
    return sealed.first_start(replica) and sealed.held(replica).epoch == epoch


def on_response(turn: Turn, sender: Peer, message: CurrentResponse) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    work = replica.gate.current if replica is not None else None
    if replica is None or work is None or work.number != message.number:
        return
    (work.asleep if message.asleep else work.awake).add(sender)
    if enough(work.asleep, replica.record):
        _prove(turn, replica, work)
    elif enough(work.awake, replica.record):
        _on_denied(turn, replica)


def _on_denied(turn: Turn, replica: Replica) -> None:
    """End a round that other members have denied. If this member still sleeps, its reads are tried
    again, because the others may be changing the members and not waking. It will learn that in a
    moment."""
    sealed.end_current(turn, replica, retry=replica.state == "hibernating")


def on_timer(turn: Turn, replica: Replica) -> None:
    """Ask the members again whether the database still sleeps, because too few have responded. They
    are probably just slow, and wakes would make them slower still. The reads wake the database only
    if a majority is out of reach, or after ``CURRENT_LONGEST``."""
    work = replica.gate.current
    assert work is not None
    waited = turn.now - work.begun
    live = epochs.live(turn, replica.record.peers)
    possible = enough(set(live) - work.awake, replica.record)
    if possible and waited < limits.CURRENT_LONGEST:
        backoff = max(waited, limits.CURRENT_TIMEOUT)
        turn.after("current", replica.incarnation, min(backoff, limits.CURRENT_LONGEST - waited))
        _request(turn, replica, work)
    elif work.awake and waited < limits.CURRENT_LONGEST:
        _on_denied(turn, replica)
    else:
        sealed.end_current(turn, replica)


def _prove(turn: Turn, replica: Replica, work: CurrentRound) -> None:
    """End a round in which a majority has confirmed the sleep, and permit its workers to read.
    Begin another round for the workers that arrived meanwhile."""
    replica.gate.current = None
    turn.cancel("current", replica.incarnation)
    for worker in sorted(work.workers):
        sealed.permit(turn, replica, worker)
    if work.later:
        _begin(turn, replica, work.later)


def on_visited(turn: Turn, visited: SealedReadServed) -> None:
    """Schedule a wake, because the sealed copy is read so often that its rounds cost more than a
    wake would. The wake is delayed because it would interrupt the reads, and a client that sends a
    burst of them is done in a moment."""
    replica = turn.state.replicas.get(visited.incarnation)
    after = turn.state.config.wake_behind
    if replica is not None and after and replica.state == "hibernating":
        if not turn.state.timers.is_set("behind", replica.incarnation):
            turn.after("behind", replica.incarnation, after)


def on_behind(turn: Turn, replica: Replica) -> None:
    """Wake a hibernating database in the background, because it is read often. No client waits for
    this wake, so it is skipped if it would delay another start, or could evict another database."""
    if not admission.has_slack(turn) or not _is_half_empty(turn, replica):
        return
    turn.decide("woken behind a read", replica, "it is read often", "R39")
    wake.request(turn, replica)


def _is_half_empty(turn: Turn, replica: Replica) -> bool:
    """Return whether fewer than half of this node's slots are in use, and no other member's node
    has reported that it is full. The other half is left to writes. If reads could fill a node, each
    further read would cause a wake and a hibernation, which cost as much as a hundred reads."""
    state = turn.state
    members = [state.peers[peer] for peer in replica.record.peers if peer in state.peers]
    return 2 * state.load() < state.config.max_databases and not any(
        member.full for member in members
    )
