"""When the members of a hibernating database are changed, and by whom (P69, P79)."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Record
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.hibernate.states import member_that_lost_its_data
from tests.protocol.membership.states import (
    HEARTBEAT,
    machine_is_retired,
    member_of_several,
    other_database,
)
from tests.protocol.reconfigure.states import (
    members_promise,
    members_stop,
    nodes_accept,
    nodes_prefetch,
    offer,
    order_arrives,
    successor,
)
from tests.protocol.samples import DATABASE, record
from tests.protocol.states import ready_node

ABSENT = ms.ReplicaStatus(DATABASE, 0, "absent", record=record())


def repaired(effects: Output) -> list[str]:
    """Return the databases whose reconfiguration has begun, in that order."""
    return [*dict.fromkeys(sent.record.incarnation for sent in effects.sent(ms.PrefetchRequest))]


def coordinator_that_replaces_p3() -> tuple[ScriptedNode, str]:
    """Return p1, which waits for the prefetch, and the node that it has chosen."""
    node = member_of_several("p1", record())
    *_, chosen = machine_is_retired(node, "p3").recipients(ms.PrefetchRequest)
    assert chosen in ("p4", "p5")
    return node, chosen


@pytest.mark.parametrize(
    ("name", "phase", "begins"),
    [("p1", "hibernating", True), ("p2", "hibernating", False), ("p1", "quarantined", False)],
)
def test_P69_first_live_member_replaces_a_retired_one(name: str, phase: str, begins: bool) -> None:
    node = member_of_several(name, record(phase=phase))
    assert bool(repaired(machine_is_retired(node, "p3"))) == begins


def test_P69_member_whose_own_data_has_vanished_coordinates_no_repair() -> None:
    node = member_of_several("p1", record())
    node.step(ip.DataFound, places=())
    assert not repaired(machine_is_retired(node, "p3"))


@pytest.mark.parametrize(
    ("name", "phase", "begins"),
    [("p1", "hibernating", True), ("p2", "hibernating", False), ("p1", "active", False)],
)
def test_P69_first_member_rebuilds_a_missing_replica_only_during_a_sleep(
    name: str, phase: str, begins: bool
) -> None:
    """Raft repairs an awake database without interrupting its clients."""
    node = member_of_several(name, record(phase=phase))
    node.receive(ABSENT, sender="p3")
    assert bool(repaired(node.advance(node.config.health_interval))) == begins


def test_P69_member_that_has_lost_its_data_coordinates_no_repair() -> None:
    node = member_that_lost_its_data("p1")
    assert not repaired(node.receive_heartbeat("p3", host="new") + node.advance(0))


def test_P79_awake_database_whose_member_has_moved_is_reconfigured_first() -> None:
    """It comes before the hibernating ones, because its clients are waiting."""
    asleep = other_database(2, members=("p1", "p2", "p3"))
    node = member_of_several("p1", asleep, record(phase="active", members=("p1", "p3", "p4")))
    effects = node.receive_heartbeat("p3", host="new") + node.advance(0)
    assert repaired(effects) == [DATABASE, asleep.incarnation]


def test_P79_awake_database_whose_quorum_cannot_run_is_stopped_for_its_repair() -> None:
    """Raft cannot replace a member without a quorum, so nothing else would repair it."""
    node = member_of_several("p1", record(phase="active"), replace_after=HEARTBEAT)
    for peer in ("p2", "p3"):
        node.receive_heartbeat(peer, unhealthy=ms.Condition("rqlited", "no such file"))
    peers = sorted({*node.advance(3 * HEARTBEAT).recipients(ms.PrefetchRequest)})
    assert nodes_prefetch(node, *peers, "p1").sent(ms.PromiseRequest)


def test_P69_repair_that_gets_no_responses_backs_off() -> None:
    node, _ = coordinator_that_replaces_p3()
    nodes_prefetch(node, "p1")
    node.advance(limits.RECONFIGURE_WINDOW)
    effects = node.advance(limits.REPAIR_REPEAT - 1)
    assert not repaired(effects) + effects.sent(ms.WakeIntent)
    assert repaired(node.advance(2 * HEARTBEAT))


def test_P69_only_a_few_repairs_run_at_once_and_the_next_follows_an_end() -> None:
    others = [other_database(number) for number in range(2, limits.SLEEPER_REPAIRS + 2)]
    node = member_of_several("p1", record(), *others)
    begun = repaired(machine_is_retired(node, "p3"))
    assert len(begun) == limits.SLEEPER_REPAIRS
    finished = node.state.records[begun[0]]
    published = successor(offer("p1"), offer("p2"), offer("p4"), creation=finished.creation)
    effects = node.receive(ms.RecordUpdate(published), sender="p2") + node.advance(0)
    assert len({*repaired(effects)} - {*begun}) == 1


def backlog_is_reported(node: ScriptedNode, peer: str = "p2") -> Output:
    response = ms.PrefetchResponse(DATABASE, "", offer(peer), True, awake=False, has_backlog=True)
    return node.receive(response, sender=peer)


def repairs_end(node: ScriptedNode) -> Output:
    """End all repairs that are under way."""
    effects = Output()
    for work in [*node.state.repairs.values()]:
        members = offer("p1"), offer("p2"), offer("p4")
        published = successor(*members, creation=work.record.creation)
        effects += node.receive(ms.RecordUpdate(published), sender="p2")
    return effects + node.advance(0)


def coordinator_of_many_repairs() -> ScriptedNode:
    node = member_of_several("p1", record(), *map(other_database, range(2, 100)))
    machine_is_retired(node, "p3")
    return node


def test_backlog_pauses_the_repairs_which_then_resume_step_by_step() -> None:
    node = coordinator_of_many_repairs()
    backlog_is_reported(node)

    at_once: list[int] = []
    for _ in range(limits.SLEEPER_REPAIRS + 2):
        node.advance(limits.RAMP_INTERVAL - 1)
        repairs_end(node)
        at_once.append(len(node.state.repairs))
        node.advance(1)

    assert at_once == [*range(limits.SLEEPER_REPAIRS + 1), limits.SLEEPER_REPAIRS]


def test_repairs_go_on_under_a_backlog_that_never_ends() -> None:
    node = coordinator_of_many_repairs()
    begun: list[str] = []

    for _ in range(10 * 3):
        backlog_is_reported(node)
        effects = repairs_end(node) + node.advance(limits.RAMP_INTERVAL // 10)
        begun += repaired(effects)

    assert len(begun) == 3


def test_backlog_of_the_coordinator_itself_pauses_its_repairs() -> None:
    node = coordinator_of_many_repairs()
    node.step(ip.Backlog)
    request, task = next(iter(node.state.tasks.items()))
    node.step(ip.Fetched, request, task.incarnation)

    assert not repaired(repairs_end(node))


def test_backlog_does_not_delay_the_repair_of_an_awake_database() -> None:
    asleep = other_database(2, members=("p1", "p2", "p3"))
    node = member_of_several("p1", asleep, record(phase="active", members=("p1", "p3", "p4")))
    backlog_is_reported(node)
    effects = node.receive_heartbeat("p3", host="new") + node.advance(0)
    assert repaired(effects) == [DATABASE]


def test_P69_node_that_cannot_take_the_copy_is_replaced_by_another_at_once() -> None:
    node, chosen = coordinator_that_replaces_p3()
    nodes_prefetch(node, "p1", "p2")
    nodes_prefetch(node, chosen, error="disk full")
    (other,) = {"p4", "p5"} - {chosen}
    assert node.advance(0).recipients(ms.PrefetchRequest) == ["p2", other]

    # No node is left, so the repair backs off, and then tries all nodes again.
    nodes_prefetch(node, "p1", "p2")
    effects = nodes_prefetch(node, other, error="disk full")
    effects += node.advance(limits.REPAIR_REPEAT - 1)
    assert not repaired(effects) + effects.sent(ms.WakeIntent)
    assert node.advance(2 * HEARTBEAT).recipients(ms.PrefetchRequest)[:2] == ["p2", chosen]


def test_P69_database_is_woken_if_no_member_has_its_whole_history() -> None:
    """Only the Raft directories have the data then, so the new member has to join."""
    node, chosen = coordinator_that_replaces_p3()
    nodes_prefetch(node, "p1", "p2", error="no history")
    nodes_prefetch(node, chosen)
    assert node.advance(0).sent(ms.WakeIntent)


def test_P69_failed_repair_wakes_no_database_that_is_awake_already() -> None:
    node = member_of_several("p1", record(phase="active"))
    assert repaired(node.receive_heartbeat("p3", host="new") + node.advance(0))
    nodes_prefetch(node, *node.record.peers, error="no history")
    assert not node.advance(0).sent(ms.WakeIntent)


def test_P69_repair_does_not_adopt_a_restore_that_is_under_way() -> None:
    """The failure of that restore would otherwise delay the repair."""
    node = member_of_several("p1", record())
    order_arrives(node)
    assert "repair begun" not in machine_is_retired(node, "p3").logged


def test_P69_repair_that_has_succeeded_does_not_delay_the_next() -> None:
    node, chosen = coordinator_that_replaces_p3()
    nodes_prefetch(node, "p1", "p2", chosen)
    members_promise(node, "p2")
    members_stop(node, "p1", "p2")
    nodes_accept(node, "p1", "p2")
    node.advance(limits.LEASE)
    assert node.record.peers == ("p1", "p2", chosen)
    node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender="p2")

    # The generation has never run, so its own origin is all that there is to copy.
    request = node.advance(HEARTBEAT).sent_one(ms.PrefetchRequest)
    assert request.generation == node.record.generation


@pytest.mark.parametrize("has_replica", [True, False])
def test_P69_member_without_data_reports_that_again_after_a_backoff(has_replica: bool) -> None:
    """The coordinator cannot see the loss, and may lose a report."""
    if has_replica:
        node = member_of_several("p3", record())
        node.step(ip.DataFound, places=())
    else:
        node = ready_node("p3", health_interval=HEARTBEAT)
        node.receive(ms.RecordUpdate(record()), sender="p1")
    effects = node.advance(limits.REPAIR_REPEAT)
    assert effects.sent_one(ms.ReplicaStatus) == ABSENT
    assert effects.recipients(ms.ReplicaStatus) == ["p1", "p2"]
    assert node.advance(2 * HEARTBEAT).sent(ms.ReplicaStatus)


@pytest.mark.parametrize(
    "later",
    [successor(), successor(offer("p1"), offer("p2")), record(phase="quarantined")],
    ids=["rebuilt", "replaced", "quarantined"],
)
def test_P69_reports_end_when_the_member_needs_no_copy_any_more(later: Record) -> None:
    node = ready_node("p3", health_interval=HEARTBEAT)
    node.receive(ms.RecordUpdate(record()), sender="p1")
    node.receive(ms.RecordUpdate(later), sender="p1")
    assert not node.advance(HEARTBEAT).sent(ms.ReplicaStatus)


def test_P69_member_that_lacks_many_replicas_reports_them_in_portions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node with an empty disk would otherwise overflow its queue of messages."""
    monkeypatch.setattr(limits, "REPAIR_SCAN", 2)
    node = ready_node("p3", health_interval=5 * limits.REPAIR_POLL)
    for number in range(2, 5):
        node.receive(ms.RecordUpdate(other_database(number)), sender="p1")

    polls = [node.advance(limits.REPAIR_POLL) for _ in range(7)]

    reported = [len(effects.sent(ms.ReplicaStatus)) // 2 for effects in polls]
    first = reported.index(2)
    assert reported[first : first + 2] == [2, 1]
