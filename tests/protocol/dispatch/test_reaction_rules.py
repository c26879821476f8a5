"""Which operations an outcome, a record, a status or a heartbeat sets in motion.

Most of them would begin at the next heartbeat anyway, so a run of several nodes does not show
whether they begin at once, or too often. p1 leads the database.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Record, initial_record
from tests.protocol.driver import ScriptedNode
from tests.protocol.hibernate.states import snapshotting_member
from tests.protocol.membership.states import (
    HEARTBEAT,
    active_record,
    leader,
    leader_finds_voters,
    look_for_repairs,
    node_id,
)
from tests.protocol.replica.elections import sees_leader
from tests.protocol.replica.states import new_generation
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    MEMBERS,
    member,
    member_rows,
    record,
    record_from_p1,
    store_id,
)
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    serving_member,
    waking_member,
)

WANTS_FOUR = active_record(wanted=4)
ABSENT = ms.ReplicaStatus(DATABASE, 0, "absent")
PRESENT = ms.ReplicaStatus(DATABASE, EPOCH, "active")
FIRST_MEMBERS = tuple(member(peer, store=store_id(peer)) for peer in MEMBERS)

# --- outcomes -------------------------------------------------------------------------------------


def test_R44_leader_begins_a_due_repair_as_soon_as_its_restarted_rqlited_is_ready() -> None:
    node = leader(WANTS_FOUR)
    node.rqlited_exits("crashed")

    assert node.rqlited_becomes_ready(leader=True).actions(fx.Probe)
    assert node.probe_returns().sent(ms.ReplacementNeeded)


def test_R44_follower_begins_a_due_repair_as_soon_as_a_probe_shows_that_it_leads() -> None:
    """The request for offers has the size that the probe has found."""
    node = serving_member("p2", WANTS_FOUR, health_interval=HEARTBEAT)

    assert look_for_repairs(node, leader=True).actions(fx.Probe)
    assert node.probe_returns(size=4096).sent_one(ms.ReplacementNeeded).size == 4096


def test_R44_idle_check_of_a_known_leader_begins_no_repair() -> None:
    """The search with each heartbeat does, which puts the most urgent repair first."""
    node = leader(WANTS_FOUR)
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p2")

    assert not node.probe_returns().actions(fx.Probe)


def test_P52_leader_begins_to_remove_a_voter_that_no_record_lists_when_a_probe_finds_it() -> None:
    node = leader()

    effects = leader_finds_voters(node, (*node.replica.process.voters, node_id("p4")))

    assert effects.sent(ms.PromiseRequest)


def test_P81_leader_whose_probe_has_failed_checks_its_followers() -> None:
    node = serving_member("p1")
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p2")

    assert node.probe_returns(ok=False).actions(fx.CheckFollowers)


@pytest.mark.parametrize(("name", "notified"), [("p1", ["p2", "p3"]), ("p2", [])])
def test_only_a_leader_notifies_the_other_members_when_its_rqlited_exits(
    name: str, notified: list[str]
) -> None:
    """They would otherwise follow it until a timeout."""
    effects = serving_member(name).rqlited_exits("crashed")

    assert effects.recipients(ms.PreVoteResponse) == notified


def test_rqlited_that_crashes_after_a_cancelled_stop_is_not_probed() -> None:
    node = snapshotting_member("p2")
    node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p1")

    node.rqlited_exits("crashed")

    assert not node.advance(limits.REPROBE).actions(fx.Probe)


# --- the state ``replacing`` ----------------------------------------------------------------------


def test_R44_database_is_replacing_from_the_probe_that_finds_a_copy_until_its_end() -> None:
    node = leader()
    node.receive(ABSENT, sender="p3")

    leader_finds_voters(node, (node_id("p1"), node_id("p2")))
    assert node.replica.state == "replacing"

    node.receive(PRESENT, sender="p3")
    assert node.replica.state == "active"


def test_R44_database_is_no_longer_replacing_once_no_node_could_take_its_missing_replica() -> None:
    node = serving_member("p2", WANTS_FOUR, health_interval=HEARTBEAT)
    assert node.replica.state == "replacing"

    for peer in ("p4", "p5"):
        node.peer_goes_down(peer)
    node.advance(HEARTBEAT)

    assert node.replica.state == "active"


def test_P52_database_is_replacing_while_its_leader_removes_a_voter_that_no_record_lists() -> None:
    node = leader()
    leader_finds_voters(node, (*node.replica.process.voters, node_id("p4")))

    node.advance(HEARTBEAT)

    assert node.replica.state == "replacing"


# --- statuses -------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_draining", [False, True])
def test_P50_follower_probes_for_the_leader_while_a_member_has_no_data(is_draining: bool) -> None:
    """That member may have been the leader. The probe must not displace one for a vote."""
    settings = {"health_interval": HEARTBEAT, "hibernation_timeout": 8 * HEARTBEAT}
    node = (draining_member if is_draining else serving_member)("p2", **settings)
    node.receive(ABSENT, sender="p3")

    assert bool(node.advance(HEARTBEAT).actions(fx.Probe)) != is_draining


def test_start_that_waits_for_its_leader_gets_more_time_if_another_member_serves() -> None:
    """The leader tries again only after a backoff, which a restart would not shorten."""
    node = waking_member("p2")
    sees_leader(node, "")
    node.advance(limits.QUORUM_POLL)

    node.receive(PRESENT, sender="p1")

    assert node.time_until("wake") == node.config.wake_deadline


def test_restarted_member_asks_whether_its_database_runs_as_soon_as_it_has_synced() -> None:
    node = ScriptedNode("p2", *member_rows(record(phase="active")))

    assert node.boot_and_sync().recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]


# --- records --------------------------------------------------------------------------------------


@pytest.mark.parametrize(("cause", "state"), [("crashed", "waking"), ("disk", "hibernating")])
def test_P33_only_a_healthy_member_keeps_waking_when_the_last_sleep_is_repeated(
    cause: str, state: str
) -> None:
    """It has promised a newer epoch than the record's. An unhealthy one is of no use to a wake."""
    node = waking_member("p2")
    node.rqlited_exits(cause)

    node.receive(ms.RecordUpdate(record()), sender="p1")

    assert node.replica.state == state


@pytest.mark.parametrize(("sequence", "state"), [(0, "waking"), (1, "hibernating")])
def test_P33_member_with_damaged_data_keeps_waking_only_for_the_sleep_that_it_is_ending(
    sequence: int, state: str
) -> None:
    """The data may only seem damaged, and the wake may be unable to finish without it."""
    node = waking_member("p2")
    node.rqlited_exits("data_damaged")
    version = node.record.version._replace(sequence=sequence)
    update = record(version=version._replace(writer="s1") if sequence else version)

    node.receive(ms.RecordUpdate(update), sender="p1")

    assert node.replica.state == state


def test_R8_member_that_has_prepared_a_drop_wakes_nobody_for_a_late_record_of_a_sleep() -> None:
    """It has promised a newer epoch than the record's, but it does not run."""
    node = hibernating_member("p2")
    node.receive(ms.PrepareDrop(DATABASE, EPOCH + 5, until=node.now + HEARTBEAT), sender="p1")

    effects = node.receive(ms.RecordUpdate(record_from_p1(epoch=EPOCH + 2)), sender="p1")

    assert not effects.sent(ms.WakeIntent)


def test_R8_promise_for_a_drop_is_resolved_if_the_record_of_an_earlier_wake_follows_it() -> None:
    """The drop could otherwise be completed despite later writes."""
    node = hibernating_member("p2")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 5, "drop", node.record.stamp), sender="p1")
    assert node.time_until("resolve") is None

    node.receive(ms.RecordUpdate(record_from_p1(phase="active", epoch=EPOCH + 2)), sender="p1")

    assert node.time_until("resolve") is not None


@pytest.mark.parametrize(
    "first",
    [
        pytest.param(initial_record(evolve(record().creation, members=FIRST_MEMBERS)), id="new"),
        pytest.param(evolve(new_generation(), members=FIRST_MEMBERS), id="later generation"),
        pytest.param(record_from_p1(phase="active"), id="lost store"),
    ],
)
def test_P61_syncing_node_creates_the_replica_that_a_record_names_only_once_it_has_synced(
    first: Record,
) -> None:
    """No further record may come."""
    node = ScriptedNode("p3")
    node.boot()
    node.receive(ms.RecordUpdate(first), sender="p1")
    assert not node.state.replicas

    node.sync_with("p1")
    node.sync_with("p2")
    node.advance(0)

    assert list(node.state.replicas) == [DATABASE]
    assert (DATABASE in node.state.forgotten) == (first.stamp.epoch != 0)


# --- heartbeats -----------------------------------------------------------------------------------


@pytest.mark.parametrize(("peer", "is_due"), [("p3", True), ("p5", False)])
def test_P79_new_address_of_a_member_causes_one_search_for_repairs_at_once(
    peer: str, is_due: bool
) -> None:
    """The database's clients wait until that address is recorded."""
    node = hibernating_member("p2")

    node.receive_heartbeat(peer, host="elsewhere")
    assert (node.time_until("repairs") == 0) == is_due

    node.advance(0)
    node.receive_heartbeat(peer)
    assert node.time_until("repairs") != 0


@pytest.mark.parametrize(("host", "wait"), [("hp1", None), ("elsewhere", limits.REPAIR_POLL)])
def test_P79_node_that_may_not_coordinate_yet_polls_only_if_an_address_has_changed(
    host: str, wait: int | None
) -> None:
    node = ScriptedNode("p1", *member_rows(record()), host=host, health_interval=5 * HEARTBEAT)
    node.boot()

    node.advance(node.config.health_interval)

    assert node.time_until("repairs") == wait


@pytest.mark.parametrize(
    ("name", "members", "polled"),
    [
        pytest.param("p1", (*MEMBERS, "p4"), ["p3"], id="leader with a surplus member"),
        pytest.param("p2", (*MEMBERS, "p4"), [], id="follower"),
        pytest.param("p1", MEMBERS, [], id="no surplus member"),
    ],
)
def test_R44_leader_polls_a_copying_member_only_if_another_waits_to_leave(
    name: str, members: tuple[str, ...], polled: list[str]
) -> None:
    """The member reports the end of its copy only once, and that report may be lost."""
    node = serving_member(name, active_record(members=members), health_interval=HEARTBEAT)
    node.receive(ABSENT, sender="p3")

    assert set(node.advance(HEARTBEAT).recipients(ms.ReplicaStatusRequest)) == set(polled)
