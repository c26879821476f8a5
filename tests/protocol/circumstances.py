"""Changes that a test can apply to a step, named after the conditions of the engine's rules."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.local import hibernation as machine
from protocol.state import rounds
from protocol.state.rounds import PromiseRound, SleepRound, Step
from protocol.turn import Turn
from protocol.wire.messages import PrepareDrop
from protocol.wire.records import Member, Preference
from tests.protocol.moments import (
    Change,
    Trial,
    ago,
    but,
    database,
    message_with,
    node,
    peer,
    plus,
)

HOUR = 3600 * SECOND

SYNCING = node(syncing=True)
DECOMMISSIONING = node(decommissioning=True)
UNKNOWN = message_with(incarnation="0000000000000000-1-00000000")
OTHER_EPOCHS = (message_with(epoch=plus(-1)), message_with(epoch=plus(1)))
OUTBID = database(promise=but(epoch=plus(5), holder="p3"))
CLOSING = database(sleep__stage="closing", sleep__epoch=99)
UNSTEADY = (
    CLOSING,
    database(sleep__stage="following", sleep__epoch=99),
    database(sleep__round=SleepRound(99)),
    database(state="waking"),
    database(process__state="stopping"),
)
"""The states in which a member is not steady: it does not serve, or it is preparing a sleep."""
SEEKS_EPOCH = database(epochs__round=PromiseRound(99, "wake"))
RECRUITING = {"membership__stage": "recruiting", "change": rounds.Change(offers={})}
REPLACES = database(**RECRUITING)
ADMITS = database(
    membership__stage="removing",
    change=rounds.Change(Member("p2", "hp2", 1), "another", step=Step("admit", ()), epoch=98),
)
NO_CHANGE = database(membership__stage="stable", change=None)
DISCARDED = database(state="dropped", process__state="stopping")
FULL = node(config=but(max_databases=0))


def hibernation(*events: str, epoch: int = 0) -> Change:
    """Fire these events in the hibernation state machine, and optionally set its epoch."""

    def change(trial: Trial) -> None:
        for event in events:
            machine.fire(Turn(trial.state, trial.now), trial.replica, event)
        trial.replica.sleep.epoch = epoch or trial.replica.sleep.epoch

    return change


def down(name: str) -> Change:
    return peer(name, last_seen=ago(HOUR))


def reachable(name: str) -> Change:
    return peer(name, last_seen=ago(0))


def recorded(**fields: Any) -> Change:
    """Change these fields of the database's record."""

    def change(trial: Trial) -> None:
        (old,) = trial.state.records.values()
        new = trial.state.records[old.incarnation] = but(**fields)(trial, old)
        trial.state.catalog.put(new)
        if trial.state.replicas:
            trial.state.renew(trial.replica, new)

    return change


def wanted(replicas: int) -> Change:
    return recorded(preference=Preference(9, replicas=replicas))


def without(name: str) -> Change:
    """Remove this node from the members of the database."""
    return recorded(members=lambda _, old: tuple(member for member in old if member.peer != name))


def member(name: str, **fields: Any) -> Change:
    return recorded(
        members=lambda _, old: tuple(
            evolve(member, **fields) if member.peer == name else member for member in old
        )
    )


def voteless(name: str, since: int) -> Change:
    """Make this member lack its vote in the Raft group for the last ``since`` microseconds."""
    return database(
        voters=lambda _, old: tuple(node_id for node_id in old if not node_id.startswith(name)),
        membership=but(partial_since=ago(since)),
    )


def instead(kind: type, **fields: Any) -> Change:
    """Replace the step's input with another input about the same database."""

    def change(trial: Trial) -> None:
        trial.given = kind(now=trial.now, incarnation=trial.replica.incarnation, **fields)

    return change


def prepare_drop(sender: str, epoch: int) -> Change:
    """Replace the step's input with a ``PrepareDrop`` that its sender has just confirmed."""

    def change(trial: Trial) -> None:
        comes(sender, PrepareDrop(trial.replica.incarnation, epoch, trial.now + 1))(trial)

    return change


def comes(sender: str, message: Any) -> Change:
    """Replace the step's input with this message."""

    def change(trial: Trial) -> None:
        trial.given = ip.Received(trial.now, sender, message)

    return change


def exits(cause: str = "crashed") -> Change:
    """Replace the step's input with the exit of the replica's rqlited."""
    ended = {"code": 1, "cause": cause, "wal_empty": False}
    return lambda trial: instead(ip.ProcessExited, run=trial.replica.process.run, **ended)(trial)


def passes(timer: str) -> Change:
    """Replace the step's input with the expiry of this timer, whether or not it was set."""

    def change(trial: Trial) -> None:
        trial.given = ip.Tick(trial.now)
        keys = [key for kind, key in trial.state.timers.names() if kind == timer]
        trial.state.timers.set(timer, (*keys, *trial.state.records)[0], trial.now)

    return change
