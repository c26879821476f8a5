"""What a node promises, stores and starts for the creation of another one (P10–P13, F2)."""

from __future__ import annotations

from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Member, acknowledged, initial_record, quarantined
from protocol.wire.rows import NamePromise
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import FULL, OUTBID, SYNCING, comes, exits
from tests.protocol.rules.members.creations import (
    ABORTED_CREATION,
    EARLIER,
    EXISTING,
    FIRST,
    LATER,
    NAME,
    ORPHANED,
    OTHER,
    OTHER_DROPPED,
    RIVAL,
    knows,
    moment,
    promised,
    received,
    requests,
)
from tests.protocol.rules.members.steps import answers, at, expires, happens, reserved, rows
from tests.protocol.rules.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    each,
    given,
    message_with,
    node,
)


def reserving(*changes: Change) -> Trial:
    return moment("p2", "ReservePorts").when(*changes)


def offered(*changes: Change) -> Trial:
    return reserving(*changes).take(reserved)


def confirmed(attempt: Attempt) -> Change:
    return lambda trial: comes("p5", ms.CreateConfirm(trial.replica.record, attempt))(trial)


def test_P10_the_coordinator_gets_the_answer_whoever_has_asked() -> None:
    for why, stance in (
        (FULL, "denied"),
        (SYNCING, "unsure"),
        (both(SYNCING, knows(EXISTING)), "known"),
        (knows(quarantined(EXISTING)), "known"),
        (promised(RIVAL), "superseded"),
    ):
        trial = reserving(why, given(sender="p3"))
        answer = trial.first(ms.CreateResponse)
        assert (trial.recipients(ms.CreateResponse), answer.stance) == (["p1"], stance)
        assert ("name" in rows(trial)) == (stance == "denied")
        assert bool(answer.record) == (stance == "known")
    assert offered(given(sender="p3")).recipients(ms.CreateResponse) == ["p1"]
    assert reserving(promised(LATER)).first(ms.CreateResponse).higher == LATER.n
    assert reserving(FULL).first(ms.CreateResponse).shortage == "max-databases"


def test_P62_P11_an_answer_names_the_life_of_its_store_and_the_nodes_that_it_counts() -> None:
    stored = moment("p2", "CreationStored").when(node(life=3)).first(ms.CreationStored)
    for answer in (offered(node(life=3)).first(ms.CreateResponse), stored):
        assert answer.life == 3
        assert {one.peer for one in answer.known} >= {"p1", "p3", "p4", "p5"}
    assert not reserving(SYNCING, node(whole=False)).first(ms.CreateResponse).known


def test_P11_a_stored_creation_outlives_higher_promises_and_is_in_every_denial() -> None:
    stored = Attempt(0, "p3")
    held = both(promised(FIRST, OTHER, stored), message_with(attempt=RIVAL))
    assert rows(reserving(held))["name"] == NamePromise(NAME, RIVAL, OTHER, stored)
    repeated = offered().take(promised(FIRST, OTHER, stored), requests("p1"))
    for trial in (offered(held), offered(held, ABORTED_CREATION), reserving(held, FULL), repeated):
        answer = trial.first(ms.CreateResponse)
        assert (answer.creation, answer.stored) == (OTHER, stored)
    assert offered(ABORTED_CREATION).first(ms.CreateResponse).creation == ORPHANED


def test_F6_an_offer_says_how_much_room_is_left_beside_other_offers() -> None:
    another = received(ms.CreateRequest(FIRST, "myapp", "other", 3))
    assert offered(another).state.load() == 2
    assert offered(another).first(ms.CreateResponse).room == 99
    assert offered().take(requests("p1")).first(ms.CreateResponse).offer == Member(
        "p2", "hp2", 7001
    )


def test_F2_a_lease_ends_by_its_deadline_by_a_rival_or_for_lack_of_ports() -> None:
    assert offered().due("lease") == limits.OFFER_LEASE
    assert "ReleasePorts" in offered().take(requests("p4", RIVAL)).emitted
    ticket = reserving().first(fx.ReservePorts).ticket
    refused = reserving().take(happens(ip.PortsRefused, ticket=ticket, detail="none"))
    assert refused.first(ms.CreateResponse).shortage == "no-ports"
    for trial in (offered().take(expires("lease")), refused):
        assert (trial.first(fx.ReleasePorts), trial.state.load()) == (fx.ReleasePorts(ticket), 0)


def test_P11_one_attempt_stores_one_creation_durably() -> None:
    def requested(why: Change) -> Trial:
        return reserving(why, comes("p1", ms.StoreCreation(OTHER, FIRST)))

    for why in (promised(EARLIER), promised(FIRST, ORPHANED, EARLIER), ABORTED_CREATION):
        assert rows(requested(why))["name"] == NamePromise(NAME, FIRST, OTHER, FIRST)
    again = requested(promised(FIRST, OTHER, FIRST)).first(ms.CreationStored)
    assert (again.stored, again.attempt) == (True, FIRST)
    for why in (promised(RIVAL), promised(FIRST, ORPHANED, FIRST), OTHER_DROPPED):
        trial = requested(why)
        assert (trial.first(ms.CreationStored).stored, rows(trial)) == (False, {})
    assert requested(knows(initial_record(ORPHANED))).emitted == {"RecordUpdate"}


def test_P12_only_the_founder_bootstraps_whichever_node_confirmed_the_creation() -> None:
    attempt = Attempt(5, "p2")
    trial = moment("p2", "Start").when(message_with(attempt=attempt))
    start, row = trial.first(fx.Start), rows(trial)
    assert (start.mode, start.join) == ("join", ("hp1:7001",))
    assert (row["name"].stored, row["promise"].epoch, row["promise"].holder) == (attempt, 1, "p1")
    assert (row["instance"].http, row["instance"].raft) == (start.http, start.raft) == (5001, 7001)
    assert (trial.due("takeover"), trial.due("lease")) == (limits.TAKEOVER, None)
    assert trial.state.load() == 1
    assert trial.replica.ticket == reserving().first(fx.ReservePorts).ticket


def test_P54_a_confirm_starts_nothing_after_the_creation_or_on_an_absent_member() -> None:
    starts = moment("p2", "Start")
    record = starts.when().replica.record
    absent = (record.members[0], Member("p2", "", 0), record.members[2])
    for why in (
        knows(evolve(acknowledged(record), phase="hibernating")),
        received(ms.Dropped(record.incarnation)),
        message_with(record=but(members=absent)),
    ):
        assert starts.when(why).emitted == {"ReleasePorts", "offer released"}
    starts.unless(node(leases=each(internal="myapp_other")), node(leases={}))


def test_F7_a_ready_member_reports_to_every_coordinator_until_it_promises_an_epoch() -> None:
    trial = moment("p3", "Report").when()
    for attempt in (RIVAL, FIRST):
        assert trial.take(confirmed(attempt)).recipients(ms.Report) == [attempt.coordinator]
    assert not trial.take(OUTBID).emitted


def test_P11_a_failure_is_reported_to_the_highest_coordinator_and_fits_a_message() -> None:
    starts = moment("p2", "Start")
    for trial in (starts.when(message_with(attempt=RIVAL)), starts.when().take(confirmed(RIVAL))):
        trial.take(confirmed(FIRST)).take(exits(), given(detail="x" * limits.MESSAGE_BYTES))
        assert trial.recipients(ms.Report) == ["p4"]
        assert "crashed" in trial.replica.error
        assert len(trial.first(ms.Report).detail) == limits.DETAIL


def test_F8_members_that_have_failed_take_over_the_creation_in_their_order() -> None:
    assert "PromiseRequest" in moment("p1", "Start").when().take(exits()).emitted
    third = moment("p3", "Start").when().take(exits())
    assert (third.emitted, third.due("takeover")) == ({"Report"}, 2 * limits.RANK_DELAY)
    pause = limits.COORDINATOR_TIMEOUT + 2 * limits.RANK_DELAY
    assert third.take(expires("takeover"), database(late_answers=1)).due("takeover") == 2 * pause
    assert moment("p3", "Report").when().take(exits()).due("backoff")


def test_R40_the_clients_of_the_name_and_those_of_the_replica_are_all_served() -> None:
    assert answers(moment("p1", "database created").when(database(waiters=[7]))) == {
        1: None,
        7: None,
    }


def test_F49_a_full_node_offers_the_room_of_a_database_that_can_sleep() -> None:
    def requested(message: object) -> Trial:
        idle = at(stories.falls_asleep, "p2", "database idle").when()
        return idle.take(node(config=but(max_databases=1)), knows(elsewhere), comes("p1", message))

    elsewhere = evolve(EXISTING, creation=evolve(OTHER, name="elsewhere"))
    assert requested(ms.ReplacementNeeded(OTHER.incarnation)).first(ms.ReplacementOffer).room == 1
    assert (
        requested(ms.CreateRequest(FIRST, "myapp", "new", 3))
        .take(reserved)
        .first(ms.CreateResponse)
        .room
        == 1
    )
