"""How a member that has lost its copy gets a new one from the others.

Its disk was lost, or the copy was set aside because it differed (P38). Such a member never starts
by itself: it joins the Raft group again, under a new node id (P54). Before that, its former node id
has left the Raft configuration (P51), and a majority of the members has stored the new one (P6). It
joins only under a promised epoch (P53). Members join one at a time, within a limited time, and
voters that no record names are removed (P52).

    the member              asks the others again and again while the database is awake:
                            I have no copy, and this Raft address
    the Raft leader's node  gets an epoch → removes the former node id → has the members with the
                            new one stored by a majority → orders the member to join
    the member              joins with an empty directory → has applied what the leader had → serves

If a message is lost, late or repeated, the member asks again, and the next try begins with what is
stored. If the copy was begun, the member keeps its node id: it may have voted under this id, and
may hold entries that others lack. Until the copy is complete, the member counts as one without
data: the others serve its clients, and a sleep waits for it only for a short time. If they need its
vote, see :mod:`protocol.membership.indispensable`.

If the database has only one member, the second one copies without a vote first, and is not in the
list of those that have a say. Then it stops, and asks again, with the copy that it has (F185).

This is the member's side. The leader's side is in :mod:`protocol.membership.change`."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs, promises, replica_status, rollback
from protocol.create import offers
from protocol.effects import Trash
from protocol.hibernate import machine as hibernation
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import Probed, ProcessExited
from protocol.membership import machine, observe
from protocol.replica import admission, process
from protocol.serve import gates
from protocol.state.replica import EpochState, Lost, Replica
from protocol.state.rounds import Backoff
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, JoinRequest
from protocol.wire.records import Member, Record, enough
from protocol.wire.rows import EpochPromise, Joining

FOREIGN = "data_foreign"
"""Cause of an exit: this member can serve nothing until an operator has acted, so the others go on
without it (F110)."""


def set_lost(turn: Turn, replica: Replica, lost: Lost) -> None:
    replica.membership.lost = lost
    turn.state.reindex(replica)


def adopt(turn: Turn, record: Record) -> None:
    """The record names this node as a member of a database that is awake, but its store knows
    nothing of it: the member is new, or the earlier store was lost, with all promises in it. It
    promises only once every other member has reported what it had promised, or once it has joined
    (P62)."""
    own, incarnation = record.member(turn.me), record.incarnation
    if own is None or turn.state.syncing or incarnation in turn.state.replicas:
        return
    if turn.state.decommissioning and not own.raft:
        return  # another node will be named in its place
    if record.phase == "hibernating" and len(record.members) > 1:
        turn.state.unreplicated.setdefault(incarnation, Backoff(turn.now + observe.pause(turn)))
    if record.phase != "active" or len(record.members) < 2:
        return
    promise = EpochPromise(incarnation, record.version.epoch, promises.NOBODY)
    replica = Replica(record, "waking", offers.next_ticket(turn), EpochState(promise))
    process.set_ports(replica, 0, own.raft)
    replica.membership.lost = "" if own.raft else "missing"  # a new member never had a copy
    turn.state.add_replica(replica)
    turn.state.by_ticket[replica.ticket] = incarnation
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
    process.write_ports(turn, replica)
    process.begin(turn, replica)


def on_synced(turn: Turn) -> None:
    replica = turn.state.replicas
    for record in [one for key, one in turn.state.records.items() if key not in replica]:
        adopt(turn, record)


def on_ports(turn: Turn, replica: Replica, http: int, raft: int) -> None:
    """This member has its ports. It can only start when the others take it in, so ask them."""
    process.set_ports(replica, http, raft)
    replica.membership.requests = 0
    replica.membership.copy_size = 0  # the database may have shrunk since the last order
    _request(turn, replica)


def _token(turn: Turn, replica: Replica) -> str:
    return f"{turn.state.process}.{replica.process.reservation}"


def _request(turn: Turn, replica: Replica) -> None:
    """Ask every other member, since this node cannot know which one leads. Do not ask while this
    node makes as many copies as it may. Do not ask for a while, either, after several copies in a
    row had to be set aside: whatever made them differ is probably still there. Nor while
    the disk has no room for what the last order named."""
    pause = min(
        limits.REBUILD_REPEAT << min(replica.membership.requests, 16), limits.REBUILD_REPEAT_MAX
    )
    turn.after("rebuild", replica.incarnation, pause)
    resume = replica.membership.set_aside_at + limits.SET_ASIDE_PAUSE
    pauses = replica.membership.copies_set_aside > 1 and turn.now < resume
    if too_large(turn, replica):
        # Whoever leads next has to know it, so that another node gets the place (F342).
        _send_status(turn, replica)
    elif not pauses and _copies(turn) + _recent_requests(turn, replica) < limits.REBUILDS:
        replica.membership.requests += 1
        _send_request(turn, replica)


def _send_status(turn: Turn, replica: Replica) -> None:
    for peer in replica.record.peers:
        replica_status.send(turn, peer, replica.incarnation)


def too_large(turn: Turn, replica: Replica) -> bool:
    """Whether this member waits for room on its disk. A copy that was begun goes on (F329)."""
    return not replica.membership.joining and not admission.fits(
        turn.state, replica.membership.copy_size
    )


def _send_request(turn: Turn, replica: Replica) -> None:
    replica.membership.requested_at[turn.me] = turn.now
    own = replica.record.member(turn.me)
    begun = (
        replica.membership.joining
        if replica.membership.copied or (own is not None and own.raft)
        else 0
    )
    offer = Member(turn.me, turn.state.config.host, replica.process.raft, begun)
    ask = JoinRequest(replica.incarnation, _token(turn, replica), offer, own.join if own else 0)
    for peer in replica.record.peers:
        if peer != turn.me:
            turn.send(peer, ask)


def _copies(turn: Turn) -> int:
    """How many copies are being made on this node."""
    state = turn.state
    return sum(
        state.replicas[one].process.state in ("starting", "ready") for one in state.incomplete
    )


def _recent_requests(turn: Turn, replica: Replica) -> int:
    """For how many other databases this node has just asked. Before it is ordered to join, another
    member may lose its vote for it. So it asks only for as many as it can copy at once (P51)."""
    since = turn.now - limits.PROMISE_WINDOW
    return sum(
        one is not replica
        and one.requests_copy
        and one.membership.requested_at.get(turn.me, 0) > since
        for one in [turn.state.replicas[incarnation] for incarnation in turn.state.incomplete]
    )


def on_order(turn: Turn, _sender: Peer, message: JoinOrder) -> None:
    """Join, if the order answers this member's latest request and agrees with the newest record
    that it knows (P53)."""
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
    if _copies(turn) >= limits.REBUILDS or too_large(turn, replica):
        return  # the order will be repeated
    incarnation, anew = replica.incarnation, own.join != replica.membership.joining
    turn.cancel("rebuild", incarnation)
    if anew:
        replica.membership.joining = own.join
        turn.write(f"joining/{incarnation}", Joining(incarnation, own.join))
    if anew and own.raft:
        promises.fence(turn, replica, replica.record.version.epoch)
        rollback.rejoined(turn, replica)
    elif own.raft:
        turn.after("recall", "", 0)  # it may have a say only now (P62)
    replica.membership.copied = False
    process.confirm_address(turn, replica)
    process.write_ports(turn, replica)
    replica.membership.awaited = message.index
    process.note_start(turn, replica)
    turn.after("wake", incarnation, limits.COPY_WINDOW)
    because = "its former node id has left the Raft group"
    if not anew:
        because = "its copy was begun before, and goes on"
    elif not own.raft:
        because = "it gets a vote when its copy is complete"
    turn.decide("copy begun", replica, because, "P54", join=own.join)
    mode = "join" if anew else "restart"
    process.launch(turn, replica, mode, join=process.others(turn, replica))


def complete(turn: Turn, replica: Replica, applied: int) -> bool:
    """Whether this member may serve, after a strong read. If its copy is new, it may not before it
    has applied everything that the leader had. Until then, look again after a moment (P54)."""
    process.end_join_requests(turn, replica)
    if replica.membership.joining and applied < replica.membership.awaited:
        turn.after("reprobe", replica.incarnation, limits.REPROBE)
        return False
    own = replica.record.member(turn.me)
    if replica.membership.joining and own is not None and not own.raft:
        replica.membership.copied = True
        because = f"it has applied entry {applied}, and asks for a vote"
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
        _forget_copy(turn, replica)
        _send_status(turn, replica)  # until now they count it as one without a copy
    return True


def _forget_copy(turn: Turn, replica: Replica) -> None:
    if replica.membership.joining:
        replica.membership.joining = 0
        turn.erase(f"joining/{replica.incarnation}")


def on_exit(turn: Turn, replica: Replica, exited: ProcessExited, *, starting: bool) -> None:
    """Note what this node still has of the database after an exit. An incomplete copy is of no use
    yet, but is kept. ``starting``: the process was never ready."""
    machine.end(turn, replica)
    process.end_join_requests(turn, replica)
    several = len(replica.record.members) > 1 and replica.record.phase != "creating"
    if exited.cause == "data_missing":
        _forget_copy(turn, replica)
        set_lost(turn, replica, "missing")
    elif exited.cause == FOREIGN:
        set_lost(turn, replica, "foreign")
    elif (
        starting
        and exited.cause == "crashed"
        and replica.process.failures + 1 >= limits.DAMAGED
        and len(replica.record.joined) > 2
    ):
        turn.decide(
            "replica unusable", replica, f"its rqlited dies at each start: {exited.detail}", "F119"
        )
        _forget_copy(turn, replica)
        process.reset_backoff(replica)
        set_lost(turn, replica, "damaged")
    elif observe.unreached(turn, replica):
        because = "its start got no quorum, and its group knows another address of this machine"
        turn.decide("replica unusable", replica, because, "F333")
        set_lost(turn, replica, "damaged")
    elif not replica.membership.joining:
        # A member without room on its disk cannot start either, and tries again. Until then the
        # others serve its clients.
        set_lost(turn, replica, "no room" if exited.cause == "disk" and several else "")


def set_aside(turn: Turn, replica: Replica) -> None:
    """The process is gone. From now on this member counts as one whose disk was lost (P38, P54)."""
    hibernation.forget_divergence(replica)
    turn.decide(
        "replica set aside",
        replica,
        "it differs from the others, and its log did not repair it",
        "P38",
    )
    turn.act(Trash(replica.internal, replica.incarnation))
    _forget_copy(turn, replica)
    set_lost(turn, replica, "missing")
    replica.membership.copies_set_aside += 1
    replica.membership.set_aside_at = turn.now


def follow(turn: Turn, replica: Replica) -> None:
    """The record names this member under another node id than its process has: two leaders took it
    in at the same time, and the other one's record won. The group will not accept this process any
    more. So end it; the next start sets its data aside (P53)."""
    own = replica.record.member(turn.me)
    if (
        own is None
        or own.join == replica.process.runs_as
        or replica.process.state not in ("starting", "ready")
    ):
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


def on_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    """This member has joined: check whether its copy is complete."""
    if replica.state == "waking" and complete(turn, replica, sample.applied if sample.ok else -1):
        process.confirm_address(turn, replica)
        hibernation.note_counter(replica, sample.counter)
        wake.on_ready(turn, replica)


def on_timer(turn: Turn, replica: Replica) -> None:
    """Nobody has responded, so repeat the join request."""
    if replica.membership.joining and replica.process.state == "starting":
        turn.after("rebuild", replica.incarnation, limits.REBUILD_REPEAT_MAX)
        _send_request(turn, replica)
    if not replica.requests_copy:
        return
    if replica.membership.lost == "damaged" and replica.membership.requests >= limits.REBUILD_TRIES:
        # Nobody can take it in. The others may need its copy, and the reason why its rqlited died
        # may be over: try to start it again.
        set_lost(turn, replica, "")
        process.on_ports(turn, replica, replica.process.http, replica.process.raft)
    elif is_needed(turn, replica):
        start_alone(turn, replica)
    else:
        _request(turn, replica)


# --- when the others are no quorum without this member


def _votes(turn: Turn, replica: Replica) -> bool:
    """Whether this member may have a vote, under the node id of its incomplete copy."""
    own = replica.record.member(turn.me)
    return own is not None and own.raft != 0 and 0 < replica.membership.joining == own.join


def may_start(turn: Turn, replica: Replica) -> bool:
    """Whether this member starts by itself if nobody takes it in: on a copy that is incomplete, or
    on one that seemed to be damaged (F119)."""
    own = replica.record.member(turn.me)
    at_home = own is not None and own.raft == replica.process.raft
    return replica.membership.lost == "damaged" or (at_home and _votes(turn, replica))


def is_needed(turn: Turn, replica: Replica) -> bool:
    """Whether this member may have a vote, and the others seem to be no quorum: too few are heard
    that have their copies, or nobody has taken it in for long."""
    if not _votes(turn, replica) or turn.state.syncing:
        return False
    heard = {*epochs.live(turn, replica.record.peers)}
    few = not enough(heard - replica.membership.absent - {turn.me}, replica.record)
    return few or replica.membership.requests >= limits.REBUILD_UNANSWERED


def start_alone(turn: Turn, replica: Replica) -> None:
    own = replica.record.member(turn.me)
    if own is None or own.raft != replica.process.raft:
        process.reserve(
            turn, replica
        )  # its group knows only the old port, which may be free by now
        return
    because = "the others are no quorum without this member"
    turn.decide("copy resumed", replica, because, "F305", join=replica.membership.joining)
    replica.membership.awaited = max(
        replica.membership.awaited, 1
    )  # the first that it applies is the leader's snapshot
    turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
    turn.after("rebuild", replica.incarnation, limits.REBUILD_REPEAT_MAX)
    process.launch(turn, replica, "restart")


def started_alone(turn: Turn, replica: Replica) -> bool:
    """Whether it has started by itself, and has no leader yet. Only then does a member that runs
    have a next question."""
    asks = turn.state.timers.is_set("rebuild", replica.incarnation)
    return replica.membership.joining != 0 and replica.process.state == "starting" and asks
