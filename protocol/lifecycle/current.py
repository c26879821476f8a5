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

from protocol import endings, limits
from protocol.cluster import rollback
from protocol.effects import CheckRestore
from protocol.ids import Peer
from protocol.inputs import ReadSealed, RestoreChecked, Visited
from protocol.lifecycle import admission, sealed, wake
from protocol.rounds import CurrentRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import CurrentAnswer, CurrentAsk
from protocol.wire.records import enough


def on_read(turn: Turn, asked: ReadSealed) -> None:
    """A worker has a client that wants the newest rows. It always gets an answer, and soon."""
    hosted = sealed.find(turn, asked)
    if hosted is None or not asked.current or not sealed.readable(hosted):
        sealed.on_read(turn, asked)
    elif hosted.current is not None:
        hosted.current.later.add(asked.worker)
    else:
        _begin(turn, hosted, {asked.worker})


def _begin(turn: Turn, hosted: Hosted, workers: set[int]) -> None:
    turn.state.proofs += 1
    work = hosted.current = CurrentRound(turn.state.proofs, turn.now, workers)
    turn.after("current", hosted.incarnation, limits.CURRENT_PATIENCE)
    question = CurrentAsk(
        hosted.incarnation, work.number, sealed.held(hosted).epoch, hosted.record.stamp
    )
    for peer in hosted.record.peers:
        turn.send(peer, question)


def on_ask(turn: Turn, sender: Peer, message: CurrentAsk) -> None:
    hosted = _witness(turn, message)
    if hosted is None or not _wakes_from(hosted, message.epoch):
        sleeps = _sleeps_on(hosted, message.epoch)
    elif sealed.started(hosted):
        seal = sealed.held(hosted)
        turn.act(CheckRestore(hosted.internal, hosted.incarnation, seal, sender, message.number))
        return
    else:
        sleeps = sealed.unstarted(hosted)
    turn.send(sender, CurrentAnswer(message.incarnation, message.number, sleeps))


def on_restore_checked(turn: Turn, checked: RestoreChecked) -> None:
    turn.send(checked.asker, CurrentAnswer(checked.incarnation, checked.number, checked.restoring))


def _witness(turn: Turn, message: CurrentAsk) -> Hosted | None:
    """This member, if its answer can count. One that may have forgotten a promise cannot know (P61,
    P62), and one that knows newer members may not be part of every majority."""
    hosted = turn.state.hosted.get(message.incarnation)
    counts = (
        hosted is not None
        and not turn.state.listening
        and not hosted.lost
        and rollback.may_promise(turn, message.incarnation)
        and hosted.record.stamp <= message.stamp
    )
    return hosted if counts else None


def _sleeps_on(hosted: Hosted | None, epoch: int) -> bool:
    """Whether this member sleeps under the seal of that epoch, and has promised nothing since."""
    return (
        hosted is not None
        and hosted.state == "hibernating"
        and hosted.process == "none"
        and hosted.promise.epoch <= epoch
    )


def _wakes_from(hosted: Hosted, epoch: int) -> bool:
    return sealed.first_start(hosted) and sealed.held(hosted).epoch == epoch


def on_answer(turn: Turn, sender: Peer, message: CurrentAnswer) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    work = hosted.current if hosted is not None else None
    if hosted is None or work is None or work.number != message.number:
        return
    (work.asleep if message.asleep else work.awake).add(sender)
    if enough(work.asleep, hosted.record):
        _prove(turn, hosted, work)
    elif enough(work.awake, hosted.record):
        endings.end_current(turn, hosted)


def on_timer(turn: Turn, hosted: Hosted) -> None:
    """Too few members have answered. The clients go the ordinary way, which wakes the database."""
    endings.end_current(turn, hosted)


def _prove(turn: Turn, hosted: Hosted, work: CurrentRound) -> None:
    hosted.readers.current_at = max(hosted.readers.current_at, work.begun)
    hosted.current = None
    turn.cancel("current", hosted.incarnation)
    for worker in sorted(work.workers):
        sealed.permit(turn, hosted, worker, proven=True)
    if work.later:
        _begin(turn, hosted, work.later)


def on_visited(turn: Turn, visited: Visited) -> None:
    """A client has read the copy. A write usually follows, so wake the database, but not yet: it
    could not be read meanwhile, and whoever looks at one page is done in a moment."""
    hosted, after = turn.state.hosted.get(visited.incarnation), turn.state.config.wake_behind
    if hosted is not None and after and hosted.state == "hibernating":
        if not turn.state.timers.is_set("behind", hosted.incarnation):
            turn.after("behind", hosted.incarnation, after)


def on_behind(turn: Turn, hosted: Hosted) -> None:
    """Nobody waits for this wake. So it is left out where it would be in somebody's way (F275)."""
    if not admission.leisure(turn):
        return
    turn.decide("woken behind a read", hosted, "its clients have come back", "R39")
    wake.want(turn, hosted)
