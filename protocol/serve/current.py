"""How a sleeping database answers with its newest rows, and sleeps on (R39).

Its sealed copy has everything that was acknowledged before the sleep. So the copy is current if
nobody has woken the database since. One question to the members proves that (P35):

    this node        asks every member: do you sleep under this seal?
    a majority says  yes: nothing above its epoch is promised here, and I know no newer members
    this node        the copy is current as of the moment when it began to ask

Whoever writes to the database needs a majority that runs, and each of its members has spent a
higher epoch before it started (P41). Two majorities have a member in common, and that one says no.

A member that wakes says yes, too, as long as its first rqlited since the seal has not restored its
snapshot. Until then that process takes no part in Raft, so the same argument holds. The runtime
checks this after the question has come: what the engine knows of a process is always late. So a
large database is read for most of its wake, and not once a majority could commit a write (F392).

A client that asks while a question is under way has to wait for the next one: the answers may be
older than what it must see."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import rollback
from protocol.effects import CheckRestore
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import ReadSealed, RestoreChecked, SealedReadServed
from protocol.replica import admission
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.state.rounds import CurrentRound
from protocol.turn import Turn
from protocol.wire.messages import CurrentRequest, CurrentResponse
from protocol.wire.records import enough


def on_read(turn: Turn, asked: ReadSealed) -> None:
    """A worker has a client that wants the newest rows. It always gets an answer, and soon."""
    replica = sealed.find(turn, asked)
    if replica is None or not asked.current or not sealed.readable(replica):
        sealed.on_read(turn, asked)
    elif replica.gate.current is not None:
        replica.gate.current.later.add(asked.worker)
    else:
        _begin(turn, replica, {asked.worker})


def _begin(turn: Turn, replica: Replica, workers: set[int]) -> None:
    turn.state.proofs += 1
    work = replica.gate.current = CurrentRound(turn.state.proofs, turn.now, workers)
    turn.after("current", replica.incarnation, limits.CURRENT_TIMEOUT)
    question = CurrentRequest(
        replica.incarnation, work.number, sealed.held(replica).epoch, replica.record.stamp
    )
    for peer in replica.record.peers:
        turn.send(peer, question)


def on_request(turn: Turn, sender: Peer, message: CurrentRequest) -> None:
    replica = _witness(turn, message)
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


def _witness(turn: Turn, message: CurrentRequest) -> Replica | None:
    """This member, if its answer can count. One that may have forgotten a promise cannot know (P61,
    P62), and one that knows newer members may not be part of every majority."""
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
    """Whether this member sleeps under the seal of that epoch, and has promised nothing since."""
    return (
        replica is not None
        and replica.state == "hibernating"
        and replica.process.state == "none"
        and replica.epochs.promise.epoch <= epoch
    )


def _wakes_from(replica: Replica, epoch: int) -> bool:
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
        sealed.end_current(turn, replica)


def on_timer(turn: Turn, replica: Replica) -> None:
    """Too few members have answered. The clients go the ordinary way, which wakes the database."""
    sealed.end_current(turn, replica)


def _prove(turn: Turn, replica: Replica, work: CurrentRound) -> None:
    replica.gate.readers.current_at = max(replica.gate.readers.current_at, work.begun)
    replica.gate.current = None
    turn.cancel("current", replica.incarnation)
    for worker in sorted(work.workers):
        sealed.permit(turn, replica, worker, proven=True)
    if work.later:
        _begin(turn, replica, work.later)


def on_visited(turn: Turn, visited: SealedReadServed) -> None:
    """A client has read the copy. A write usually follows, so wake the database, but not yet: it
    could not be read meanwhile, and whoever looks at one page is done in a moment."""
    replica, after = turn.state.replicas.get(visited.incarnation), turn.state.config.wake_behind
    if replica is not None and after and replica.state == "hibernating":
        if not turn.state.timers.is_set("behind", replica.incarnation):
            turn.after("behind", replica.incarnation, after)


def on_behind(turn: Turn, replica: Replica) -> None:
    """Nobody waits for this wake. So it is left out where it would be in somebody's way (F275)."""
    if not admission.has_slack(turn):
        return
    turn.decide("woken behind a read", replica, "its clients have come back", "R39")
    wake.request(turn, replica)
