"""Starts rqlited on existing data, after a sleep or a crash.

- A wake intent names the sleep that it ends, so a late one cannot end a newer sleep (P40).
- A member fences an epoch and starts at once. The next promised epoch records ``active`` (P41).
- A member without a quorum wakes the others. One that sleeps while the others run starts (P33).
- A wake respects ``max_databases``, and many waiting clients cause only one.

A *wake intent* is the message that requests the members to start.
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory, epochs, health, replica_status
from protocol.ids import Peer
from protocol.local import hibernation, promises
from protocol.replica import admission, process
from protocol.replica.transitions import fire, reject_waiters, set_error
from protocol.serve import room, sealed
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import Dropped, RecordUpdate, ReplicaStatusRequest, Shortage, WakeIntent
from protocol.wire.records import enough


def request(turn: Turn, replica: Replica) -> None:
    """Send a wake intent for a local client, unless this node has no room for the database. In that
    case the other members would wake although the client could not be served here."""
    if _keeps_seal(turn, replica):
        return
    if not _refused(
        turn, replica, admission.request_error(turn, replica.record.creation.app, replica.waiters)
    ):
        turn.broadcast(WakeIntent(replica.incarnation, replica.sleep_epoch))


def _keeps_seal(turn: Turn, replica: Replica) -> bool:
    """Reject the wake of a sealed database if the disk is too full for rqlited to start. Returns
    whether it was rejected. A failed attempt would still fence an epoch, after which the sealed
    file could not be read any more (P35)."""
    disk_is_full = turn.state.disk_exhausted and health.needs_reserve(turn, replica.record)
    if not disk_is_full or len(replica.record.members) == 1 or replica.record.seal is None:
        return False
    detail = "this node's disk is too full to wake the database: make room"
    turn.decide("wake refused", replica, detail, "P37")
    set_error(turn, replica, "storage-low", detail)
    reject_waiters(turn, replica)
    return True


def _refused(turn: Turn, replica: Replica, error: tuple[Shortage, str] | None) -> bool:
    """Return whether the wake has to wait, because ``error`` names a shortage and the replica has
    no process yet. If so, the replica's waiting requests are moved to the admission queue."""
    if error is None or replica.process.state != "none":
        return False
    turn.decide("wake refused", replica, error[1])
    room.take_waiters(turn, replica, error)
    return True


def on_intent(turn: Turn, sender: Peer, message: WakeIntent) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None:
        if directory.dropped(turn.state, message.incarnation):
            turn.send(sender, Dropped(message.incarnation))
        return
    if replica.state != "hibernating" or replica.sleep_epoch != message.epoch:
        turn.decide(
            "wake intent void",
            replica,
            f"it names the sleep of epoch {message.epoch}",
            "P40",
            requester=sender,
        )
        replica_status.send(turn, sender, message.incarnation)
        return
    if _keeps_seal(turn, replica):
        return
    # If the sender is a member, it has checked for room before it sent the intent. If each of the
    # other members decided again, they would start different databases, and few of those would get
    # a quorum.
    if replica.sleep.wake_pending or (
        replica.record.member(sender) is None
        and _refused(
            turn, replica, admission.start_error(turn, replica.record.creation.app, remote=True)
        )
    ):
        return
    turn.decide(
        "wakeup request received",
        replica,
        f"a client of {sender} needs it",
        "P41",
        requester=sender,
    )
    process.note_request(replica)
    _end_sleep(turn, replica)


def follow(turn: Turn, replica: Replica, because: str) -> None:
    """Start this member as if a wake intent had arrived, because its sleep is over or was never
    recorded (P33)."""
    if not replica.sleep.wake_pending:
        turn.decide("started after the others", replica, because, "P33")
        _end_sleep(turn, replica)


def _end_sleep(turn: Turn, replica: Replica) -> None:
    # Recover the seal first, while the promise still shows that nothing has run since the sleep.
    sealed.recover(turn, replica)
    # Before this node restarted, the member may have stopped for a sleep that the record does not
    # name.
    before = replica.epochs.promise.epoch if replica.sleep.resting else 0
    promises.fence(turn, replica, max(replica.sleep_epoch, before) + 1)
    # The sleep's epoch is now fenced, so this node can no longer record that sleep.
    hibernation.end_round(turn, replica)
    if not fire(turn, replica, "wake"):
        # SIGTERM has been sent already, so the start has to wait until the exit is observed.
        replica.sleep.wake_pending = True
        process.kill_soon(turn, replica)


def insist(turn: Turn, replica: Replica) -> None:
    """Keep the database awake although its record says that it hibernates: wake the other members,
    and have the record corrected (P33). This member is running and has promised an epoch above that
    of the recorded sleep, so it does not follow them."""
    call(turn, replica, replica.record.version.epoch)
    if replica.serving:
        _activate_soon(turn, replica)


def call(turn: Turn, replica: Replica, epoch: int) -> None:
    """Send the other members a wake intent, because they may stop in ``epoch`` while this member
    goes on serving."""
    turn.decide("wake intent sent", replica, f"they have slept since epoch {epoch}", "P33")
    for peer in replica.record.peers:
        if peer != turn.me:
            turn.send(peer, WakeIntent(replica.incarnation, epoch))


def call_sleeper(turn: Turn, replica: Replica, peer: Peer, slept: int) -> None:
    """Wake ``peer`` if it sleeps while this member's starting rqlited waits for a quorum (P33).
    ``slept`` is the epoch of the peer's sleep, or 0 if it is awake."""
    runs = replica.starting and replica.process.runs
    if slept and runs and not _futile(turn, replica, slept):
        turn.decide("wake intent sent", replica, f"{peer} has slept since epoch {slept}", "P33")
        turn.send(peer, WakeIntent(replica.incarnation, slept))


def _futile(turn: Turn, replica: Replica, slept: int) -> bool:
    """Return whether it is futile to wake another member. That is so if a start has already failed
    for lack of a quorum, too few members are healthy to form one, and no client waits. Two members
    that give up in turn would otherwise wake each other for ever. It is also so if this node is
    unhealthy, and leaves its clients to the others (P78)."""
    if replica.membership.lost == "unhealthy":
        return True
    recorded = replica.record.phase == "hibernating" and replica.record.version.epoch == slept
    return recorded and replica.process.hung > 0 and not replica.waiters and _too_few(turn, replica)


def _too_few(turn: Turn, replica: Replica) -> bool:
    """Return whether too few members are live and healthy to form a quorum. A start that waited for
    more would keep its slot, and hold up the repair of its database, for up to hours."""
    return not enough(health.healthy(turn, replica.record.peers), replica.record)


def on_quorum_poll(turn: Turn, replica: Replica) -> None:
    """While this member's start is not ready, periodically request the status of the other members.
    They may still be hibernating, and are then woken (P33)."""
    turn.after("quorum", replica.incarnation, limits.QUORUM_POLL)
    # A member without data wakes nobody, and a member whose start is queued is not running yet.
    runs = replica.process.runs and replica.process.queued is None
    if runs and not replica.needs_copy:
        for peer in replica.record.peers:
            if peer != turn.me:
                turn.send(peer, ReplicaStatusRequest(replica.incarnation))


def on_ready(turn: Turn, replica: Replica) -> None:
    """Begin to serve, because rqlited is ready. The record is updated afterwards, under the next
    promised epoch (P41)."""
    # ``woken_at`` is 0 on a member that has lost its store, because no wake has started it.
    began = replica.process.woken_at or turn.now
    took = (turn.now - began) // limits.MILLISECOND
    if not fire(turn, replica, "served"):
        return
    room.poll_now(turn)
    because = "its rqlited is ready"
    port = replica.process.http
    if created := replica.process.created_at:
        took = (turn.now - created) // limits.MILLISECOND
        turn.decide(
            "new database serves", replica, because, "P13", creation_ms=took, http_port=port
        )
        process.note_creation(replica, 0)
    else:
        turn.decide("woken", replica, because, "P41", wakeup_ms=took, http_port=port)
    if replica.record.phase != "active":
        _activate_soon(turn, replica)


def _activate_soon(turn: Turn, replica: Replica) -> None:
    """Arrange for the record to say that the database is awake. The first member in the order of
    coordinators begins at once, and each other member only if those before it have failed (P2)."""
    rank = epochs.rank(turn, replica)
    turn.timeout("activate", replica.incarnation, rank * limits.RANK_DELAY)
    if rank == 0:
        on_activate(turn, replica)


def on_activate(turn: Turn, replica: Replica) -> None:
    """Request an epoch in which to record ``active`` (P41). Retries are staggered by rank, because
    two members that request an epoch at the same time each promise it to themselves, and would
    collide for ever (P2)."""
    if replica.record.phase == "active":
        return
    turn.timeout("activate", replica.incarnation, _activate_delay(turn, replica))
    epochs.request_epoch(turn, replica, "wake")


def _activate_delay(turn: Turn, replica: Replica) -> int:
    wait = 2 * epochs.timeout(replica)
    return wait + epochs.rank(turn, replica) * limits.RANK_DELAY


def write_active(turn: Turn, replica: Replica, ballot: PromiseRound) -> None:
    record = promises.next_record(turn, replica, ballot.epoch, "active")
    if record is not None and replica.serving:
        turn.broadcast(RecordUpdate(record))
