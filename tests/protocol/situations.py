"""The states of a member during the lifecycle of its database, and the inputs that may follow.

A *situation* is a node just after a step of a story. When it is called with changes, it takes one
more step, as in ``voted(queries())``. The node is p2 unless the situation names another one, and p1
is the coordinator.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol.wire import codec
from protocol.wire import messages as ms
from protocol.wire.records import Member, Preference, Record
from tests.protocol import stories
from tests.protocol.circumstances import comes, instead, member, recorded
from tests.protocol.moments import Change, Moment, Trial, both, but, database, node
from tests.protocol.values import voters

SLEEP = 2
"""The epoch in which the database falls asleep."""
PORT = 7001
"""The Raft port of each member."""
CLIENT = 77
"""The default id of a client's request."""

Situation = Callable[..., Trial]
step = cache(Moment)


def after(story: stories.Story, peer: str, effect: str = "", on: type = object) -> Situation:
    def situation(*changes: Change) -> Trial:
        trial = step(story, peer, effect, on).when()
        return trial.take(*changes) if changes else trial

    return situation


creating = after(stories.created, "p2", "Start")
active = after(stories.falls_asleep, "p2", on=ip.Probed)
idle = after(stories.falls_asleep, "p2", "database idle")
closing = after(stories.falls_asleep, "p2", on=ms.SleepProposal)
voted = after(stories.falls_asleep, "p2", "SleepVote")
snapshotting = after(stories.falls_asleep, "p2", "Snapshot")
stopping = after(stories.falls_asleep, "p2", "Terminate")
stopped = after(stories.falls_asleep, "p2", "SleepReport")
"""rqlited has exited, but no record says yet that the database sleeps."""
asleep = after(stories.falls_asleep, "p2", on=ms.RecordUpdate)
starting = after(stories.woken, "p2", "Start")
woken = after(stories.woken, "p2", "woken")
"""The member serves, but the record still says that the database sleeps."""
outside = after(stories.falls_asleep, "p4", on=ms.RecordUpdate)
"""The database sleeps, and this node is not a member."""


def launches(*changes: Change) -> Trial:
    """Take the step in which the member receives a wake intent, with these changes applied."""
    return step(stories.woken, "p2", "Start").when(*changes)


def queued(*changes: Change) -> Trial:
    """The member's start is waiting in the start queue."""
    trial = launches(settings(starts=0))
    return trial.take(*changes) if changes else trial


def requesting(*changes: Change) -> Trial:
    """The member has no data, and waits for a join order."""
    trial = step(stories.rebuilt, "p3", "JoinRequest").when()
    return trial.take(*changes) if changes else trial


def following(*changes: Change) -> Trial:
    """The others have fallen asleep without this member's vote, and its gate is not drained yet."""
    trial = active(record_update("hibernating", SLEEP))
    return trial.take(*changes) if changes else trial


# --- inspecting a step ----------------------------------------------------------------------------


def record_of(trial: Trial) -> Record:
    return next(iter(trial.state.records.values()))


def actions(trial: Trial, kind: type) -> list[Any]:
    return [action for action in trial.effects.actions if isinstance(action, kind)]


def rows(trial: Trial) -> dict[str, Any]:
    """Return the rows that the step has written, by kind. A deleted row is None."""
    return {
        write.key.partition("/")[0]: write.value and codec.decode_row(write.value)
        for write in trial.effects.writes
    }


def fenced(trial: Trial) -> int | None:
    """Return the epoch that the step has fenced (durably promised to no node), or None."""
    row = rows(trial).get("promise")
    return row.epoch if row and not row.holder else None


# --- circumstances --------------------------------------------------------------------------------

ALONE = recorded(
    members=lambda trial, old: tuple(
        member for member in old if member.peer == trial.state.config.peer
    )
)
ONLY_VOTER = both(member("p1", raft=0), member("p3", raft=0))
CANDIDATE = recorded(members=lambda _, old: (*old, Member("p4", "hp4", 0)))
NO_COPY = database(lost="missing")
AWAITED = database(waiters=[CLIENT])
AWAKE_BY_RECORD = recorded(phase="active", seal=None)
TWO_WORKERS = node(workers={1, 2})


def settings(**fields: Any) -> Change:
    return node(config=but(**fields))


def sleeps_after(time: int) -> Change:
    return recorded(preference=Preference(1, "", time))


def promised(epoch: int, holder: str = "") -> Change:
    return database(promise=but(epoch=epoch, holder=holder))


# --- inputs ---------------------------------------------------------------------------------------


def gets(kind: type, *values: Any, **fields: Any) -> Change:
    return lambda trial: setattr(trial, "given", kind(trial.now, *values, **fields))


def queries(request: int = CLIENT, name: str = "users", **fields: Any) -> Change:
    return gets(ip.DatabaseRequest, request, "myapp", name, **fields)


def reads(worker: int = 1) -> Change:
    return gets(ip.ReadSealed, worker, "myapp", "users")


def permitted(trial: Trial) -> Trial:
    """Let another member confirm the sealed copy, after a step that has requested a read."""
    number = trial.first(ms.CurrentRequest).number
    return trial.take(sends("p1", ms.CurrentResponse, number, True))


def uses(worker: int = 1, count: int = 1, in_flight: int = 0) -> Change:
    return instead(ip.Used, worker=worker, count=count, in_flight=in_flight)


def acks(worker: int = 1, in_flight: int = 0) -> Change:
    return lambda trial: gets(
        ip.GateAck, worker, trial.replica.incarnation, trial.replica.gate.generation, in_flight
    )(trial)


def sends(sender: str, kind: type, *values: Any, **fields: Any) -> Change:
    """Replace the step's input with a message about the database."""
    return lambda trial: comes(sender, kind(record_of(trial).incarnation, *values, **fields))(trial)


def record_update(phase: str, epoch: int, kind: type = ms.RecordUpdate, **fields: Any) -> Change:
    """Replace the step's input with a record of this phase and epoch from p1."""

    def change(trial: Trial) -> None:
        old = record_of(trial)
        new = evolve(old, version=old.version._replace(epoch=epoch), phase=phase, seal=None)
        comes("p1", kind(but(**fields)(trial, new)))(trial)

    return change


def outcome(kind: type, **fields: Any) -> Change:
    """Replace the step's input with an outcome of the current rqlited run."""
    return lambda trial: instead(kind, run=trial.replica.process.run, **fields)(trial)


def ready(**fields: Any) -> Change:
    return outcome(ip.ProcessReady, **{"applied": 9, "voters": (), "leader": False, **fields})


def sample(*, ok: bool = True, **fields: Any) -> Change:
    """Replace the step's input with the result of the latest probe. By default, every member is a
    voter."""

    def change(trial: Trial) -> None:
        replica = trial.replica
        usual = {"voters": voters(replica.incarnation, replica.record.members)}
        outcome(ip.Probed, token=replica.process.probe[0], ok=ok, **usual | fields)(trial)

    return change
