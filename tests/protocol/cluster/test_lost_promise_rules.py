"""How a rolled-back or lost store is detected, and what a node may do until it has recovered its
promises (P62, P71)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import (
    rollback,
)
from protocol.limits import SECOND
from protocol.state import rounds
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, Preference, Stamp, Version
from tests.protocol.bench import (
    ALL,
    BOOTED,
    EPOCH,
    ID,
    IDENTITY,
    Bench,
    known,
    peers,
    promise_request,
    record,
    replica_rows,
)
from tests.protocol.circumstances import (
    down,
)
from tests.protocol.moments import (
    database,
    locate,
)

ECHO = ms.RollbackNotice("", 3, "", 0)
FORGOTTEN = rows.Forgotten(ID)


def recalled(epoch: int) -> ms.LostPromisesResponse:
    return ms.LostPromisesResponse((ms.HighestPromise("s9-1-00", 99), ms.HighestPromise(ID, epoch)))


@pytest.mark.parametrize(
    ("fields", "behind"),
    [
        ({"promised": 4}, False),
        ({"promised": 2}, True),
        ({"store": "clone"}, True),
        ({"life": 1, "promised": 9}, True),
        ({"life": 3, "store": "new", "promised": 0}, False),
        ({"process": "next", "promised": 9}, True),
        ({"process": "next", "promised": 9, "trail": (rows.ProcessMark("first", 2),)}, True),
        (
            {
                "process": "next",
                "trail": (rows.ProcessMark("first", 3), rows.ProcessMark("second", 3)),
            },
            False,
        ),
    ],
)
def test_P62_heartbeat_of_a_rolled_back_store_gets_a_notice_and_any_other_is_recorded(
    fields: dict[str, Any], behind: bool
) -> None:
    before = known("p2", life=2)
    bench = Bench(before).heartbeats("2", **{"life": 2, **fields})
    notices = [ms.RollbackNotice("s2", 2, "first", 3)] if behind else []
    assert bench.sent(ms.RollbackNotice) == notices
    newest = evolve(before, **{name: fields[name] for name in fields.keys() - {"trail"}})
    assert bench.state.nodes["p2"] == (before if behind else newest)


@pytest.mark.parametrize("store", ["", "s2"])
def test_P62_store_known_only_through_other_nodes_gets_no_rollback_notice(store: str) -> None:
    assert not Bench(rows.Known("p2", True, store, 1)).heartbeats("2").sent(ms.RollbackNotice)


@pytest.mark.parametrize(
    ("message", "more"),
    [
        (promise_request(10), 1),
        (promise_request(9), 0),
        (ms.PrepareDrop(ID, 9, BOOTED + limits.DROP_FRESH), 1),
        (ms.CreateRequest(Attempt(1, "p2"), "myapp", "other", 3), 1),
    ],
)
def test_P62_store_counter_grows_with_each_promise_that_others_rely_on(
    message: Any, more: int
) -> None:
    bench = Bench(*replica_rows(), rows.EpochPromise(ID, 9, "p2")).synced()
    assert bench.gets(message).beat().promised == IDENTITY.promised + more


def test_P62_notice_of_a_lost_store_starts_a_higher_life_with_a_new_store_id() -> None:
    bench, stores = Bench().synced().does(ip.WorkerJoined, 1), {"s1"}
    for life in (3, 5):
        assert not bench.gets(evolve(ECHO, life=life)).first(fx.Keys).complete
        assert bench.recipients(ms.SyncRequest) == [*ALL[1:]]
        assert not bench.take().emitted
        beat = bench.beat()
        assert (beat.life, beat.whole, beat.syncing, beat.trail) == (life + 1, False, True, ())
        stores.add(beat.store)
    assert len(stores) == 3


def test_P62_responses_to_an_earlier_life_of_the_store_are_discarded() -> None:
    bench = (
        Bench(*replica_rows(), FORGOTTEN).heartbeats("2").merges("3", whole=False).gets(recalled(9))
    )
    assert bench.having(down("p2")).gets(ECHO).recipients(ms.LostPromisesRequest) == ["p2", "p3"]
    assert not bench.gets(ms.SyncDone(1, 0, True)).state.synced
    assert bench.merges("45").state.syncing


@pytest.mark.parametrize(
    ("epoch", "writer", "halts"), [(8, "s1", True), (7, "s1", False), (8, "s2", False)]
)
def test_P5_P71_only_an_own_record_above_the_promise_reveals_a_rollback(
    epoch: int, writer: str, halts: bool
) -> None:
    bench = Bench(*replica_rows(), rows.EpochPromise(ID, 7, "p1"))
    bench.gets(ms.RecordUpdate(record(version=Version(1, epoch, 0, writer))))
    assert ("Halt" in bench.emitted) == halts


@pytest.mark.parametrize(
    ("whole", "notice", "halts"),
    [
        (True, ms.RollbackNotice("s1", 1, IDENTITY.process, IDENTITY.promised), False),
        (True, ms.RollbackNotice("s1", 1, IDENTITY.process, IDENTITY.promised + 1), True),
        (True, ms.RollbackNotice("s1", 1, "a later process", 0), True),
        (True, ms.RollbackNotice("its successor", 2, "", 0), True),
        (True, ms.RollbackNotice("a lost one", 1, "", 0), False),
        (False, ms.RollbackNotice("a lost one", 2, "", 0), False),
    ],
)
def test_P71_old_copy_of_a_store_stops_its_node_and_a_new_store_does_not(
    whole: bool, notice: ms.RollbackNotice, halts: bool
) -> None:
    bench = Bench(evolve(IDENTITY, life=1, whole=whole)).gets(notice)
    assert ("Halt" in bench.emitted) == halts


@pytest.mark.parametrize(
    "message",
    [
        promise_request(9),
        ms.PrepareDrop(ID, 9),
        ms.StoreMembers(record(version=Version(1, 9, 0, "s2"), stamp=Stamp(1, 9, 0))),
    ],
)
def test_P6_P62_member_with_lost_promises_ignores_requests_for_that_database(
    message: Any,
) -> None:
    other = *replica_rows("123", "s3-1-00", name="other"), rows.Forgotten("s3-1-00")
    assert Bench(*replica_rows(), *other).synced().gets(message).emitted
    assert Bench(*replica_rows(), FORGOTTEN).synced().gets(message).effects == fx.NOTHING


def test_P54_member_that_lost_promises_and_replica_abstains_as_absent() -> None:
    bench = Bench(*replica_rows(), FORGOTTEN, rows.Joining(ID, 4)).synced()
    answer = bench.gets(promise_request(9)).first(ms.PromiseResponse)
    assert (answer.granted, answer.abstains, answer.status.state) == (False, True, "absent")


@pytest.mark.parametrize(
    ("digits", "reports", "again"),
    [
        ("12", "", False),
        ("123", "2", False),
        ("123+4", "23", True),
        ("123+4", "24", False),
        ("1234", "23", True),
        ("1234+5", "25", False),
        ("12345", "234", False),
        ("23+1", "2", False),
    ],
)
def test_P62_promising_resumes_after_all_other_voters_report_or_half_of_an_even_group(
    digits: str, reports: str, again: bool
) -> None:
    bench = Bench(*replica_rows(digits), FORGOTTEN).synced()
    for name in peers(reports):
        bench.gets(recalled(7), name)
    answers = bench.gets(promise_request(9)).sent(ms.PromiseResponse)
    assert any(not answer.abstains for answer in answers) == again


@pytest.mark.parametrize(
    ("digits", "epochs", "fenced"), [("1", (), EPOCH), ("123", (3, 4), EPOCH), ("123", (9, 7), 9)]
)
def test_P3_P62_highest_reported_or_recorded_epoch_is_fenced_when_the_sync_ends(
    digits: str, epochs: tuple[int, ...], fenced: int
) -> None:
    stored = replica_rows(digits, preference=Preference(replicas=len(digits)))
    bench = Bench(*stored, rows.EpochPromise(ID, 2, ""), FORGOTTEN)
    for name, epoch in zip(ALL[1:], epochs, strict=False):
        bench.gets(recalled(epoch), name)
    assert bench.synced().replica.epochs.promise == rows.EpochPromise(ID, fenced, "")


def test_P62_lost_promises_are_requested_repeatedly_in_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "LOST_PROMISES_BATCH", 2)
    ids = tuple(f"s2-{n}-00" for n in "123")
    stored = [
        row
        for incarnation in ids
        for row in replica_rows("12", incarnation, name=f"n{incarnation[3]}")
    ]
    bench = Bench(*stored, rows.Forgotten("s9-1-00"))
    assert len(
        bench.gets(ms.LostPromisesRequest(("s9-1-00", *ids)))
        .first(ms.LostPromisesResponse)
        .promises
    ) == len(ids)
    requested = [ms.LostPromisesRequest(ids[:2]), ms.LostPromisesRequest(ids[2:])]
    assert bench.gets(ECHO).restarted().sent(ms.LostPromisesRequest) == requested
    assert bench.waits(limits.SYNC_TIMEOUT).sent(ms.LostPromisesRequest) == requested
    assert (*bench.state.forgotten,) == ids


def test_P62_member_with_an_empty_store_requests_lost_promises_and_promises_after_rejoining() -> (
    None
):
    bench = Bench().synced().gets(ms.RecordUpdate(record(phase="active")))
    assert bench.waits(0).recipients(ms.LostPromisesRequest) == ["p2", "p3"]
    rollback.rejoined(bench.turn, bench.replica)
    assert rollback.may_promise(bench.turn, ID)


def test_P62_new_life_aborts_every_round_that_the_node_coordinates() -> None:
    under_way = {
        "epochs__round": rounds.PromiseRound(6, "wake"),
        "sleep__round": rounds.SleepRound(6),
        "drop__round": rounds.DropRound(6, set()),
        "change": rounds.Change(offers={}),
        "idle": {"p2"},
    }
    bench = Bench(*replica_rows()).synced().does(ip.DatabaseRequest, 1, "myapp", "new")
    timers = {"stops": ID} | dict.fromkeys(("offers", "creation", "retry"), "myapp_new")
    for kind, key in timers.items():
        bench.turn.after(kind, key, SECOND)
    bench.having(database(**under_way, membership__stage="recruiting")).gets(ECHO)
    assert not [name for name in under_way if getattr(*locate(bench.replica, name))]
    assert not [kind for kind in timers if bench.due(kind)]


def test_P62_lost_promises_are_reported_and_recovered_per_database() -> None:
    other = *replica_rows("12", "s3-1-00", name="other"), rows.Forgotten("s3-1-00")
    bench = Bench(*replica_rows("13+2"), *other).gets(ms.LostPromisesRequest(("s3-1-00", ID)))
    assert bench.first(ms.LostPromisesResponse).promises == ((ID, EPOCH, 1),)
    bench = Bench(*replica_rows("12"), FORGOTTEN, *other).synced()
    reports = tuple(ms.HighestPromise(incarnation, 9) for incarnation in bench.state.replicas)
    assert not bench.gets(ms.LostPromisesResponse(reports)).state.forgotten
