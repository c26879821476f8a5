"""The functions that replace the engine's guards during an ablation.

A switch is a context manager that removes exactly one guard, and restores it on exit.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final
from unittest.mock import patch

from attrs import evolve

from protocol import ids, limits, node
from protocol.cluster.liveness import majority
from protocol.create import coordinator, offers
from protocol.effects import Forget
from protocol.hibernate import stopping, voting, wake
from protocol.inputs import (
    Probed,
    ProcessExited,
    ProcessReady,
    SealedAck,
    Snapshotted,
    Tick,
)
from protocol.local import hibernation, promises
from protocol.membership import startup
from protocol.replica import process
from protocol.replica.transitions import Subject, fire
from protocol.serve import routing, sealed
from protocol.state.node import NodeState, Seeking
from protocol.state.replica import Replica
from protocol.timers import Name, Timers
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    CreateSuperseded,
    Message,
    PromiseRequest,
    RecordUpdate,
    SleepReport,
    SleepVote,
    StoreCreation,
    WakeIntent,
)
from protocol.wire.records import Record, Version, join
from protocol.wire.rows import EpochPromise, NamePromise

Switch = AbstractContextManager[Any]

MESSAGES: Final[dict[type, Any]] = node._MESSAGES  # pyright: ignore[reportPrivateUsage]
INPUTS: Final[dict[type, Any]] = node._INPUTS  # pyright: ignore[reportPrivateUsage]
TIMERS: Final[dict[str, Any]] = node._TIMERS  # pyright: ignore[reportPrivateUsage]


def all_members(replica: Replica) -> tuple[str, ...]:
    return tuple(peer for peer in replica.record.peers if peer not in replica.membership.absent)


def replaced(owner: Any, name: str, value: Any) -> Callable[[], Switch]:
    return lambda: patch.object(owner, name, value)


def handled_by(message: type, handler: Callable[..., None]) -> Callable[[], Switch]:
    return lambda: patch.dict(MESSAGES, {message: handler})


def given_to(kind: type, handler: Callable[..., None]) -> Callable[[], Switch]:
    return lambda: patch.dict(INPUTS, {kind: handler})


def write_nothing(prefix: str) -> Callable[[], Switch]:
    write = Turn.write

    def forgetful(turn: Turn, key: str, row: Any) -> bytes:
        return b"" if key.startswith(prefix) else write(turn, key, row)

    return replaced(Turn, "write", forgetful)


@contextmanager
def handle_before_expiring() -> Generator[None]:
    step, expired = node.Node.step, Timers.expired
    ticking: list[bool] = []

    def lazy(engine: node.Node, given: Any) -> Any:
        ticking.append(type(given) is Tick)
        return step(engine, given)

    def expired_by_tick(timers: Timers, now: int, stretch: int) -> Name | None:
        return expired(timers, now, stretch) if ticking[-1] else None

    with (
        patch.object(Timers, "expired", expired_by_tick),
        patch.object(node.Node, "step", lazy),
    ):
        yield


def deny_without_promise(turn: Turn, sender: str, message: CreateRequest) -> None:
    """Answer as if no attempt had ever been promised the name, and promise it to none."""
    internal = ids.DatabaseName.internal_of(message.app, message.name)
    held = turn.state.names.pop(internal, None)
    coordinator.on_request(turn, sender, message)
    offers.on_request(turn, sender, message)
    turn.state.names.pop(internal, None)
    if held is not None:
        turn.state.put_name(held)
    else:
        turn.state.sorted_names.discard(internal)


def store_any_creation(turn: Turn, sender: str, message: StoreCreation) -> None:
    """Store a creation for any attempt, whatever was promised to others."""
    turn.state.put_name(NamePromise(message.creation.internal, message.attempt))
    offers.on_store(turn, sender, message)


def coordinator_writes() -> Switch:
    broadcast = Turn.broadcast

    def signed(turn: Turn, message: Message) -> None:
        if isinstance(message, RecordUpdate) and message.record.version.epoch == 1:
            version = message.record.version._replace(writer=turn.state.store)
            message = RecordUpdate(evolve(message.record, version=version))
        broadcast(turn, message)

    return patch.object(Turn, "broadcast", signed)


def ignore_vetoes(turn: Turn, sender: str, message: SleepVote) -> None:
    if message.granted or message.absent:
        voting.on_vote(turn, sender, message)


def commit_by_majority(turn: Turn, incarnation: str) -> None:
    replica = turn.state.replicas.get(incarnation)
    if (
        replica is not None
        and replica.sleep.round is not None
        and not replica.sleep.round.committed
    ):
        if len(replica.sleep.round.votes) >= majority(len(replica.record.members)):
            stopping.commit(turn, replica, -1)
        else:
            voting.abort(turn, replica, "not enough votes in time")


@contextmanager
def veto_forbids_nothing() -> Generator[None]:
    with (
        patch.dict(MESSAGES, {SleepVote: ignore_vetoes}),
        patch.dict(TIMERS, {"votes": commit_by_majority}),
    ):
        yield


def seal_any_stop(turn: Turn, sender: str, message: SleepReport) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None and replica.sleep.round is not None:
        replica.sleep.round.index = max(replica.sleep.round.index, 0)
        message = evolve(message, clean=True, applied=replica.sleep.round.index)
    stopping.on_sleep_report(turn, sender, message)


@contextmanager
def read_any_replica() -> Generator[None]:
    """Let workers read any replica that a stop has left, sealed or not."""
    keep = sealed.keep

    def keep_any(turn: Turn, replica: Replica, _clean: bool) -> None:
        keep(turn, replica, True)

    def kept(replica: Replica) -> bool:
        return replica.gate.readers.epoch > 0

    with patch.object(sealed, "keep", keep_any), patch.object(sealed, "readable", kept):
        yield


def of_any_closing() -> Switch:
    def credulous(turn: Turn, ack: SealedAck) -> None:
        replica = turn.state.replicas.get(ack.incarnation)
        sealed.on_ack(
            turn,
            ack if replica is None else evolve(ack, revision=replica.gate.readers.revision),
        )

    return patch.dict(INPUTS, {SealedAck: credulous})


def end_any_sleep(turn: Turn, sender: str, message: WakeIntent) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None:
        message = WakeIntent(message.incarnation, replica.sleep_epoch)
    wake.on_intent(turn, sender, message)


def one_intent_each(turn: Turn, record: Record, request: int) -> None:
    seeking = turn.state.seeking.setdefault(
        record.incarnation, Seeking(turn.now, turn.now + limits.WAKE_DEADLINE)
    )
    seeking.waiters.append(request)
    routing._seek_on(turn, record, seeking)  # pyright: ignore[reportPrivateUsage]


def not_forwarded(_state: NodeState) -> set[int]:
    return set()


def believe_nobody(*_: object) -> Forget:
    return Forget("")


@contextmanager
def start_while_stopping() -> Generator[None]:
    """The chart of the process has no start in ``stopping`` either, so it forgets the old run."""
    begin = process.begin

    def hasty(turn: Turn, replica: Replica) -> None:
        if replica.process.state == "stopping":
            replica.process.state = "none"
        begin(turn, replica)

    with patch.object(Subject, "exit_observed", ALWAYS), patch.object(process, "begin", hasty):
        yield


def at_one_moment() -> Switch:
    """Nodes that have not yet recorded that the database is awake all try again after the same
    time, whatever their rank."""

    def alike(_turn: Turn, _replica: Replica) -> int:
        return 2 * limits.PROMISE_WINDOW

    return patch.object(wake, "_activate_delay", alike)


def promise_to_anybody() -> Switch:
    """Promise the same epoch to every node that requests it, but never a lower one."""
    promise = promises.promise

    def generous(turn: Turn, replica: Replica, epoch: int, to: str) -> bool:
        given = (
            epoch == replica.epochs.promise.epoch
            and replica.epochs.promise.holder != promises.NOBODY
        )
        return given or promise(turn, replica, epoch, to)

    return patch.object(promises, "promise", generous)


def commit_with_any_promise(
    turn: Turn, replica: Replica, index: int, *, conflict: bool = False
) -> None:
    stopping.commit(turn, replica, index, conflict)


def follow_at_once(turn: Turn, replica: Replica) -> None:
    epoch = replica.record.version.epoch
    if fire(turn, replica, "followed"):
        hibernation.begin(turn, replica, "assume", epoch)


def version_below() -> Switch:
    following = promises.next_version

    def old(turn: Turn, replica: Replica, epoch: int) -> Version | None:
        if replica.epochs.promise == EpochPromise(replica.incarnation, epoch, turn.me):
            return replica.record.version._replace(epoch=epoch)
        return following(turn, replica, epoch)

    return patch.object(promises, "next_version", old)


def version_in(_turn: Turn, replica: Replica, epoch: int) -> Version:
    return replica.record.version._replace(epoch=epoch)


def drained(_turn: Turn, replica: Replica) -> bool:
    return not replica.gate.open


def hung_is_failed() -> Switch:
    exit_of = startup.on_exit

    def unforgiving(turn: Turn, replica: Replica, exited: ProcessExited, _asked: bool) -> None:
        exit_of(turn, replica, exited, False)

    return patch.object(startup, "on_exit", unforgiving)


def of_any_run(
    turn: Turn, outcome: ProcessReady | ProcessExited | Probed | Snapshotted
) -> Replica | None:
    return turn.state.replicas.get(outcome.incarnation)


def later_phase(left: Record, right: Record) -> Record:
    joined = join(left, right)
    return evolve(joined, phase=max(left, right, key=lambda record: record.version).phase)


def one_underscore(name: ids.DatabaseName) -> str:
    return f"{name.app}_{name.name}"


def always(*_: object) -> bool:
    return True


def never(*_: object) -> bool:
    return False


def zero(*_: object) -> int:
    return 0


def nothing(*_: object, **__: object) -> None:
    return None


def all_of(of: int) -> int:
    return of


def no_timer(kind: str) -> Callable[[], Switch]:
    return lambda: patch.dict(TIMERS, {kind: nothing})


def never_send(*kinds: type) -> Callable[[], Switch]:
    send = Turn.send

    def silent(turn: Turn, to: str, message: Message) -> None:
        if not isinstance(message, kinds):
            send(turn, to, message)

    return replaced(Turn, "send", silent)


def under_any_members() -> Switch:
    ask = MESSAGES[PromiseRequest]

    def forgiving(turn: Turn, sender: str, message: PromiseRequest) -> None:
        replica = turn.state.replicas.get(message.incarnation)
        ask(
            turn,
            sender,
            evolve(message, stamp=replica.record.stamp) if replica is not None else message,
        )

    return patch.dict(MESSAGES, {PromiseRequest: forgiving})


def wait_for_nobody() -> Switch:
    consider = voting._consider_commit  # pyright: ignore[reportPrivateUsage]

    def hasty(turn: Turn, replica: Replica) -> None:
        assert replica.sleep.round is not None
        replica.sleep.round.absent.update(replica.record.peers)
        consider(turn, replica)

    return patch.object(voting, "_consider_commit", hasty)


ALWAYS: Final = property(always)


def last_wins(_known: object, received: object) -> object:
    return received


def no_bytes(*_: object) -> bytes:
    return b""


def give_way_to_nobody(app: str, name: str, _higher: int) -> CreateSuperseded:
    return CreateSuperseded(app, name, 0)


@contextmanager
def obey_any_commit() -> Generator[None]:
    """Both charts guard the stop: the lifecycle by a condition, hibernation by having no such
    transition without a vote."""
    real = hibernation.fire

    def stop_anyway(turn: Turn, replica: Replica, event: str) -> None:
        if event == "stop":
            replica.sleep.stage = "voted"
        real(turn, replica, event)

    with (
        patch.object(Subject, "vote_is_highest_promise", ALWAYS),
        patch.object(hibernation, "fire", stop_anyway),
    ):
        yield
