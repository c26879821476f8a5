"""Further inputs for a step, and helpers that inspect its effects."""

from __future__ import annotations

from copy import deepcopy
from functools import cache
from typing import Any

from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.state.replica import Replica
from protocol.wire import codec
from protocol.wire import messages as ms
from protocol.wire.records import Member, Version
from tests.protocol.circumstances import comes, instead, passes, recorded
from tests.protocol.moments import Change, Moment, Trial, both, but, update
from tests.protocol.values import voters

at = cache(Moment)
"""Moments are cached, because many tests begin at the same one."""

AS_IT_IS = both()
POLLS = passes("repairs")


def expires(timer: str) -> Change:
    """Assert that this timer is set, and replace the step's input with its expiry."""

    def change(trial: Trial) -> None:
        assert trial.due(timer) is not None, f"no deadline {timer!r} is set"
        passes(timer)(trial)

    return change


def happens(kind: type, **fields: Any) -> Change:
    """Replace the step's input with an input of this kind."""

    def change(trial: Trial) -> None:
        trial.given = kind(now=trial.now, **fields)

    return change


def client(request: int, name: str = "users", app: str = "myapp", creates: bool = True) -> Change:
    return happens(ip.DatabaseRequest, request=request, app=app, name=name, creates=creates)


def record_update(**fields: Any) -> Change:
    """Replace the step's input with a later record from p5, which has these fields."""

    def change(trial: Trial) -> None:
        old = trial.replica.record
        later = {"version": Version(1, 50, 0, "ff"), "stamp": old.stamp._replace(epoch=50)}
        comes("p5", ms.RecordUpdate(but(**later, **fields)(trial, old)))(trial)

    return change


def promises(sender: str, state: str = "active", granted: bool = True, **status: Any) -> Change:
    """Replace the step's input with this member's response to the current promise request."""

    def change(trial: Trial) -> None:
        about = trial.replica.incarnation, trial.replica.epochs.round.epoch
        answer = ms.PromiseResponse(*about, granted, ms.ReplicaStatus(*about, state, **status))
        comes(sender, answer)(trial)

    return change


def sampled(**fields: Any) -> Change:
    """Replace the step's input with the result of the latest probe of rqlited."""

    def change(trial: Trial) -> None:
        replica = trial.replica
        usual = {"ok": True, "leader": replica.process.leader, "voters": replica.process.voters}
        instead(
            ip.Probed, run=replica.process.run, token=replica.process.probe[0], **usual | fields
        )(trial)

    return change


def candidate(name: str) -> Change:
    return recorded(members=lambda _, old: (*old, Member(name, f"h{name}", 0)))


def voter(name: str) -> Change:
    """Add this node to the members of the database, and to the voters of its Raft group."""

    def change(trial: Trial) -> None:
        new = Member(name, f"h{name}", 7001)
        recorded(members=lambda _, old: (*old, new))(trial)
        trial.replica.process.voters += (new.node_id(trial.replica.incarnation),)

    return change


def actions(trial: Trial, kind: type) -> list[Any]:
    return [action for action in trial.effects.actions if isinstance(action, kind)]


def answers(trial: Trial) -> dict[int, str | None]:
    """Map each request that the step has answered to its error, or to None on success."""
    return {answer.request: answer.problem for answer in actions(trial, fx.Answer)}


def rows(trial: Trial) -> dict[str, Any]:
    """Return the rows that the step has written, by kind. A deleted row is None."""
    return {
        write.key.partition("/")[0]: write.value and codec.decode_row(write.value)
        for write in trial.effects.writes
    }


def twin(trial: Trial, *members: str, **fields: Any) -> Replica:
    """Give the node another database like its first one, optionally with other members."""
    state, old = trial.state, trial.replica.record
    number = len(state.replicas)
    creation = evolve(old.creation, incarnation=f"{'f' * 16}-{number}-00", name=f"twin{number}")
    listed = tuple(Member(peer, f"h{peer}", 7001) for peer in members) or old.members
    record = state.records[creation.incarnation] = evolve(old, creation=creation, members=listed)
    state.catalog.put(record)
    replica = evolve(deepcopy(trial.replica), record=record)
    update(trial, replica, voters=voters(creation.incarnation, listed), **fields)
    state.add_replica(replica)
    return replica
