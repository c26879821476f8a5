"""Without faults, no message, row or log line is repeated or unnecessary. A mistake that only costs
work changes no result, so no other test would notice it."""

from __future__ import annotations

from collections import Counter
from typing import Any
from unittest.mock import patch

import pytest

from protocol.limits import SECOND
from protocol.turn import Turn
from protocol.wire.messages import (
    Dropped,
    Heartbeat,
    JoinRequest,
    LostPromisesRequest,
    LostPromisesResponse,
    ReplicaStatus,
    ReplicaStatusRequest,
    RollbackNotice,
    SyncRequest,
    WakeIntent,
)
from tests.protocol.setups import (
    asleep,
    created,
    disowned,
    formed,
    lose,
    slept_and_woken,
    until,
)
from tests.protocol.several import Several

OTHERS_ALONE = (
    *(ReplicaStatus, ReplicaStatusRequest, WakeIntent, JoinRequest, Dropped),
    *(Heartbeat, SyncRequest, RollbackNotice, LostPromisesRequest, LostPromisesResponse),
)
"""The messages that a node sends only because its peers may know something that it does not.
Broadcasts also reach their sender, and are not covered here."""


def counted(world: Several) -> Counter[str]:
    """Count the messages since the previous call by kind, without heartbeats."""
    found = Counter(kind for kind, _size in world.sent if kind != "Heartbeat")
    world.sent.clear()
    return found


def test_R40_R42_R43_creation_sleep_and_wake_send_exactly_the_expected_messages() -> None:
    """The database has three members among four nodes. A change of the protocol changes these
    numbers, so its author sees what the change costs."""
    world = formed(4)
    counted(world)
    world.query("p4")
    world.run(2 * SECOND)
    new_database = (
        "CreateRequest",
        "CreateResponse",
        "StoreCreation",
        "CreationStored",
    )
    directories = {
        "SyncRequest": 6,
        "SyncDone": 6,
    }  # Heartbeats arrive before the new record does.
    assert counted(world) == {
        **dict.fromkeys(new_database, 3),
        "RecordUpdate": 3,
        **directories,
    }
    until(world, "hibernated")
    world.run(SECOND)
    stood = {"IdleUpdate": 4, "ReplicaStatusRequest": 4, "ReplicaStatus": 4}
    promised = {"PromiseRequest": 2, "PromiseResponse": 2}
    voted = (
        "SleepProposal",
        "SleepVote",
        "SealRequest",
        "SealResponse",
        "SleepCommit",
        "SleepReport",
    )
    assert counted(world) == {**stood, **promised, **dict.fromkeys(voted, 2), "RecordUpdate": 3}
    world.query("p1")
    world.run(3 * SECOND)
    assert counted(world) == {"WakeIntent": 3, **promised, "RecordUpdate": 3}


@pytest.mark.parametrize("life", [formed, created, asleep])
def test_R7_P21_idle_cluster_sends_only_heartbeats_and_writes_and_logs_nothing(life: Any) -> None:
    world: Several = life()
    world.run(SECOND)
    counted(world)
    world.written.clear()
    notified = len(world.log)
    world.run(SECOND if life is created else 60 * SECOND)
    assert counted(world) == {}
    assert not world.written
    assert [decision.event for _now, _peer, decision in world.log[notified:]] == []


def test_P4_node_never_sends_itself_messages_meant_for_its_peers() -> None:
    message_with = set[type]()
    send = Turn.send

    def reachable(turn: Turn, to: str, message: Any) -> None:
        if to == turn.me:
            message_with.add(type(message))
        send(turn, to, message)

    with patch.object(Turn, "send", reachable):
        world = created()
        copy = dict(world.machines["p3"].rows)
        slept_and_woken(world)
        lose(world, "p1")
        until(world, "copy complete")
        disowned(world, "p3", copy)
        world.run(10 * SECOND)
        world.crash("p2")
        world.run(20 * SECOND)
        world = formed(4)
        world.query("p1")
        until(world, "database created")
        world.crash("p1")
        world.run(20 * SECOND)
    assert message_with
    assert not message_with & set(OTHERS_ALONE)
