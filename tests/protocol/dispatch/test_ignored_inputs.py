"""Inputs that must change no state: outcomes of finished runs, and messages of non-members (P8).

A non-member's message is delivered just before the same message of a member. The tests compare the
engine's whole state before and after.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits, recording
from protocol.cluster import liveness
from protocol.limits import SECOND
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    CreateResponse,
    Heartbeat,
    IdleUpdate,
    JoinRequest,
    MembersStored,
    PromiseRequest,
    PromiseResponse,
    SealRequest,
    SealResponse,
    SleepAbort,
    SleepProposal,
    SleepReport,
    SleepVote,
    SyncDone,
    SyncKeys,
    SyncNames,
    SyncPage,
    SyncRecords,
    SyncRequest,
    SyncWant,
)
from protocol.wire.records import Stamp
from tests.protocol.setups import formed, lose, until
from tests.protocol.several import Several
from tests.protocol.solo import Solo

OF_MEMBERS = (
    *(
        PromiseResponse,
        SleepProposal,
        SleepVote,
        SealRequest,
        SealResponse,
        SleepAbort,
        SleepReport,
    ),
    *(MembersStored, JoinRequest),
)
"""Messages that only members send."""
OUTSIDE = "p5"


def kept(state: NodeState) -> bytes:
    """Return a checkpoint of the engine's whole state, except for its log of decisions."""
    for replica in state.replicas.values():
        replica.decisions = ()
    node = recording.Node.resumed(state, 0)
    return recording.checkpoint(node)


def interfere(world: Several) -> set[str]:
    """Make the non-member send each message of a member first, and assert that this changes no
    state. Return a set that collects the kinds of these messages."""
    deliver, seen = world.deliver, set[str]()

    def twice(sender: str, to: str, message: Any) -> None:
        if (
            isinstance(message, OF_MEMBERS)
            and to != OUTSIDE
            and world.machines[to].node is not None
        ):
            before = kept(world.state(to))
            world.step(to, ip.Received, sender=OUTSIDE, message=message)
            assert kept(world.state(to)) == before, (sender, to, message)
            seen.add(type(message).__name__)
        deliver(sender, to, message)

    world.deliver = twice  # type: ignore[method-assign]
    return seen


def test_P8_non_member_messages_change_no_state_during_a_databases_lifecycle() -> None:
    world = formed(5)
    seen = interfere(world)
    world.query("p1")
    world.run(12 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, world.story()
    world.query("p1")
    world.run(SECOND)
    lose(world, "p2")
    world.run(3 * SECOND)
    assert set(world.states().values()) == {"active"}, world.story()
    wanted = {
        "PromiseResponse",
        "SleepProposal",
        "SleepVote",
        "SealRequest",
        "SealResponse",
        "SleepReport",
    }
    assert seen >= wanted | {"MembersStored"}


def test_P8_P54_join_request_of_a_non_member_is_ignored() -> None:
    world = formed(5)
    world.query("p1")
    world.run(2 * SECOND)
    seen = interfere(world)
    lose(world, "p3")
    until(world, "copy complete")
    assert "JoinRequest" in seen


# --- outcomes -------------------------------------------------------------------------------------


@pytest.mark.parametrize("run", [1, 2])
def test_outcomes_of_finished_runs_change_no_state(run: int) -> None:
    """The outcomes belong either to the first run, or to the second, which is being stopped because
    it was not ready in time."""
    solo = Solo().awake()
    incarnation = solo.db.incarnation
    solo.hold |= {fx.Start, fx.Terminate}
    solo.exited(incarnation, 1, "crashed")
    solo.query()
    solo.wait(20 * SECOND)
    assert (solo.db.run, solo.db.process) == (2, "stopping")
    of = {"incarnation": incarnation, "run": run}
    before = kept(solo.node.state)
    for outcome in (
        lambda: solo.step(ip.ProcessReady, **of, applied=9, voters=(), leader=True),
        lambda: solo.step(ip.Probed, **of, token=1, ok=True, applied=9, leader=True, voters=()),
        lambda: solo.step(ip.Snapshotted, **of, ok=True, applied=9),
        lambda: solo.step(ip.ContentsRead, **of, applied=9, digest=b"x"),
    ):
        wanted = outcome()
        assert not wanted.actions
        assert not wanted.writes
        assert kept(solo.node.state) == before


def test_inputs_about_an_unknown_database_change_no_state() -> None:
    solo = Solo().awake()
    of = {"incarnation": "aa-9-00", "run": 1}
    before = kept(solo.node.state)
    solo.step(ip.ProcessReady, **of, applied=9, voters=(), leader=True)
    solo.step(ip.ProcessExited, **of, code=0, cause="stopped", detail="", wal_empty=True)
    solo.step(ip.Probed, **of, token=1, ok=True, applied=9, leader=True, voters=())
    solo.step(ip.GateAck, incarnation="aa-9-00", worker=1, revision=1, in_flight=0)
    solo.step(ip.SealedAck, incarnation="aa-9-00", worker=1, revision=1, in_flight=0)
    solo.step(ip.Used, incarnation="aa-9-00", worker=1, count=1, in_flight=0)
    assert kept(solo.node.state) == before


def test_promise_request_for_an_unknown_database_gets_no_response() -> None:
    world = formed(3)
    before = len(world.sent)
    world.step(
        "p1",
        ip.Received,
        sender="p2",
        message=PromiseRequest("ff-1-f00d", 3, "wake", Stamp(1, 0, 0)),
    )
    world.run(SECOND // 100)
    assert {kind for kind, _size in world.sent[before:]} <= {"Heartbeat"}


def test_P64_rejected_peer_is_logged_only_once() -> None:
    """Heartbeats of a rejected peer must not fill the log."""
    world = formed(3)
    with patch.object(limits, "KNOWN_NODES", 3):
        beat = evolve(liveness.heartbeat(Turn(world.state("p2"), world.now)), store="dd", life=0)
        for _ in range(3):
            world.step("p1", ip.Received, sender="p9", message=beat)
    assert world.events("node not admitted") == ["p1"]


# --- replayed and misdirected messages ------------------------------------------------------------

ABOUT_NODES = (
    Heartbeat,
    SyncRequest,
    SyncPage,
    SyncNames,
    SyncDone,
    SyncWant,
    SyncRecords,
    SyncKeys,
)


def capture(world: Several) -> list[tuple[str, str, Any]]:
    """Return a list that collects each later message about a database, as (sender, receiver,
    message)."""
    reachable: list[tuple[str, str, Any]] = []
    deliver = world.deliver

    def noted(sender: str, to: str, message: Any) -> None:
        if not isinstance(message, ABOUT_NODES):
            reachable.append((sender, to, message))
        deliver(sender, to, message)

    world.deliver = noted  # type: ignore[method-assign]
    return reachable


@pytest.mark.parametrize("again", ["asleep", "awake", "being voted for"])
def test_P4_replayed_messages_of_a_whole_lifecycle_change_no_state(again: str) -> None:
    """Every message of a creation, a sleep and a wake is delivered once more, in its original
    order."""
    world = formed(4)
    reachable = capture(world)
    world.query("p1")
    world.run(12 * SECOND)
    world.query("p1")
    world.run(3 * SECOND)
    late = [
        delivery
        for delivery in reachable
        if not isinstance(delivery[2], IdleUpdate | CreateRequest)
    ]
    if again == "asleep":
        world.run(10 * SECOND)
    elif again == "being voted for":
        until(world, "database idle", 6)
        world.run(2 * SECOND // 1000)
    world.lose = lambda _sender, _to, _message: True
    for sender, to, message in late:
        before = kept(world.state(to))
        world.step(to, ip.Received, sender=sender, message=message)
        assert kept(world.state(to)) == before, (sender, to, message)


@pytest.mark.parametrize("knows", [True, False])
def test_P8_non_member_creates_no_state_from_messages_meant_for_members(knows: bool) -> None:
    """The messages between members and coordinators are also delivered to p5."""
    world = formed(5)
    if not knows:
        world.partition("p5")
    reachable = capture(world)
    world.query("p1")
    world.run(12 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    lose(world, "p3")
    until(world, "copy complete")
    world.lose = lambda sender, _to, _message: sender == OUTSIDE
    for sender, to, message in reachable:
        if to != OUTSIDE and not isinstance(message, CreateResponse | CreateRequest):
            world.step(OUTSIDE, ip.Received, sender=sender, message=message)
            assert not world.state(OUTSIDE).replicas
            assert not world.state(OUTSIDE).creations
