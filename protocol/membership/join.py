"""The joining member's side: a replica without data gets a copy from the others.

It is new, its disk was lost, or its data had diverged (P38). It joins under a new node id (P54) and
a promised epoch (P53), after its former id has left the Raft configuration (P51) and a majority has
stored the new one (P6). Members join one at a time, within a deadline, and voters that no record
names are removed (P52). The leader's side is :mod:`protocol.membership.change`.

    the member          repeats a join request with its Raft address while the database is awake
    the leader's node   gets an epoch → removes the former id → a majority stores the list → order
    the member          joins with an empty directory → applies what the leader had → serves

After a lost, late or repeated message, the next request continues from what is stored. Once a copy
has begun, the member keeps its node id: it may have voted under it, or hold entries that others
lack. Until the copy is complete it counts as having no data: the others serve its clients, and a
sleep waits for it only briefly. The second member of a database first copies without a vote, and
outside the quorum. Then it stops, and requests a vote for the copy that it has.

*Starting alone*. Any other member gets its vote before its copy is complete. If another one
fails then, there is no leader until this one runs. So it starts without an order, under its
recorded node id and on the log that it has. That is as safe as the restart of any voter: it does
not join, so it cannot re-enter a group that has removed it (P53); it bootstraps none, even with a
blank log; and its vote commits nothing that its log lacks. It may never have become a voter,
so it keeps sending join requests. An order shows that the others have a leader again, and ends the
wait.

A member's *join stamp* is the last part of its Raft node id. Each new copy of the data gets a new
one, so that Raft never takes the member for the voter that it once was.
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs, health, replica_status, rollback
from protocol.effects import RemoveReplica
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import Probed, ProcessExited
from protocol.local import gates, hibernation, membership, promises
from protocol.replica import process
from protocol.state.replica import EpochState, Lost, MembershipState, Replica
from protocol.state.rounds import Backoff
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, JoinRequest, WakeProgress
from protocol.wire.records import Member, Record, enough
from protocol.wire.rows import EpochPromise, Joining

FOREIGN = "data_foreign"
"""The exit cause of a replica whose data is from another major version of rqlite. It cannot serve
until an operator acts, and the other members go on without it."""


def set_lost(turn: Turn, replica: Replica, lost: Lost) -> None:
    replica.membership.lost = lost
    turn.state.reindex(replica)


def adopt(turn: Turn, record: Record) -> None:
    """Create the replica of an awake database that names this node, but is unknown to its store.
    The member is new, or has lost its store and its promises. So it promises nothing until it has
    joined, or every other member has reported what it had promised (P62)."""
    own = record.member(turn.me)
    incarnation = record.incarnation
    if own is None or turn.state.syncing or incarnation in turn.state.replicas:
        return
    if turn.state.decommissioning and not own.raft:
        # This node is being decommissioned, so another node will be named in its place.
        return
    if record.phase == "hibernating" and len(record.members) > 1:
        turn.state.unreplicated.setdefault(incarnation, Backoff())
    if record.phase != "active" or record.fenced or len(record.members) < 2:
        return
    promise = EpochPromise(incarnation, record.version.epoch, promises.NOBODY)
    replica = Replica(record, "waking", EpochState(promise))
    # A new member has no Raft port in the record yet, and never had a copy.
    replica.membership.lost = "" if own.raft else "missing"
    turn.state.add_replica(replica)
    turn.write(f"promise/{incarnation}", promise)
    rollback.forget(turn, replica)
    turn.after("wake", incarnation, turn.state.config.wake_deadline)
    turn.after("quorum", incarnation, limits.QUORUM_POLL)
    if own.raft:
        because = "the record names this node, but its store was lost"
        turn.decide("member rejoining", replica, because, "P54")
    else:
        turn.decide(
            "new member", replica, "the record names this node, which has no copy yet", "R44"
        )
    process.store(turn, replica)
    process.begin(turn, replica)


def on_synced(turn: Turn) -> None:
    replicas = turn.state.replicas
    for record in [other for key, other in turn.state.records.items() if key not in replicas]:
        adopt(turn, record)


def _token(turn: Turn, replica: Replica) -> str:
    return f"{turn.state.process}.{replica.process.run}"


def _request(turn: Turn, replica: Replica) -> None:
    """Send a join request to all other members, since any of them may lead. Hold back while this
    node is at its limit of copies, is unhealthy, or has no room for the size in the last order.
    Also pause after several copies in a row were set aside, because whatever made them diverge is
    probably still there."""
    requests = replica.membership.requests
    pause = limits.doubled(limits.REBUILD_REPEAT, limits.REBUILD_REPEAT_MAX, times=requests)
    turn.after("rebuild", replica.incarnation, pause)
    resume = replica.membership.set_aside_at + limits.SET_ASIDE_PAUSE
    pauses = replica.membership.copies_set_aside > 1 and turn.now < resume
    if _unable(turn, replica):
        # The next leader has to know that this member cannot join, so that another node gets its
        # place.
        _send_status(turn, replica)
    elif not pauses and _copies(turn) + _recent_requests(turn, replica) < limits.REBUILDS:
        replica.membership.requests += 1
        _send_request(turn, replica)


def _send_status(turn: Turn, replica: Replica) -> None:
    for peer in replica.record.peers:
        replica_status.send(turn, peer, replica.incarnation)


def too_large(turn: Turn, replica: Replica) -> bool:
    """Return whether the copy that this member needs is larger than the spare space on its disk.
    The result is False once the copy has begun, because it then continues regardless."""
    own = replica.membership
    return not own.joining and own.copy_size > turn.state.spare(replica.incarnation)


def _unable(turn: Turn, replica: Replica) -> bool:
    """Return whether this node cannot take a copy now, because it is unhealthy or lacks the disk
    space. Joining gives a member a vote and sets its old data aside, which is harmful if the copy
    then cannot be made (P78)."""
    return health.condition(turn, turn.me) is not None or too_large(turn, replica)


def _send_request(turn: Turn, replica: Replica) -> None:
    replica.membership.requested_at[turn.me] = turn.now
    own = replica.record.member(turn.me)
    begun = (
        replica.membership.joining
        if replica.membership.copied or (own is not None and own.raft)
        else 0
    )
    offer = Member(turn.me, turn.state.config.host, turn.state.config.raft, begun)
    request = JoinRequest(replica.incarnation, _token(turn, replica), offer, own.join if own else 0)
    for peer in replica.record.peers:
        if peer != turn.me:
            turn.send(peer, request)


def _copies(turn: Turn) -> int:
    """Return how many copies are being made on this node."""
    state = turn.state
    return sum(state.replicas[incarnation].process.runs for incarnation in state.incomplete)


def _recent_requests(turn: Turn, replica: Replica) -> int:
    """Return for how many other databases this node has just sent join requests. For each request,
    the leader may remove another member's vote before it orders the join. So a node sends only as
    many requests as it can make copies (P51)."""
    since = turn.now - limits.PROMISE_WINDOW
    return sum(
        other is not replica
        and other.requests_copy
        and other.membership.requested_at.get(turn.me, 0) > since
        for other in [turn.state.replicas[incarnation] for incarnation in turn.state.incomplete]
    )


def on_order(turn: Turn, _sender: Peer, message: JoinOrder) -> None:
    """Start rqlited to join the Raft group, as the leader's node has ordered. The order is ignored
    unless it answers this member's latest request, and matches its newest record (P53)."""
    replica = turn.state.replicas.get(message.record.incarnation)
    if replica is not None and started_alone(turn, replica):
        process.start_over(turn, replica)
    if replica is None or not replica.requests_copy or turn.state.syncing:
        return
    own = replica.record.member(turn.me)
    if (
        message.token != _token(turn, replica)
        or own is None
        or own != message.record.member(turn.me)
    ):
        return
    replica.membership.copy_size = message.size
    if _copies(turn) >= limits.REBUILDS or _unable(turn, replica):
        # This node cannot make the copy now. The leader will repeat its order.
        return
    incarnation = replica.incarnation
    anew = own.join != replica.membership.joining
    turn.cancel("rebuild", incarnation)
    if anew:
        replica.membership.joining = own.join
        turn.write(f"joining/{incarnation}", Joining(incarnation, own.join))
    if anew and own.raft:
        promises.fence(turn, replica, replica.record.version.epoch)
        rollback.rejoined(turn, replica)
    elif own.raft:
        # Only from now on may this member count in quorums (P62).
        turn.after("recall", "", 0)
    replica.membership.copied = False
    replica.membership.awaited = message.index
    process.note_start(turn, replica)
    turn.after("wake", incarnation, limits.COPY_WINDOW)
    because = "its former node id has left the Raft group"
    if not anew:
        because = "its copy was begun before, and is resumed"
    elif not own.raft:
        because = "it gets a vote when its copy is complete"
    turn.decide("copy begun", replica, because, "P54", join=own.join)
    mode = "join" if anew else "restart"
    process.launch(turn, replica, mode, join=process.others(turn, replica))


def complete(turn: Turn, replica: Replica, applied: int) -> bool:
    """Return whether this member, whose rqlited is ready and has ``applied`` this index, may begin
    to serve.

    A new copy must first have applied all that the leader had applied at the join, and is polled
    until then (P54). A copy that was made without a vote is then stopped, to request one."""
    process.end_join_requests(turn, replica)
    if replica.membership.joining and applied < replica.membership.awaited:
        turn.after("reprobe", replica.incarnation, limits.REPROBE)
        return False
    own = replica.record.member(turn.me)
    if replica.membership.joining and own is not None and not own.raft:
        replica.membership.copied = True
        because = f"it has applied entry {applied}, and requests a vote"
        turn.decide("copy ready", replica, because, "P51", join=replica.membership.joining)
        process.stop(turn, replica)
        return False
    set_lost(turn, replica, "")
    if replica.membership.joining:
        turn.decide(
            "copy complete",
            replica,
            f"it has applied entry {applied}",
            "P54",
            join=replica.membership.joining,
        )
        forget_copy(turn, replica)
        # Until they get this status, the other members count this one as having no copy.
        _send_status(turn, replica)
    return True


def forget_copy(turn: Turn, replica: Replica) -> None:
    if replica.membership.joining:
        replica.membership.joining = 0
        turn.erase(f"joining/{replica.incarnation}")


def begin_anew(turn: Turn, replica: Replica) -> None:
    """Reset this replica's state about joins and repairs, because a new generation has begun. It
    counts as having its data only if the new record lists this node as a joined member."""
    own = replica.record.member(turn.me)
    replica.membership = MembershipState()
    turn.state.vanished.discard(replica.incarnation)
    set_lost(turn, replica, "" if own is not None and own.raft else "missing")


def on_exit(turn: Turn, replica: Replica, exited: ProcessExited, *, starting: bool) -> None:
    """After rqlited has exited, decide from the cause whether the replica's data is still usable.
    An incomplete copy is kept. ``starting`` says that the process was never ready."""
    membership.end(turn, replica)
    process.end_join_requests(turn, replica)
    # Such a failure says nothing about the replica's data. The member retries, and the other
    # members serve its clients meanwhile.
    blameless = exited.cause in ("disk", "binary_missing") or (
        replica.state != "hibernating" and health.dispensable(turn, replica.record)
    )
    if exited.cause == "data_missing":
        forget_copy(turn, replica)
        set_lost(turn, replica, "missing")
    elif exited.cause == FOREIGN:
        set_lost(turn, replica, "foreign")
    elif exited.cause == "data_damaged" and len(replica.record.joined) > 2:
        turn.decide("replica unusable", replica, exited.detail)
        forget_copy(turn, replica)
        set_lost(turn, replica, "damaged")
    elif (
        starting
        and exited.cause == "crashed"
        and not health.condition(turn, turn.me)
        and replica.process.failures + 1 >= limits.DAMAGED
        and len(replica.record.joined) > 2
    ):
        turn.decide("replica unusable", replica, f"its rqlited dies at each start: {exited.detail}")
        forget_copy(turn, replica)
        process.reset_backoff(replica)
        set_lost(turn, replica, "damaged")
    elif not replica.membership.joining:
        several = len(replica.record.members) > 1
        set_lost(turn, replica, "unhealthy" if blameless and several else "")


def set_aside(turn: Turn, replica: Replica) -> None:
    """Set aside a replica whose data differs from that of the others, now that its rqlited has
    exited. The member then requests a new copy, as if its disk was lost (P38, P54)."""
    hibernation.forget_divergence(replica)
    turn.decide(
        "replica set aside",
        replica,
        "it differs from the others, and its log did not repair it",
        "P38",
    )
    turn.act(RemoveReplica(replica.internal, replica.incarnation))
    forget_copy(turn, replica)
    set_lost(turn, replica, "missing")
    replica.membership.copies_set_aside += 1
    replica.membership.set_aside_at = turn.now


def follow(turn: Turn, replica: Replica) -> None:
    """Restart rqlited if the record has another node id for this member. That happens when two
    leaders admitted the member at once, and the other leader won. The Raft group rejects this
    process, and the next start sets its data aside (P53)."""
    own = replica.record.member(turn.me)
    if own is None or own.join == replica.process.runs_as or not replica.process.runs:
        return
    turn.decide(
        "join superseded",
        replica,
        f"its join stamp is {own.join} by now, not {replica.process.runs_as}",
        "P53",
    )
    hibernation.reset(turn, replica)
    if replica.gate.open:
        gates.close(turn, replica)
    process.start_over(turn, replica)


def on_sample(turn: Turn, replica: Replica, sample: Probed, applied_before: int) -> None:
    """Check whether the copy of a member that has joined is complete. The runtime reports no
    progress once a process is ready, so progress through the rest of the log is observed here."""
    due = turn.now >= replica.process.progressed_at + limits.REBUILD_REPEAT_MAX
    if due and sample.ok and sample.applied > applied_before:
        turn.broadcast(WakeProgress(replica.incarnation))
    if replica.starting and complete(turn, replica, sample.applied if sample.ok else -1):
        wake.on_ready(turn, replica)


def on_timer(turn: Turn, replica: Replica) -> None:
    """Send the next join request. If the requests keep failing, or the others are no quorum without
    this member, start rqlited on the data that it has instead."""
    if replica.membership.joining and replica.process.state == "starting":
        turn.after("rebuild", replica.incarnation, limits.REBUILD_REPEAT_MAX)
        _send_request(turn, replica)
    if not replica.requests_copy:
        return
    if replica.membership.lost == "damaged" and replica.membership.requests >= limits.REBUILD_TRIES:
        # No leader can admit this member. The others may need its data, and the crashes may be
        # over, so start it on the data that it has. If its snapshot is damaged, the runtime first
        # replaces that from history, or else fails the start
        # (specs/design/rqlite.md#damaged-replicas).
        set_lost(turn, replica, "")
        process.restart(turn, replica)
    elif is_needed(turn, replica):
        start_alone(turn, replica)
    else:
        _request(turn, replica)


# --- when the others are no quorum without this member --------------------------------------------


def _votes(turn: Turn, replica: Replica) -> bool:
    """Return whether Raft may already count this member as a voter, although its copy is
    incomplete. That is so if the record lists it as joined, with the join stamp of that copy."""
    own = replica.record.member(turn.me)
    return own is not None and own.raft != 0 and 0 < replica.membership.joining == own.join


def may_start(turn: Turn, replica: Replica) -> bool:
    """Return whether this member, which needs a copy, could start rqlited without a join order. It
    could if its data only seemed damaged, or if it may have a vote with its incomplete copy."""
    return replica.membership.lost == "damaged" or _votes(turn, replica)


def is_needed(turn: Turn, replica: Replica) -> bool:
    """Return whether this member may have a vote, and the others seem to be no quorum without it.
    That is so if too few of them are live and have data, or if its join requests have long been
    unanswered."""
    if not _votes(turn, replica) or turn.state.syncing:
        return False
    live = {*epochs.live(turn, replica.record.peers)}
    few = not enough(live - replica.membership.absent - {turn.me}, replica.record)
    return few or replica.membership.requests >= limits.REBUILD_UNANSWERED


def start_alone(turn: Turn, replica: Replica) -> None:
    because = "the others are no quorum without this member"
    turn.decide("copy resumed", replica, because, join=replica.membership.joining)
    # The first entry that this member applies is the leader's snapshot.
    replica.membership.awaited = max(replica.membership.awaited, 1)
    turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
    turn.after("rebuild", replica.incarnation, limits.REBUILD_REPEAT_MAX)
    process.launch(turn, replica, "restart")


def started_alone(turn: Turn, replica: Replica) -> bool:
    """Return whether rqlited is starting on an incomplete copy without a join order, and still has
    no leader. Only in that case is the timer for join requests set while the process runs."""
    requests = turn.state.timers.is_set("rebuild", replica.incarnation)
    return replica.membership.joining != 0 and replica.process.state == "starting" and requests
