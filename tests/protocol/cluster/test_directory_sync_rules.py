"""How two nodes compare their directories, and when a node has finished syncing (P20, P23, P61)."""

from __future__ import annotations

from itertools import count, islice, permutations
from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import (
    digest,
)
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import ApiKey, Attempt, Preference, join_keys
from tests.protocol.bench import (
    ALL,
    ID,
    IDENTITY,
    JOINING,
    NAME,
    Bench,
    known,
    peers,
    record,
    sync_request,
)
from tests.protocol.moments import given

LEAF = digest.leaf_of(ID)
DONE = ms.SyncDone(1, 1, True, "s2")
EMPTY = ms.SyncPage(1, 0, LEAF, "", "", ())


def in_one_leaf(many: int) -> list[ms.Record]:
    """Return records of other nodes' databases in one digest leaf, in the order of a sync page."""
    found = (candidate for n in count(10_000) if digest.leaf_of(candidate := f"s3-{n}-00") == LEAF)
    return [
        record("234", incarnation, name=f"n{incarnation[3:8]}")
        for incarnation in islice(found, many)
    ]


def key(number: int, **fields: Any) -> ApiKey:
    return evolve(ApiKey("0000000a", bytes([number]) * 32, "myapp", "read", 0, "", "s2"), **fields)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for bound in ("SYNC_PAGE", "SYNC_BATCH", "RECORDS_THAT_FIT", "KEYS_PAGE"):
        monkeypatch.setattr(limits, bound, 2)
    monkeypatch.setattr(limits, "SYNC_BYTES", 0)


@pytest.mark.parametrize(
    ("others", "whole", "needed"),
    [
        ("2", True, 1),
        ("23", True, 1),
        ("234", True, 2),
        ("2345", True, 2),
        ("2", False, 1),
        ("23", False, 2),
        ("234", False, 2),
        ("2345", False, 3),
    ],
)
def test_P61_sync_needs_a_majority_in_which_only_a_whole_store_counts_itself(
    others: str, whole: bool, needed: int
) -> None:
    bench = Bench(evolve(IDENTITY, whole=whole), known("p9", joined=False), others=others)
    bench.does(ip.WorkerJoined, 1)
    for digit in others[:needed]:
        assert bench.state.syncing
        bench.merges(digit)
    assert bench.first(fx.Keys).complete
    assert (bench.due("sync"), bench.due("synced")) == (None, 0)
    beat = bench.waits(0).first(ms.Heartbeat)
    assert (beat.whole, beat.syncing) == (True, False)


@pytest.mark.parametrize(
    ("row", "life", "syncs"),
    [
        (known("p3"), 1, False),
        (rows.Known("p3", True), 1, False),
        (rows.Known("p3", True), 2, True),
        (rows.Known("p3", True, life=2), 1, True),
        (known("p3", store="earlier"), 1, True),
    ],
)
def test_P61_sync_excludes_only_a_peer_that_is_joining_with_its_first_store(
    row: rows.Known, life: int, syncs: bool
) -> None:
    bench = Bench(JOINING, row, others="23").merges("2")
    bench.gets(ms.SyncDone(bench.first(ms.SyncRequest).number, 0, False, "s3", life), "p3")
    assert bench.state.syncing == syncs
    assert not bench.recipients(ms.SyncRequest)


def test_P61_peer_counts_for_the_sync_again_once_it_has_joined() -> None:
    bench = Bench(JOINING, others="234").merges("2", whole=False)
    assert not bench.merges("2").recipients(ms.SyncRequest), "the others are being asked already"
    assert not bench.merges("3").state.syncing


def test_P61_nodes_named_by_a_sync_response_are_counted_before_the_response() -> None:
    named = tuple(ms.KnownNode(name, "", 0, True) for name in peers("34"))
    assert Bench(others="2").merges("2", known=named).state.syncing


def test_P61_P64_directory_of_a_lost_store_or_retired_node_no_longer_counts_for_the_sync() -> None:
    assert Bench().merges("2").heartbeats("2", life=2, whole=False).merges("3").state.syncing
    assert Bench().merges("2").does(ip.Retire, -1, "p2").merges("3").state.syncing


def test_P61_merged_directory_still_counts_after_later_heartbeats_of_the_same_store() -> None:
    bench = Bench(JOINING, rows.Known("p3", True)).merges("2")
    bench.gets(ms.SyncDone(bench.first(ms.SyncRequest).number, 0, True, "s3"), "p3")
    assert not bench.heartbeats("23", promised=4).merges("4").state.syncing


def test_sync_ends_as_soon_as_enough_nodes_are_retired() -> None:
    assert not Bench(others="234").merges("2").heartbeats("2", retired=("p4",)).state.syncing
    assert not Bench(others="234").merges("2").does(ip.Retire, -1, "p4").state.syncing


def test_syncing_node_retries_and_logs_the_missing_peers_once() -> None:
    bench = Bench().merges("2").heartbeats("3")
    for logged in (True, False):
        bench.waits(limits.SYNC_TIMEOUT)
        assert bench.recipients(ms.SyncRequest) == bench.recipients(ms.Heartbeat) == ["p3"]
        assert (
            any("p4, p5 cannot" in decision.because for decision in bench.effects.decisions)
            == logged
        )


def test_P61_P71_equal_directory_is_requested_once_and_only_after_a_start() -> None:
    bench = Bench()
    root = bench.beat().root
    assert bench.heartbeats("2", root=root).recipients(ms.SyncRequest)
    assert not bench.merges("2").heartbeats("2", root=root).recipients(ms.SyncRequest)
    assert bench.merges("3").heartbeats("4", root=root).recipients(ms.SyncRequest)
    assert not bench.merges("4").heartbeats("4", root=root).recipients(ms.SyncRequest)


def test_unanswered_exchange_is_replaced_after_its_timeout() -> None:
    bench = Bench().merges("34")
    old = bench.heartbeats("2").first(ms.SyncRequest).number
    assert not bench.waits(limits.SYNC_TIMEOUT - 1).heartbeats("2").recipients(ms.SyncRequest)
    assert bench.waits(2).heartbeats("2").recipients(ms.SyncRequest)
    assert "p2" not in bench.gets(ms.SyncDone(old, 0, True)).state.synced


def test_P61_exchange_ends_with_its_last_part_despite_reordering_and_duplicates() -> None:
    parts = (EMPTY, ms.SyncKeys(1, 1, ()), ms.SyncNames(1, 2, ()), evolve(DONE, pages=3))
    for order in permutations(parts):
        bench = Bench(others="2").heartbeats("2")
        assert [bench.gets(part).take().state.syncing for part in order] == [True] * 3 + [False]


def test_P61_exchange_waits_for_every_batch_of_every_page() -> None:
    bench, wants = Bench(others="2").heartbeats("2").gets(evolve(DONE, pages=2)), []
    entries = tuple(ms.Entry(f"s3-{n}-00", b"") for n in range(1, 5))
    for page, some in enumerate((entries[:3], entries[3:])):
        wants += bench.gets(evolve(EMPTY, page=page, entries=some)).sent(ms.SyncWant)
        assert not bench.take().emitted
    assert [incarnation for want in wants for incarnation in want.want] == [*dict(entries)]
    for want in wants:
        assert bench.state.syncing
        bench.gets(ms.SyncRecords(1, want.batch, (), (), ())).take()
    assert not bench.state.syncing


def test_P61_records_that_did_not_fit_into_a_response_are_requested_again() -> None:
    first, second = in_one_leaf(2)
    entries = (ms.Entry(first.incarnation, b""), ms.Entry(second.incarnation, b""))
    bench = Bench(others="2").heartbeats("2").gets(DONE).gets(evolve(EMPTY, entries=entries))
    again = bench.gets(ms.SyncRecords(1, 1, (first,), (), ())).sent(ms.SyncWant)
    assert again == [ms.SyncWant(1, 2, (second.incarnation,), (), ())]
    assert bench.take().state.syncing, "the first response has come twice"
    assert not bench.gets(ms.SyncRecords(1, 2, (second,), (), ())).state.syncing


def test_P61_response_has_the_records_that_fit_and_unrequested_ones_are_split() -> None:
    held = in_one_leaf(3)
    bench, wanted = Bench(*held), tuple(database.incarnation for database in held)
    responses = bench.gets(ms.SyncWant(1, 1, wanted, (), ())).sent(ms.SyncRecords)
    assert [response.records for response in responses] == [(held[0], held[1])]
    returned = bench.gets(ms.SyncRecords(1, 1, (), wanted, ())).sent(ms.SyncRecords)
    assert [message.records for message in returned] == [(held[0], held[1]), (held[2],)]


@pytest.mark.parametrize("many", [4, 5])
def test_P61_sync_response_pages_are_numbered_and_complete(many: int) -> None:
    held, keys = in_one_leaf(many), [*map(key, range(many))]
    names = [rows.NamePromise(f"myapp_n{n}", Attempt(1, "p2")) for n in range(many)]
    bench = Bench(*held, *keys, *names).gets(sync_request(whole=False))
    *parts, done = bench.sent(object)
    assert [part.page for part in parts] == [*range(done.pages)]
    assert [api_key for part in bench.sent(ms.SyncKeys) for api_key in part.keys] == keys
    assert [promise for part in bench.sent(ms.SyncNames) for promise in part.promises] == names
    pages = bench.sent(ms.SyncPage)
    assert [incarnation for page in pages for incarnation, _ in page.entries] == [
        database.incarnation for database in held
    ]
    ends = [page.entries[-1].incarnation for page in pages[:-1]]
    assert [page.after for page in pages] == ["", *ends]
    assert [page.upto for page in pages] == [*ends, ""]
    assert not bench.gets(sync_request()).sent(ms.SyncNames)


@pytest.mark.parametrize("whole", [True, False])
def test_P61_responder_counts_the_requester_and_lists_known_nodes_only_from_a_whole_store(
    whole: bool,
) -> None:
    nodes = known("p2", joined=False), known("p3", joined=False, life=4)
    bench = Bench(evolve(IDENTITY, whole=whole, life=2), *nodes, others="4")
    named = ("p2", "s2", 1, True), ("p3", "s3", 4, False), ("p4", "s4", 1, True)
    done = bench.gets(sync_request(whole=False)).first(ms.SyncDone)
    assert done == ms.SyncDone(8, 0, whole, "s1", 2, named if whole else ())


def test_P61_P62_directory_is_not_sent_to_a_rolled_back_or_unknown_store() -> None:
    assert Bench().gets(sync_request(promised=2)).emitted == {"RollbackNotice"}
    assert not Bench(others="", known=ALL).gets(sync_request()).emitted


def test_P20_sync_page_is_compared_only_within_its_range() -> None:
    held = in_one_leaf(7)
    after, new, dead, same, changed, upto, _ = (database.incarnation for database in held)
    bench = Bench(held[0], *held[2:]).gets(ms.Dropped(dead)).heartbeats("2")
    short = digest.short(bench.state, same)
    entries = tuple(ms.Entry(incarnation, short) for incarnation in (new, dead, same, changed))
    assert bench.gets(ms.SyncPage(1, 0, LEAF, after, upto, entries)).sent(ms.SyncWant) == [
        ms.SyncWant(1, 1, (new,), (), (dead,)),
        ms.SyncWant(1, 2, (changed,), (upto,), ()),
    ]
    last = bench.gets(evolve(EMPTY, page=1, after=upto)).first(ms.SyncWant)
    assert last.have == (held[-1].incarnation,)


@pytest.mark.parametrize("kind", [ms.SyncWant, ms.SyncRecords])
def test_drop_is_learned_on_both_sides_of_an_exchange_and_propagated(kind: type) -> None:
    bench = Bench(record("234")).gets(kind(0, 0, (), (), (ID,))).restarted()
    answer = bench.gets(ms.SyncWant(3, 4, (ID, "s9-1-00"), (), ())).first(ms.SyncRecords)
    assert answer == ms.SyncRecords(3, 4, (), (), (ID,))


def test_peer_receives_the_records_that_it_wants_or_has_older_versions_of() -> None:
    mine = record("234", preference=Preference(1))
    bench, back = Bench(mine), [ms.SyncRecords(0, 0, (mine,), (), ())]
    assert bench.gets(ms.SyncRecords(1, 1, (), (ID, "s9-1-00"), ())).sent(object) == back
    assert bench.gets(ms.SyncRecords(1, 1, (record("234"),), (), ())).sent(object) == back
    assert not bench.gets(*back).emitted


def test_P10_P11_name_promises_merge_to_the_highest_attempt_and_the_last_stored_creation() -> None:
    high = rows.NamePromise(NAME, Attempt(9, "p2"), record().creation, Attempt(2, "p2"))
    carried = record("234", "s3-1-00", attempt=Attempt(1, "p3")).creation
    last = rows.NamePromise(NAME, Attempt(4, "p3"), carried, Attempt(3, "p3"))
    for mine, theirs in permutations((high, last)):
        bench = Bench(mine).heartbeats("2").gets(ms.SyncNames(1, 0, (theirs,))).restarted()
        assert bench.state.names[NAME] == evolve(last, attempt=high.attempt)


def test_P21_root_digest_changes_with_each_update_and_survives_a_restart() -> None:
    bench = Bench()
    for record_update in (
        ms.RecordUpdate(record("234")),
        ms.RecordUpdate(record("234", preference=Preference(1))),
        ms.KeyUpdate(key(1)),
        ms.KeyUpdate(key(1, revoked=True, store="s0")),
        ms.Dropped(ID),
    ):
        assert (
            bench.beat().root
            != bench.gets(record_update).beat().root
            == bench.restarted().beat().root
        )


def test_R24_R36_created_key_has_the_requested_fields() -> None:
    facts = "0000000a", bytes(32), "myapp", "write", 99, "shop"
    made = Bench(others="2").does(ip.CreateKey, -1, *facts, "us*").first(ms.KeyUpdate).key
    assert made == ApiKey(*facts, "s1", databases="us*")


def test_revocation_affects_all_keys_with_that_id_and_no_others() -> None:
    bench = Bench(key(1, revoked=True), key(2), key(3), key(4, id="0000000b"))
    bench.does(ip.RevokeKey, -1, "0000000a")
    assert [api_key.revoked for api_key in bench.state.keys.values()] == [True, True, True, False]


def test_P23_workers_receive_changed_keys_and_a_revocation_is_never_undone() -> None:
    bench = Bench(key(1), key(2, revoked=True)).does(ip.WorkerJoined, 1)
    bench.gets(ms.SyncKeys(9, 0, (key(1), key(2, store="s3"), key(3))))
    assert bench.first(fx.Keys) == fx.Keys(None, (key(2, store="s3", revoked=True), key(3)), False)


@pytest.mark.parametrize("others", ["", "2"])
def test_P23_P61_new_worker_receives_all_keys_and_a_completion_flag_unless_the_node_is_syncing(
    others: str,
) -> None:
    bench = Bench(key(1), key(2, revoked=True), key(3), others=others).does(ip.WorkerJoined, 1)
    parts = [action for action in bench.effects.actions if isinstance(action, fx.Keys)]
    assert [(len(part.keys), part.complete) for part in parts] == [
        (2, False),
        (1, False),
        (0, not others),
    ]


@pytest.mark.parametrize(
    "fields",
    [
        {"id": "0000000ab"},
        {"sha256": bytes(33)},
        {"expires": -1},
        {"name": "a\n"},
        {"app": ""},
        {"databases": "../*"},
        {"id": key(1).id},
    ],
)
def test_R36_key_with_an_invalid_field_or_a_revoked_id_is_rejected(
    fields: dict[str, Any],
) -> None:
    bench = Bench(key(1, revoked=True))
    bench.given = ip.CreateKey(bench.now, -1, "0000000b", bytes(32), "myapp", "read")
    assert bench.take(given(**fields)).first(fx.Answer).problem == "rejected"


def test_exchange_sends_only_the_digest_leaf_that_differs() -> None:
    bench = Bench(record("234"), *map(key, range(limits.BUCKETS)))
    request, revoked = bench.heartbeats("2").first(ms.SyncRequest), key(7, revoked=True)
    bench.gets(ms.KeyUpdate(revoked)).gets(sync_request(leaves=request.leaves, keys=request.keys))
    assert bench.sent(object)[:-1] == [ms.SyncKeys(8, 0, (revoked,))]


def test_differing_peer_is_synced_if_its_store_is_whole_even_while_it_is_syncing() -> None:
    bench = Bench().synced()
    assert not bench.heartbeats("2", whole=False).recipients(ms.SyncRequest)
    assert bench.heartbeats("2", syncing=True).recipients(ms.SyncRequest)


def test_P61_sync_request_says_when_its_store_is_not_whole() -> None:
    assert not Bench(JOINING).heartbeats("2").first(ms.SyncRequest).whole


def test_dropped_database_is_omitted_from_sync_pages() -> None:
    dead, kept = in_one_leaf(2)
    page = (
        Bench(dead, kept).gets(ms.Dropped(dead.incarnation)).gets(sync_request()).first(ms.SyncPage)
    )
    assert [*dict(page.entries)] == [kept.incarnation]


@pytest.mark.parametrize(
    "fact", [{"databases": "a*"}, {"scope": "admin"}, {"expires": 9}, {"app": "b"}, {"name": "b"}]
)
def test_P23_merging_two_versions_of_a_key_is_commutative(fact: dict[str, Any]) -> None:
    assert join_keys(key(1), key(1, **fact)) == join_keys(key(1, **fact), key(1))


def test_P61_keys_of_another_exchange_do_not_complete_the_current_one() -> None:
    bench = Bench(others="2").heartbeats("2").gets(evolve(DONE, pages=1))
    assert bench.gets(ms.SyncKeys(9, 0, ())).state.syncing
    assert not bench.gets(ms.SyncKeys(1, 0, ())).state.syncing
