"""When a database becomes idle, and when it may be read during its sleep (P30, P34, P35, R4, R39).

The database has the members p1, p2 and p3, while p4 and p5 have no replica. p1 leads the Raft group
and coordinates. An *idle check* probes rqlited, and decides when the probe returns.

``SEALED`` is the record of a sleep that was sealed in ``EPOCH``. Before a worker may read the
sealed file, its node sends a ``CurrentRequest``, and a majority must confirm that it still sleeps.
A *stamp* is the version of a list of members, and ``STAMP`` that of the present list.

A member reports that it is idle in an ``IdleUpdate`` (*update*). A ``SleepRequest`` asks for a
sleep before the timeout, and comes from an operator or from a node that needs the database's slot.
A *draining* member has closed its gate for a proposed sleep, and waits for its queries to end. A
*permit* allows a gateway worker to read the sealed file, and rqlited starts only after the worker
has acknowledged the end of that permit.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Seal, Stamp
from tests.protocol.driver import WORKER, ScriptedNode
from tests.protocol.hibernate.states import (
    INDEX,
    NEWER_STAMP,
    STAMP,
    UNKNOWN_DATABASE,
    granted_promise,
    idle_member_whose_rqlited_is_stopping,
    snapshotting_member,
    stopping_member,
)
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    idle_member,
    ready_node,
    serving_member,
    waking_member,
)

SEALED = record(seal=Seal(EPOCH, INDEX))
ALWAYS_AWAKE = record(phase="active", preference=Preference(1, "s1", sleep_after=0))

# --- idleness -------------------------------------------------------------------------------------


def test_P30_member_reports_idleness_once_unused_for_its_timeout_and_keeps_checking() -> None:
    """The update can be lost, so the idle member checks again, and repeats it, four times in each
    timeout."""
    node = serving_member("p2")
    node.advance(node.config.hibernation_timeout - 1)

    too_early = node.probe_returns()
    node.advance(1)
    at_the_timeout = node.probe_returns()

    assert not too_early.sent(ms.IdleUpdate)
    assert at_the_timeout.sent_one(ms.IdleUpdate).idle
    assert "database idle" in at_the_timeout.logged
    assert node.time_until("idle") == node.config.hibernation_timeout // 4


def test_P30_idle_check_whose_probe_fails_is_repeated_soon() -> None:
    """The check cannot decide without rqlited's status, because a large size or a missing voter may
    keep the database awake."""
    node = serving_member("p2")
    node.advance(node.config.hibernation_timeout)

    node.probe_returns(ok=False)

    assert node.replica.state == "active"
    assert node.time_until("idle") == limits.PROBE_RETRY


def test_P30_query_that_outlasts_the_timeout_keeps_the_member_active() -> None:
    """A sleep would cut that query off."""
    node = serving_member("p2")
    node.worker_reports_queries(in_flight=1)
    node.advance(node.config.hibernation_timeout)

    node.probe_returns()

    assert node.replica.state == "active"


def test_P30_idle_member_takes_back_its_update_if_a_check_finds_a_query_in_flight() -> None:
    """The coordinator would otherwise propose a sleep that this member cannot drain for."""
    node = idle_member("p2")
    node.worker_acks_gate(in_flight=1)
    node.advance(node.config.hibernation_timeout // 4)

    effects = node.probe_returns()

    assert not effects.sent_one(ms.IdleUpdate).idle


def test_P30_idle_time_of_a_sleep_request_replaces_the_timeout() -> None:
    """The request says for how long the database must be unused, even if that is longer."""
    node = serving_member("p2")
    timeout = node.config.hibernation_timeout
    node.advance(timeout)
    node.receive(ms.SleepRequest(DATABASE, idle=2 * timeout), sender="p1")

    node.probe_returns()

    assert node.replica.state == "active"


@pytest.mark.parametrize(
    ("idle", "checks"), [(0, True), (SECOND, False)], ids=["an operator", "an eviction"]
)
def test_R4_always_awake_database_heeds_only_an_operators_request_to_sleep(
    idle: int, checks: bool
) -> None:
    """Its timeout of 0 means that it never hibernates by itself, even if its slot is needed."""
    node = serving_member("p2", ALWAYS_AWAKE)

    effects = node.receive(ms.SleepRequest(DATABASE, idle), sender="p1")

    assert bool(effects.actions(fx.Probe)) == checks


@pytest.mark.parametrize(
    ("delay", "state", "next_check"),
    [(limits.SLEEP_ORDER - 1, "idle", limits.PROBE_RETRY), (limits.SLEEP_ORDER, "active", None)],
    ids=["valid", "expired"],
)
def test_R4_always_awake_database_becomes_idle_only_while_an_operators_request_is_valid(
    delay: int, state: str, next_check: int | None
) -> None:
    """It has no timeout of its own. Nobody repeats the request, so the idle member checks again
    soon, in case its update is lost."""
    node = serving_member("p2", ALWAYS_AWAKE)
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1")
    node.advance(delay)

    node.probe_returns()

    assert node.replica.state == state
    assert node.time_until("idle") == next_check


@pytest.mark.parametrize("database", [DATABASE, UNKNOWN_DATABASE], ids=["draining", "unknown"])
def test_sleep_request_causes_no_idle_check_of_a_draining_or_unknown_database(
    database: str,
) -> None:
    """A sleep is already being prepared, or there is no replica to check."""
    node = draining_member("p2")

    assert node.receive(ms.SleepRequest(database, idle=0), sender="p1").is_empty


def test_sleep_request_causes_no_idle_check_of_a_stopping_rqlited() -> None:
    """A process that has got SIGTERM cannot be probed, and could not vote."""
    node = idle_member_whose_rqlited_is_stopping("p2")

    assert node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1").is_empty


def test_sleep_request_causes_no_idle_check_of_a_member_that_is_waking() -> None:
    """The client's query has cancelled the stop. rqlited still runs, but the member does not serve
    again yet, and only a member that serves can be idle."""
    node = snapshotting_member("p2")
    node.client_requests()

    assert node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1").is_empty


def test_P54_idle_member_turns_to_the_next_coordinator_once_if_the_first_has_no_data() -> None:
    """A member without a replica does not coordinate, so the updates that p1 got are wasted."""
    node = idle_member("p3")

    first = node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p1")
    repeated = node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p1")

    assert first.recipients(ms.IdleUpdate) == ["p2"]
    assert not repeated.sent(ms.IdleUpdate)


def test_P54_active_member_sends_the_next_coordinator_no_idle_update() -> None:
    """It is not idle, whoever coordinates."""
    node = serving_member("p3")

    effects = node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p1")

    assert not effects.sent(ms.IdleUpdate)


def test_P54_member_that_coordinates_a_sleep_sends_no_idle_update() -> None:
    """p2 has proposed a sleep while p1 was down. An update could make p1 begin a competing one."""
    node = serving_member("p2")
    node.peer_goes_down("p1")
    node.advance(node.config.hibernation_timeout)
    node.probe_returns()
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    assert node.receive(granted_promise(SLEEP_EPOCH), sender="p3").sent(ms.SleepProposal)
    node.receive_heartbeat("p1")

    effects = node.receive(ms.ReplicaStatus(DATABASE, promised=0, state="absent"), sender="p3")

    assert not effects.sent(ms.IdleUpdate)


def test_passive_request_is_served_but_does_not_keep_the_database_awake() -> None:
    """A passive query is one that must not count as a use of the database, so the member becomes
    idle on time."""
    node = serving_member("p2")
    node.advance(node.config.hibernation_timeout)

    effects = node.client_requests(passive=True)
    node.probe_returns()

    assert effects.action(fx.Answer).problem is None
    assert node.replica.state == "idle"


@pytest.mark.parametrize("asleep", [False, True], ids=["draining", "hibernating"])
def test_passive_request_is_rejected_if_it_would_veto_or_end_a_sleep(asleep: bool) -> None:
    """A passive query must neither keep a database awake nor wake it, so it opens no gate and
    starts nothing."""
    node = hibernating_member("p2") if asleep else draining_member("p2")

    effects = node.client_requests(passive=True)

    assert effects.all_actions == [effects.action(fx.Answer)]
    assert effects.action(fx.Answer).problem == "busy"


# --- confirming a sleep ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("database", "stamp", "confirms"),
    [
        pytest.param(DATABASE, STAMP, True, id="the same members"),
        pytest.param(DATABASE, Stamp(1, 1, 0), False, id="the sender's members are outdated"),
        pytest.param(UNKNOWN_DATABASE, STAMP, False, id="an unknown database"),
    ],
)
def test_P35_member_confirms_its_sleep_unless_it_knows_newer_members(
    database: str, stamp: Stamp, confirms: bool
) -> None:
    """The sender counts a majority of its outdated list. That might share no member with a majority
    of the newer list, which could have accepted writes."""
    node = hibernating_member("p2", SEALED)

    effects = node.receive(
        ms.CurrentRequest(database, number=1, epoch=EPOCH, stamp=stamp), sender="p1"
    )

    assert effects.sent_one(ms.CurrentResponse).asleep == confirms


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(rows.EpochPromise(DATABASE, EPOCH + 1, "p3"), id="promised a newer epoch"),
        pytest.param(rows.Forgotten(DATABASE), id="lost its earlier promises"),
        pytest.param(rows.Joining(DATABASE, join=3), id="has an incomplete copy"),
    ],
)
def test_P35_member_that_cannot_rule_out_a_wake_does_not_confirm(row: object) -> None:
    """Its confirmation would mean that it has taken part in nothing since the seal."""
    node = ready_node("p2", *member_rows(SEALED), row)

    effects = node.receive(
        ms.CurrentRequest(DATABASE, number=1, epoch=EPOCH, stamp=STAMP), sender="p1"
    )

    assert not effects.sent_one(ms.CurrentResponse).asleep


def test_P35_syncing_member_does_not_confirm() -> None:
    """Until it has synced with its peers, it could have forgotten a promise (P61)."""
    node = ScriptedNode("p2", *member_rows(SEALED))
    node.boot()

    effects = node.receive(
        ms.CurrentRequest(DATABASE, number=1, epoch=EPOCH, stamp=STAMP), sender="p1"
    )

    assert not effects.sent_one(ms.CurrentResponse).asleep


def test_P35_member_between_two_starts_does_not_confirm() -> None:
    """Like a sleeping member, it has no process and no promise above the requested epoch. But it is
    waking, and the run that has crashed may have taken part in a write."""
    node = waking_member("p2")
    node.rqlited_exits("crashed")

    effects = node.receive(
        ms.CurrentRequest(DATABASE, number=1, epoch=EPOCH + 2, stamp=STAMP), sender="p1"
    )

    assert not effects.sent_one(ms.CurrentResponse).asleep


def test_P35_stopping_member_confirms_only_after_the_exit_of_its_rqlited() -> None:
    """As long as the process runs, it may take part in Raft."""
    node = stopping_member("p2")

    before = node.receive(
        ms.CurrentRequest(DATABASE, number=1, epoch=SLEEP_EPOCH, stamp=STAMP), sender="p1"
    )
    node.rqlited_exits("stopped")
    after = node.receive(
        ms.CurrentRequest(DATABASE, number=2, epoch=SLEEP_EPOCH, stamp=STAMP), sender="p1"
    )

    assert not before.sent_one(ms.CurrentResponse).asleep
    assert after.sent_one(ms.CurrentResponse).asleep


# --- reading the sealed file ----------------------------------------------------------------------


def member_that_requested_confirmations() -> ScriptedNode:
    """Return p1, whose worker waits to read the sealed file. Its request has the number 1, and it
    has confirmed that itself."""
    node = hibernating_member("p1", SEALED)
    effects = node.step(ip.ReadSealed, WORKER, "myapp", "users")
    assert effects.sent_one(ms.CurrentRequest).number == 1
    return node


@pytest.mark.parametrize(
    ("name", "seal"), [("other", SEALED.seal), ("users", None)], ids=["unknown name", "no seal"]
)
def test_P34_read_without_a_sealed_file_is_denied_at_once(name: str, seal: Seal | None) -> None:
    """Only a seal says that the file has every write, so no confirmation would help."""
    node = hibernating_member("p1", record(seal=seal))

    effects = node.step(ip.ReadSealed, WORKER, "myapp", name)

    assert not effects.action(fx.SealedCopy).open
    assert not effects.sent(ms.CurrentRequest)


def test_R44_confirmations_are_requested_from_the_present_members() -> None:
    """p4 has replaced p3 since the creation, and a write would need a majority of the new list."""
    node = hibernating_member("p2", record(members=("p1", "p2", "p4"), seal=SEALED.seal))

    effects = node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert effects.recipients(ms.CurrentRequest) == ["p1", "p4"]


def test_P35_read_is_permitted_when_a_majority_has_confirmed() -> None:
    """A write needs a running majority, which would share a member with p1 and p2."""
    node = member_that_requested_confirmations()

    effects = node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=True), sender="p2")

    assert effects.action(fx.SealedCopy).open


@pytest.mark.parametrize(
    ("database", "number", "sender"),
    [
        pytest.param(UNKNOWN_DATABASE, 1, "p2", id="another database"),
        pytest.param(DATABASE, 0, "p2", id="an earlier request"),
        pytest.param(DATABASE, 1, "p4", id="a candidate"),
        pytest.param(DATABASE, 1, "p5", id="a non-member"),
    ],
)
def test_P6_P35_only_a_members_confirmation_of_this_request_counts(
    database: str, number: int, sender: str
) -> None:
    """No other response shows that a voter of the Raft group slept after the read had arrived."""
    node = member_that_requested_confirmations()
    with_candidate = record(seal=SEALED.seal, candidates=("p4",), stamp=NEWER_STAMP)
    node.receive(ms.RecordUpdate(with_candidate), sender="p3")

    assert node.receive(ms.CurrentResponse(database, number, asleep=True), sender=sender).is_empty


def test_P35_read_is_denied_once_a_majority_has_not_confirmed() -> None:
    """After the first denial a majority is still possible, but not after the second."""
    node = member_that_requested_confirmations()

    after_p2 = node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=False), sender="p2")
    after_p3 = node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=False), sender="p3")

    assert after_p2.is_empty
    assert not after_p3.action(fx.SealedCopy).open


def test_P34_worker_that_has_left_gets_no_permit() -> None:
    """It could never acknowledge the end of its permit, for which the next start would wait."""
    node = member_that_requested_confirmations()
    node.step(ip.WorkerLeft, WORKER)

    effects = node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=True), sender="p2")

    assert not effects.actions(fx.SealedCopy)


def test_P35_read_that_arrives_during_a_round_waits_for_the_next() -> None:
    """The responses to the first request may be older than this read."""
    node = member_that_requested_confirmations()

    second_read = node.step(ip.ReadSealed, WORKER, "myapp", "users")
    confirmed = node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=True), sender="p2")

    assert second_read.is_empty
    assert confirmed.sent_one(ms.CurrentRequest).number == 2


def test_P34_worker_with_a_new_permit_counts_as_a_reader_whatever_it_acknowledges() -> None:
    """The wake has ended the first permit, and the worker has got another during the start. Nothing
    has ended that one, so the next start must wait for this worker again."""
    node = member_that_requested_confirmations()
    node.receive(ms.CurrentResponse(DATABASE, number=1, asleep=True), sender="p2")
    ended = node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p2").action(fx.SealedCopy)
    node.step(ip.SealedAck, WORKER, DATABASE, ended.revision, in_flight=0)
    node.step(ip.ReadSealed, WORKER, "myapp", "users")
    node.receive(ms.CurrentResponse(DATABASE, number=2, asleep=True), sender="p2")
    confirmed = node.receive(ms.CurrentResponse(DATABASE, number=2, asleep=True), sender="p3")
    permit = confirmed.action(fx.SealedCopy)

    node.step(ip.SealedAck, WORKER, DATABASE, permit.revision, in_flight=0)

    assert node.replica.gate.readers.workers == {WORKER}


def test_R39_background_wake_is_timed_from_the_first_report_of_frequent_reads() -> None:
    """Further reports must not postpone it, or a database that is read all the time would never
    wake."""
    node = hibernating_member("p1", SEALED, wake_behind=SECOND)
    node.step(ip.SealedReadServed, DATABASE)
    node.advance(1)
    node.step(ip.SealedReadServed, DATABASE)

    assert not node.advance(SECOND - 2).sent(ms.WakeIntent)
    assert node.advance(1).sent(ms.WakeIntent)


@pytest.mark.parametrize(
    ("wake_behind", "database", "asleep"),
    [
        pytest.param(0, DATABASE, True, id="turned off"),
        pytest.param(SECOND, UNKNOWN_DATABASE, True, id="unknown database"),
        pytest.param(SECOND, DATABASE, False, id="already waking"),
    ],
)
def test_R39_frequent_reads_schedule_no_needless_wake(
    wake_behind: int, database: str, asleep: bool
) -> None:
    """With ``wake_behind=0`` the operator has turned off the wakes that frequent reads cause. In
    the other cases there is no sleeping replica to wake."""
    node = hibernating_member("p1", SEALED, wake_behind=wake_behind)
    if not asleep:
        node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p2")

    node.step(ip.SealedReadServed, database)

    assert node.time_until("behind") is None
