"""What a node counts, and for what. A word that comes late, of another epoch, or of who may have
forgotten counts for nothing; and what others have seen counts as much as what it has seen
itself."""

from __future__ import annotations

from collections.abc import Callable

from protocol import inputs as ip
from protocol.hibernate import machine as hibernation
from protocol.limits import DOUBT, MILLISECOND, SECOND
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
    formed,
    here,
    nothing,
    restored,
    slept_and_woken,
    until,
)
from tests.protocol.several import Several, only


def new_database(attempt: int) -> Creation:
    """A creation that p2 made in this attempt, and that was not confirmed."""
    members = (Member("p2", "hp2", 7009),)
    return Creation(f"aa-{attempt}-00", "myapp", "users", 1, members, Attempt(attempt, "p2"))


def when(world: Several, holds: Callable[[], bool]) -> None:
    """Run until that is so, 10 ms at a time, and a minute at most."""
    for _ in range(6_000):
        if holds():
            return
        world.run(10 * MILLISECOND)
    raise AssertionError(f"it never came: {world.story()}")


# --- who coordinates ------------------------------------------------------------------------------


def test_F75_a_node_that_only_one_other_hears_coordinates_nothing() -> None:
    """p1 hears everybody, and of the others only p2 hears p1: were it eligible for these two,
    idleness would be told to two coordinators, and nothing would sleep."""
    world = created(5, 5)
    world.cut = {("p1", other) for other in ("p3", "p4", "p5")}
    world.run(40 * SECOND)
    sleeping = {peer for peer, state in world.states().items() if state == "hibernating"}
    assert sleeping >= {"p2", "p3", "p4", "p5"}, world.story()


# --- listening ------------------------------------------------------------------------------------


def test_P61_a_directory_is_merged_once_its_records_have_come() -> None:
    """What is there is compared, and the records that p3 lacks are still on their way: until then
    it denies no name."""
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


def test_P61_P10_P11_a_sync_adopts_the_highest_attempt_and_the_last_creation_of_each_name() -> None:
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
    assert world.state("p3").names["myapp_users"].attempt == Attempt(9, "p1"), "it is durable"


def test_P61_names_that_come_last_end_an_exchange() -> None:
    """Messages overtake each other: how many pages there are may be known before the last one is
    there."""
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


# --- promises that were forgotten -----------------------------------------------------------------


def test_P62_every_other_member_has_to_tell_and_the_highest_that_is_told_is_spent() -> None:
    world = created(5)
    copy = dict(world.machines["p3"].rows)
    slept_and_woken(world)
    (incarnation,) = world.incarnations()
    # A rebuild would make the lost promises irrelevant (P71).
    lost = LostPromisesResponse | JoinRequest | ReplicaStatus
    world.lose = lambda _from, _to, message: isinstance(message, lost)
    restored(world, "p3", copy)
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
    assert set(world.state("p3").forgotten) == {incarnation}, "p4 is no member, and p2 has not told"
    notify("p2", 30)
    assert world.state("p3").forgotten == {}
    promise = here(world, "p3", incarnation).epochs.promise
    assert (promise.epoch, promise.holder) == (40, "")
    notify("p2", 99)
    assert here(world, "p3", incarnation).epochs.promise == promise, "it was not asked"


# --- votes and stops ------------------------------------------------------------------------------


def test_P31_a_vote_for_an_earlier_epoch_counts_for_nothing_in_the_next() -> None:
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


def test_F22_P33_news_of_an_earlier_epoch_wakes_nobody_who_has_stopped_since() -> None:
    """The sleep is not recorded yet. What comes late tells that the database was awake before it;
    what comes then, that it is awake again."""
    world = created()
    (incarnation,) = world.incarnations()
    lost = PromiseRequest(incarnation, 6, "sleep", Stamp(1, 0, 0))
    world.step("p1", ip.Received, sender="p3", message=lost)
    until(world, "sleep committed", 3)
    world.cut = {(one, "p2") for one in world.machines}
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


def test_P33_one_of_two_that_doubts_a_sleep_asks_the_other_before_it_starts() -> None:
    """p1 has recorded the sleep, and p2 has not heard so."""
    world = created(2, 2)
    (incarnation,) = world.incarnations()
    world.lose = only(RecordUpdate, to="p2")
    until(world, "hibernated")
    world.cut = {("p1", "p2")}
    replica = here(world, "p2", incarnation)
    assert replica.record.phase == "active"
    when(world, lambda: replica.sleep.doubt != "")
    world.run(2 * DOUBT)  # that nobody answers says nothing
    assert not world.events("started after the others")
    world.cut, world.lose = set(), nothing
    world.run(10 * SECOND)
    assert not world.events("started after the others"), world.story()
    all_asleep(world)


def test_P33_an_only_member_whose_sleep_could_not_be_recorded_starts_by_itself() -> None:
    """Its epoch was spent after the commit."""
    world = created(1, 1)
    (incarnation,) = world.incarnations()
    until(world, "sleep committed")
    hibernation.end_round(Turn(world.state("p1"), world.now), here(world, "p1", incarnation))
    world.run(30 * SECOND)
    assert world.events("started after the others") == ["p1"], world.story()


# --- how others stand -----------------------------------------------------------------------------


def test_P33_P4_who_sleeps_since_before_its_restart_says_in_which_epoch() -> None:
    """p1 and p2 were started again since they fell asleep, and p3's intent is lost: it runs alone,
    asks how they stand, and calls them."""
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


def test_P11_the_creation_that_was_stored_under_the_highest_attempt_is_resumed() -> None:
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


def test_P33_a_stop_that_was_reported_for_another_sleep_counts_for_nothing() -> None:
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


def test_P33_an_answer_that_comes_after_the_record_of_a_sleep_wakes_nobody() -> None:
    """p2 stopped, had heard of no record, and asked p1. The record comes first, then what p1 had
    answered before it stopped itself."""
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
