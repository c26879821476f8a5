"""Which messages count towards a decision. A message is ignored if it is late, belongs to another
epoch, or comes from a node that may have lost its promises. What peers report counts as much as
what the node has seen itself."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from protocol import inputs as ip
from protocol.limits import DOUBT, MILLISECOND, SECOND
from protocol.local import hibernation
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    HighestPromise,
    JoinRequest,
    LostPromisesResponse,
    PromiseRequest,
    RecordUpdate,
    ReplicaStatus,
    SleepReport,
    SleepVote,
    StoreCreation,
    SyncDone,
    SyncNames,
    SyncRecords,
    WakeIntent,
)
from protocol.wire.records import Attempt, Creation, Member, Stamp, Version
from protocol.wire.rows import NamePromise
from tests.protocol.setups import (
    all_asleep,
    asleep,
    created,
    disowned,
    formed,
    here,
    nothing,
    slept_and_woken,
    until,
)
from tests.protocol.several import Several, only


def new_database(attempt: int) -> Creation:
    """Return an unconfirmed creation that p2 made in this attempt."""
    members = (Member("p2", "hp2", 7009),)
    return Creation(f"aa-{attempt}-00", "myapp", "users", 1, members, Attempt(attempt, "p2"))


def when(world: Several, holds: Callable[[], bool]) -> None:
    """Run in steps of 10 ms until ``holds()`` is true. Fail after a minute."""
    for _ in range(6_000):
        if holds():
            return
        world.run(10 * MILLISECOND)
    raise AssertionError(f"it never came: {world.story()}")


# --- choice of the coordinator --------------------------------------------------------------------


@pytest.mark.slow
def test_node_that_reaches_only_one_peer_is_not_the_coordinator() -> None:
    """p1 receives from every node, but only p2 receives from p1. If these two took p1 for the
    coordinator, the members would report their idleness to two coordinators, and the database would
    never sleep."""
    world = created(5, 5)
    world.cut = {("p1", other) for other in ("p3", "p4", "p5")}
    world.run(40 * SECOND)
    sleeping = {peer for peer, state in world.states().items() if state == "hibernating"}
    assert sleeping >= {"p2", "p3", "p4", "p5"}, world.story()


# --- syncing --------------------------------------------------------------------------------------


def test_P61_node_keeps_syncing_until_the_missing_records_arrive() -> None:
    """The directories have been compared, but the records that p3 lacks are still in transit. Until
    they arrive, p3 must not report any name as unknown."""
    world = Several(3, 1, up=("p1", "p2"))
    world.run(2 * SECOND)
    world.query("p1")
    world.run(SECOND)
    world.lose = only(SyncRecords, to="p3")
    world.boot("p3")
    world.run(3 * SECOND)
    assert world.syncing() == {"p3"}
    world.lose = nothing
    world.run(12 * SECOND)
    assert world.syncing() == set()


def test_P61_P10_P11_sync_adopts_the_highest_attempt_and_the_last_creation_of_each_name() -> None:
    """Two nodes respond to the request for names: one has promised higher, the other has stored a
    creation under a higher attempt."""
    world = Several(3, 1, up=("p1", "p2"))
    world.run(2 * SECOND)
    creations = new_database(1), new_database(2)
    high = NamePromise("myapp_users", Attempt(9, "p1"), creations[1], Attempt(3, "p1"))
    late = NamePromise("myapp_users", Attempt(5, "p2"), creations[0], Attempt(4, "p2"))
    world.lose = only(SyncDone)
    world.boot("p3")
    world.run(1100 * MILLISECOND)
    state = world.state("p3")
    number, both = (
        state.exchanges["p1"].number,
        NamePromise("myapp_users", high.attempt, late.creation, late.stored),
    )
    higher = NamePromise("myapp_users", Attempt(20, "p1"), None, None)
    world.step("p3", ip.Received, sender="p1", message=SyncNames(number + 1, 7, (higher,)))
    for page, promise in enumerate((high, late, high)):
        world.step("p3", ip.Received, sender="p1", message=SyncNames(number, page, (promise,)))
        assert state.names["myapp_users"] == (both if page else high)
    world.crash("p3")
    world.boot("p3")
    assert world.state("p3").names["myapp_users"].attempt == Attempt(9, "p1"), (
        "the promise is durable"
    )


def test_P61_sync_ends_when_its_last_page_arrives_after_sync_done() -> None:
    """Messages overtake each other, so the number of pages may be known before the last page
    arrives."""
    world = Several(3, 1, up=("p1", "p2"))
    world.run(2 * SECOND)
    world.lose = only(SyncDone)
    world.boot("p3")
    world.run(1100 * MILLISECOND)
    state = world.state("p3")
    for peer in ("p1", "p2"):
        number = state.exchanges[peer].number
        pages = len(state.exchanges[peer].pages) + 1
        world.step("p3", ip.Received, sender=peer, message=SyncDone(number, pages, whole=True))
        world.step("p3", ip.Received, sender=peer, message=SyncNames(number, pages - 1, ()))
    assert not state.syncing


# --- lost promises --------------------------------------------------------------------------------


@pytest.mark.slow
def test_P62_lost_promises_need_a_report_from_every_other_member_and_the_highest_is_fenced() -> (
    None
):
    world = created(5)
    copy = dict(world.machines["p3"].rows)
    slept_and_woken(world)
    (incarnation,) = world.incarnations()
    # A rebuild would make the lost promises irrelevant.
    lost = LostPromisesResponse | JoinRequest | ReplicaStatus
    world.lose = lambda _from, _to, message: isinstance(message, lost)
    disowned(world, "p3", copy)
    world.run(8 * SECOND)
    assert world.syncing() == set()
    assert set(world.state("p3").forgotten) == {incarnation}

    def notify(sender: str, epoch: int, of: str = incarnation) -> None:
        world.step(
            "p3",
            ip.Received,
            sender=sender,
            message=LostPromisesResponse((HighestPromise(of, epoch),)),
        )

    notify("p1", 40)
    notify("p4", 90)
    notify("p2", 30, of="of-no-database")
    assert set(world.state("p3").forgotten) == {incarnation}, (
        "p4 is no member, and p2 has not reported"
    )
    notify("p2", 30)
    assert world.state("p3").forgotten == {}
    promise = here(world, "p3", incarnation).epochs.promise
    assert (promise.epoch, promise.holder) == (40, "")
    notify("p2", 99)
    assert here(world, "p3", incarnation).epochs.promise == promise, "this report was not requested"


# --- votes and stops ------------------------------------------------------------------------------


def test_P31_sleep_vote_of_an_earlier_epoch_is_ignored() -> None:
    world = created()
    world.lose = lambda sender, _to, message: sender == "p3" and isinstance(message, SleepVote)
    (incarnation,) = world.incarnations()
    replica = here(world, "p1", incarnation)
    when(world, lambda: replica.sleep.round is not None and len(replica.sleep.round.votes) == 2)
    assert replica.sleep.round is not None
    late = SleepVote(incarnation, replica.sleep.round.epoch - 1, granted=True, leader=True)
    world.step("p1", ip.Received, sender="p3", message=late)
    world.run(500 * MILLISECOND)
    assert not world.events("sleep committed"), world.story()


def test_P33_active_record_from_before_the_sleep_does_not_wake_a_stopped_member() -> None:
    """The sleep is not recorded yet. The first record is late, and says that the database was awake
    before the sleep. The second one says that it is awake again."""
    world = created()
    (incarnation,) = world.incarnations()
    lost = PromiseRequest(incarnation, 6, "sleep", Stamp(1, 0, 0))
    world.step("p1", ip.Received, sender="p3", message=lost)
    until(world, "sleep committed", 3)
    world.cut = {(peer, "p2") for peer in world.machines}
    world.run(500 * MILLISECOND)
    replica = here(world, "p2", incarnation)
    asleep_in, record = replica.stopping, replica.record
    assert (asleep_in, record.phase, record.version.epoch) == (7, "active", 1)
    for epoch in (asleep_in - 1, asleep_in + 2):
        assert not world.events("started after the others")
        record_update = RecordUpdate(record.at(Version(1, epoch, 9, "ff"), "active"))
        world.step("p2", ip.Received, sender="p3", message=record_update)
    assert world.events("started after the others") == ["p2"]
    assert replica.epochs.promise.epoch > asleep_in, "the sleep's epoch is spent (P41)"


def test_P33_member_of_two_does_not_start_on_doubt_while_the_other_is_unreachable() -> None:
    """p1 has recorded the sleep, and p2 has not received the record."""
    world = created(2, 2)
    (incarnation,) = world.incarnations()
    world.lose = only(RecordUpdate, to="p2")
    until(world, "hibernated")
    world.cut = {("p1", "p2")}
    replica = here(world, "p2", incarnation)
    assert replica.record.phase == "active"
    when(world, lambda: replica.sleep.doubt != "")
    world.run(2 * DOUBT)  # A missing response proves nothing.
    assert not world.events("started after the others")
    world.cut, world.lose = set(), nothing
    world.run(10 * SECOND)
    assert not world.events("started after the others"), world.story()
    all_asleep(world)


def test_P33_sole_member_starts_again_if_its_sleep_could_not_be_recorded() -> None:
    """The round of the sleep ends after the commit, so the record is never written."""
    world = created(1, 1)
    (incarnation,) = world.incarnations()
    until(world, "sleep committed")
    hibernation.end_round(Turn(world.state("p1"), world.now), here(world, "p1", incarnation))
    world.run(30 * SECOND)
    assert world.events("started after the others") == ["p1"], world.story()


# --- replica status -------------------------------------------------------------------------------


def test_P33_P4_restarted_sleeping_members_report_their_epoch_and_are_woken() -> None:
    """p1 and p2 have restarted since they fell asleep, and the wake intent of p3 is lost. So p3
    runs alone, requests their status, and sends them another intent."""
    world = asleep()
    for peer in ("p1", "p2"):
        world.crash(peer)
        world.boot(peer)
    world.run(3 * SECOND)
    called: list[str] = []

    def lose(_sender: str, to: str, message: object) -> bool:
        if isinstance(message, WakeIntent) and to not in called:
            called.append(to)
            return True
        return False

    world.lose = lose
    request = world.query("p3")
    world.run(6 * SECOND)
    assert called == ["p1", "p2"]
    assert world.problem(request) is None, world.story()


# --- creations ------------------------------------------------------------------------------------


def test_P11_creation_that_was_stored_under_the_highest_attempt_is_resumed() -> None:
    """The third attempt resumed the creation of the first, and stored it on a majority. That of the
    second reached only p5."""
    world = formed(5, 1)
    first, second = (new_database(n) for n in (1, 2))
    for peer in ("p2", "p3", "p4"):
        world.step(peer, ip.Received, sender="p1", message=StoreCreation(first, Attempt(3, "p1")))
    world.step("p5", ip.Received, sender="p2", message=StoreCreation(second, Attempt(2, "p2")))
    carried: set[str] = set()

    def intercept(_sender: str, _to: str, message: object) -> bool:
        if isinstance(message, StoreCreation):
            carried.add(message.creation.incarnation)
        return isinstance(message, StoreCreation)

    world.lose = intercept
    for peer in world.machines:
        world.deliver("p2", peer, CreateRequest(Attempt(4, "p1"), "myapp", "users", 1))
    world.run(3 * SECOND)
    assert carried == {first.incarnation}, world.story()


# --- reports --------------------------------------------------------------------------------------


def test_P33_stop_report_of_another_sleep_is_ignored() -> None:
    world = created()
    world.lose = only(SleepReport, to="p1")
    until(world, "sleep committed", 3)
    (incarnation,) = world.incarnations()
    replica = here(world, "p1", incarnation)
    assert replica.sleep.round is not None
    for peer in ("p2", "p3"):
        report = SleepReport(
            incarnation,
            replica.sleep.round.epoch - 1,
            clean=True,
            applied=replica.sleep.round.index,
        )
        world.step("p1", ip.Received, sender=peer, message=report)
    world.run(SECOND)
    assert not world.events("hibernated"), world.story()


def test_P33_late_status_does_not_wake_a_member_whose_sleep_is_recorded() -> None:
    """p2 has stopped without receiving the record of the sleep, and has requested the status of p1.
    The record arrives first, and then the response that p1 sent before it stopped."""
    world = created(2, 2)
    (incarnation,) = world.incarnations()
    world.lose = only(RecordUpdate, to="p2")
    until(world, "hibernated")
    world.partition("p1")
    replica = here(world, "p2", incarnation)
    when(world, lambda: replica.sleep.doubt != "")
    recorded = here(world, "p1", incarnation).record
    late = ReplicaStatus(incarnation, replica.stopping, "idle", 0, True)
    for message in (RecordUpdate(recorded), late):
        world.step("p2", ip.Received, sender="p1", message=message)
    assert not world.events("started after the others"), world.story()
