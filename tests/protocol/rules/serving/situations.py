"""Where a member may stand in the life of its database, and what may come next.

A *situation* is a node just after a step of a story. Called with changes, it takes one more step:
``voted(asks())``. The node is p2, unless the situation names another one; p1 coordinates."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol.wire import codec
from protocol.wire import messages as ms
from protocol.wire.records import Member, Preference, Record
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import comes, instead, member, recorded
from tests.protocol.rules.moments import Change, Moment, Trial, both, but, database, node
from tests.protocol.values import voters

SLEEP = 2
"""The epoch in which the database falls asleep."""
PORT = 7001
"""The Raft port of each member."""
CLIENT = 77
"""The number of a request."""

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
"""No record says yet that the database sleeps."""
asleep = after(stories.falls_asleep, "p2", on=ms.RecordUpdate)
starting = after(stories.woken, "p2", "Start")
woken = after(stories.woken, "p2", "woken")
"""The record still says that the database sleeps."""
outside = after(stories.falls_asleep, "p4", on=ms.RecordUpdate)
"""The database sleeps, and this node is no member."""


def launches(*changes: Change) -> Trial:
    """The step in which the member is called to wake, with these changes."""
    return step(stories.woken, "p2", "Start").when(*changes)


def queued(*changes: Change) -> Trial:
    """Its start waits for its turn."""
    trial = launches(settings(starts=0))
    return trial.take(*changes) if changes else trial


def requesting(*changes: Change) -> Trial:
    """It has no data, and waits for a join order."""
    trial = step(stories.rebuilt, "p3", "JoinRequest").when()
    return trial.take(*changes) if changes else trial


def following(*changes: Change) -> Trial:
    """The others have fallen asleep without its vote, and its gate is not drained yet."""
    trial = active(record_update("hibernating", SLEEP))
    return trial.take(*changes) if changes else trial


# --- what is seen ---------------------------------------------------------------------------------


def record_of(trial: Trial) -> Record:
    return next(iter(trial.state.records.values()))


def actions(trial: Trial, kind: type) -> list[Any]:
    return [action for action in trial.effects.actions if isinstance(action, kind)]


def rows(trial: Trial) -> dict[str, Any]:
    """What the step has written, by the kind of the row. None: it was erased."""
    return {
        write.key.partition("/")[0]: write.value and codec.decode_row(write.value)
        for write in trial.effects.writes
    }


def fenced(trial: Trial) -> int | None:
    """The epoch that the step has durably promised to nobody."""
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


def reads(worker: int = 1, *, current: bool = False) -> Change:
    return gets(ip.ReadSealed, worker, "myapp", "users", current)


def uses(worker: int = 1, count: int = 1, in_flight: int = 0) -> Change:
    return instead(ip.Used, worker=worker, count=count, in_flight=in_flight)


def acks(worker: int = 1, in_flight: int = 0) -> Change:
    return lambda trial: gets(
        ip.GateAck, worker, trial.replica.incarnation, trial.replica.gate.generation, in_flight
    )(trial)


def sends(sender: str, kind: type, *values: Any, **fields: Any) -> Change:
    """A message about the database."""
    return lambda trial: comes(sender, kind(record_of(trial).incarnation, *values, **fields))(trial)


def record_update(phase: str, epoch: int, kind: type = ms.RecordUpdate, **fields: Any) -> Change:
    """p1 sends a record of this epoch."""

    def change(trial: Trial) -> None:
        old = record_of(trial)
        new = evolve(old, version=old.version._replace(epoch=epoch), phase=phase, seal=None)
        comes("p1", kind(but(**fields)(trial, new)))(trial)

    return change


def outcome(kind: type, **fields: Any) -> Change:
    """An outcome of the present run."""
    return lambda trial: instead(kind, run=trial.replica.process.run, **fields)(trial)


def ready(**fields: Any) -> Change:
    return outcome(ip.ProcessReady, **{"applied": 9, "voters": (), "leader": False, **fields})


def sample(*, ok: bool = True, **fields: Any) -> Change:
    """The outcome of the last probe. Unless told otherwise, every member has its vote."""

    def change(trial: Trial) -> None:
        replica = trial.replica
        usual = {"voters": voters(replica.incarnation, replica.record.members)}
        outcome(ip.Probed, token=replica.process.probe[0], ok=ok, **usual | fields)(trial)

    return change
