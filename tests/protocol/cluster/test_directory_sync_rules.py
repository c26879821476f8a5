"""How two nodes compare their directories, and when a node has finished syncing (P20, P23, P61).

The node under test is p1, in a cluster of p1 to p5 unless a test names another. After a start it is
*syncing* until it has merged the directories of a majority. A store is *whole* once it has synced;
until then its node is *joining*. A store's *life* says that it is the n-th store of its node.

A directory has the records of all databases, and the API keys. Its *digest* is a Merkle tree, whose
root is in each heartbeat. A database is created by a round of Paxos on its name, and the *promise
of a name* is what a node has promised and accepted in such rounds.

A heartbeat makes p1 begin an exchange with its sender, and p1's first exchange has the number 1:

    requester   SyncRequest   the leaves of its digest tree
    responder   SyncPage, SyncKeys, SyncNames   numbered pages about the leaves that differ
    responder   SyncDone      how many pages there were
    requester   SyncWant      a numbered batch of records that it wants, has, or knows as dropped
    responder   SyncRecords   the response to one batch
"""

from __future__ import annotations

from itertools import count, islice, permutations
from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import digest
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import ApiKey, Attempt, Preference, Record, join_keys
from tests.protocol.cluster.states import (
    TWO_NODES,
    heartbeat_sent_by,
    joining_node,
    remote_record,
    sync_request,
    syncing_node,
)
from tests.protocol.driver import WORKER, ScriptedNode
from tests.protocol.samples import DATABASE, NODES, identity_row, known_row, record
from tests.protocol.states import ready_node

LEAF = digest.leaf_of(DATABASE)
EMPTY_PAGE = ms.SyncPage(number=1, page=0, leaf=LEAF, after="", upto="", entries=())
UNKNOWN_DATABASE = "s9-1-00"


def records_in_one_leaf(how_many: int) -> list[Record]:
    """Return records of other nodes' databases in the leaf ``LEAF``, in the order of a page."""
    incarnations = (f"s3-{number}-00" for number in count(10_000))
    in_leaf = (incarnation for incarnation in incarnations if digest.leaf_of(incarnation) == LEAF)
    return [
        remote_record(incarnation=incarnation, name=f"n{incarnation[3:8]}")
        for incarnation in islice(in_leaf, how_many)
    ]


def api_key(number: int, **fields: Any) -> ApiKey:
    """Return a key in the digest leaf ``number``. All keys have one id, unless another is given."""
    key = ApiKey("0000000a", bytes([number]) * 32, "myapp", "read", expires=0, name="", store="s2")
    return evolve(key, **fields)


def node_in_an_exchange_with_its_only_peer() -> ScriptedNode:
    """Return a syncing p1 that has sent its request number 1 to p2, and needs no other node."""
    node = syncing_node(cluster=TWO_NODES)
    node.receive_heartbeat("p2")
    return node


@pytest.fixture
def two_items_per_message(monkeypatch: pytest.MonkeyPatch) -> None:
    for bound in ("SYNC_PAGE", "SYNC_BATCH", "RECORDS_THAT_FIT", "KEYS_PAGE"):
        monkeypatch.setattr(limits, bound, 2)
    monkeypatch.setattr(limits, "SYNC_BYTES", 0)


# --- when syncing ends ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("nodes", "whole", "needed"),
    [
        pytest.param(2, True, 1, id="whole store, 2 nodes"),
        pytest.param(3, True, 1, id="whole store, 3 nodes"),
        pytest.param(4, True, 2, id="whole store, 4 nodes"),
        pytest.param(5, True, 2, id="whole store, 5 nodes"),
        pytest.param(2, False, 1, id="new store, 2 nodes"),
        pytest.param(3, False, 2, id="new store, 3 nodes"),
        pytest.param(4, False, 2, id="new store, 4 nodes"),
        pytest.param(5, False, 3, id="new store, 5 nodes"),
    ],
)
def test_P61_sync_needs_a_majority_in_which_only_a_whole_store_counts_itself(
    nodes: int, whole: bool, needed: int
) -> None:
    """A store that is not whole may have lost promises, so it needs a majority of the others. The
    further node p9 has never joined, so it cannot have voted, and is not counted."""
    stored = identity_row("p1", whole=whole), known_row("p9", joined=False)
    node = syncing_node(*stored, cluster=NODES[:nodes])

    for peer in node.peers[:needed]:
        assert node.state.syncing
        node.sync_with(peer)

    assert not node.state.syncing


@pytest.mark.parametrize("whole", [True, False], ids=["whole store", "new store"])
def test_P61_end_of_the_sync_is_announced_to_workers_and_peers_at_once(whole: bool) -> None:
    """From then on a gateway worker may reject an API key that it does not know, and peers may
    choose this node as a coordinator."""
    node = syncing_node(identity_row("p1", whole=whole), cluster=TWO_NODES)
    node.step(ip.WorkerJoined, WORKER)

    effects = node.sync_with("p2")
    heartbeat = node.advance(0).sent_one(ms.Heartbeat)

    assert effects.action(fx.Keys).complete
    assert heartbeat.whole
    assert not heartbeat.syncing
    assert "still syncing" not in node.advance(limits.SYNC_TIMEOUT).logged


@pytest.mark.parametrize(
    ("remembered", "life", "still_syncing"),
    [
        pytest.param(known_row("p3"), 1, False, id="first store, which p1 knows"),
        pytest.param(rows.Known("p3", joined=True), 1, False, id="first store, p1 knows none"),
        pytest.param(rows.Known("p3", joined=True), 2, True, id="second store, p1 knows none"),
        pytest.param(known_row("p3"), 2, True, id="second life, p1 knows the first"),
        pytest.param(rows.Known("p3", joined=True, life=2), 1, True, id="p1 knows a second life"),
        pytest.param(known_row("p3", store="earlier"), 1, True, id="p1 knows another store"),
    ],
)
def test_P61_sync_excludes_only_a_peer_that_is_joining_with_its_first_store(
    remembered: rows.Known, life: int, still_syncing: bool
) -> None:
    """A peer that has never had a whole store cannot have voted, so p2 alone is then a majority of
    the others. With an earlier store p3 may have voted, so it still counts."""
    node = joining_node(remembered, cluster=("p1", "p2", "p3"))
    node.sync_with("p2")
    number = node.state.exchanges["p3"].number

    done = ms.SyncDone(number, pages=0, whole=False, store="s3", life=life)
    effects = node.receive(done, sender="p3")

    assert node.state.syncing == still_syncing
    assert not effects.sent(ms.SyncRequest)


def test_P61_peer_counts_for_the_sync_again_once_it_has_joined() -> None:
    """p2 was left out while it was joining too. Once its store is whole, it and p3 are two of the
    three other nodes."""
    node = joining_node(cluster=("p1", "p2", "p3", "p4"))
    node.sync_with("p2", whole=False)

    second_exchange = node.sync_with("p2", whole=True)
    node.sync_with("p3")

    assert second_exchange.recipients(ms.SyncRequest) == ["p2"], "p3 and p4 have a request already"
    assert not node.state.syncing


def test_P61_nodes_named_by_a_sync_response_are_counted_before_the_response() -> None:
    """p1 knows only p2, so this response would end its sync. But the response lists p3 and p4 too.
    A majority of four nodes is three, so p1 needs one more directory."""
    node = syncing_node(cluster=TWO_NODES)
    named = tuple(ms.KnownNode(peer, store="", life=0, joined=True) for peer in ("p3", "p4"))

    node.sync_with("p2", known=named)

    assert node.state.syncing


@pytest.mark.parametrize("whole", [False, True], ids=["new store", "whole store"])
def test_P61_only_a_joining_node_syncs_at_once_with_the_nodes_that_a_response_names(
    whole: bool,
) -> None:
    """A joining node needs a majority of nodes of which it may only just have learned. A node with
    a whole store waits for their heartbeats."""
    node = syncing_node(identity_row("p1", whole=whole), cluster=("p1", "p2", "p3"))
    named = tuple(ms.KnownNode(peer, store="", life=0, joined=True) for peer in ("p8", "p9"))

    effects = node.sync_with("p2", known=named)

    expected = ["p2"] if whole else ["p2", "p3", "p8", "p9"]
    assert effects.recipients(ms.SyncRequest) == expected
    assert node.state.syncing


def test_P61_directory_of_a_store_that_is_lost_since_no_longer_counts_for_the_sync() -> None:
    """A sync also ensures that a majority knows p1, and tells nodes that join later about it. p2
    has lost the store in which it knew p1, so p1 has only one of the two syncs that it needs."""
    node = syncing_node()
    node.sync_with("p2")

    node.receive_heartbeat("p2", life=2, whole=False)
    node.sync_with("p3")

    assert node.state.syncing


def test_P61_P64_directory_of_a_retired_node_no_longer_counts_for_the_sync() -> None:
    """The majority is now counted over the four nodes that are left, and p1 and p3 are only two."""
    node = syncing_node()
    node.sync_with("p2")

    node.step(ip.Retire, request=-1, peer="p2")
    node.sync_with("p3")

    assert node.state.syncing


def test_P61_merged_directory_still_counts_after_later_heartbeats_of_the_same_store() -> None:
    """Neither a higher count of promises (p2) nor the first news of a store (p3) means that a store
    was lost. So the three directories are a majority of the four others."""
    node = joining_node(rows.Known("p3", joined=True))
    node.sync_with("p2")
    number = node.state.exchanges["p3"].number
    node.receive(ms.SyncDone(number, pages=0, whole=True, store="s3"), sender="p3")

    node.receive_heartbeat("p2", promised=4)
    node.receive_heartbeat("p3", promised=4)
    node.sync_with("p4")

    assert not node.state.syncing


def test_sync_ends_when_a_heartbeat_reports_enough_retirements() -> None:
    """p1 and p2 are no majority of four nodes, but they are one of the three that are left."""
    node = syncing_node(cluster=("p1", "p2", "p3", "p4"))
    node.sync_with("p2")

    node.receive_heartbeat("p2", retired=("p4",))

    assert not node.state.syncing


def test_sync_ends_when_an_operator_retires_enough_nodes() -> None:
    """p1 and p2 are no majority of four nodes, but they are one of the three that are left."""
    node = syncing_node(cluster=("p1", "p2", "p3", "p4"))
    node.sync_with("p2")

    node.step(ip.Retire, request=-1, peer="p4")

    assert not node.state.syncing


def test_syncing_node_repeats_its_requests_and_logs_the_missing_peers_once() -> None:
    """The request to p3 may have been lost. A heartbeat goes with it, because a peer responds only
    to nodes that it knows. The log tells an operator which nodes to start or retire."""
    node = syncing_node()
    node.sync_with("p2")
    node.receive_heartbeat("p3")

    first = node.advance(limits.SYNC_TIMEOUT)
    second = node.advance(limits.SYNC_TIMEOUT)

    assert first.recipients(ms.SyncRequest) == second.recipients(ms.SyncRequest) == ["p3"]
    assert first.recipients(ms.Heartbeat) == ["p3"]
    assert any("p4, p5 cannot be reached" in decision.because for decision in first.decisions)
    assert "still syncing" not in second.logged


# --- when an exchange begins ----------------------------------------------------------------------


def test_P61_syncing_node_requests_an_equal_directory_once() -> None:
    """Only a completed exchange counts for the majority, even if the heartbeat shows that the two
    directories are equal."""
    node = syncing_node()

    before_the_exchange = node.receive_heartbeat("p2")
    node.sync_with("p2")
    after_the_exchange = node.receive_heartbeat("p2")

    assert before_the_exchange.recipients(ms.SyncRequest) == ["p2"]
    assert not after_the_exchange.sent(ms.SyncRequest)


def test_P71_node_that_has_just_synced_still_requests_each_other_directory_once() -> None:
    """Any peer may know that p1's store was rolled back, and the exchange lets it check that."""
    node = syncing_node()
    node.sync_with("p2")
    node.sync_with("p3")
    assert not node.state.syncing

    before_the_exchange = node.receive_heartbeat("p4")
    node.sync_with("p4")
    after_the_exchange = node.receive_heartbeat("p4")

    assert before_the_exchange.recipients(ms.SyncRequest) == ["p4"]
    assert not after_the_exchange.sent(ms.SyncRequest)


@pytest.mark.parametrize("whole", [True, False], ids=["whole store", "new store"])
def test_differing_directory_of_a_syncing_peer_is_requested_only_if_its_store_is_whole(
    whole: bool,
) -> None:
    """A whole store may have news even while its node is syncing. A peer whose store is not whole
    begins an exchange itself."""
    node = ready_node("p1")

    effects = node.receive_heartbeat("p2", root=b"another directory", syncing=True, whole=whole)

    assert effects.recipients(ms.SyncRequest) == (["p2"] if whole else [])


def test_P61_sync_request_says_when_its_store_is_not_whole() -> None:
    """The responder then also sends the promises of names, which such a store may have lost."""
    node = joining_node()

    effects = node.receive_heartbeat("p2")

    assert not effects.sent_one(ms.SyncRequest).whole


def test_unanswered_exchange_is_replaced_after_its_timeout() -> None:
    """The request may have been lost. A late response to it must not end the new exchange."""
    node = syncing_node()
    node.sync_with("p3")
    node.sync_with("p4")
    old_request = node.receive_heartbeat("p2", root=b"another directory").sent_one(ms.SyncRequest)

    node.advance(limits.SYNC_TIMEOUT)
    within_the_timeout = node.receive_heartbeat("p2", root=b"another directory")
    node.advance(1)
    after_the_timeout = node.receive_heartbeat("p2", root=b"another directory")
    node.receive(ms.SyncDone(old_request.number, pages=0, whole=True), sender="p2")

    assert not within_the_timeout.sent(ms.SyncRequest)
    assert after_the_timeout.recipients(ms.SyncRequest) == ["p2"]
    assert "p2" not in node.state.synced


# --- the requester --------------------------------------------------------------------------------


def test_P61_exchange_ends_with_its_last_part_despite_reordering_and_duplicates() -> None:
    """A directory is merged only when every page has arrived, and a page that comes twice must not
    stand in for one that is missing."""
    parts = (
        EMPTY_PAGE,
        ms.SyncKeys(number=1, page=1, keys=()),
        ms.SyncNames(number=1, page=2, promises=()),
        ms.SyncDone(number=1, pages=3, whole=True, store="s2"),
    )
    for order in permutations(parts):
        node = node_in_an_exchange_with_its_only_peer()

        for part in order:
            assert node.state.syncing
            node.receive(part, sender="p2")
            node.receive(part, sender="p2")

        assert not node.state.syncing


def test_P61_keys_of_another_exchange_do_not_complete_the_current_one() -> None:
    """A late page of another exchange says nothing about the page that is still missing."""
    node = node_in_an_exchange_with_its_only_peer()
    node.receive(ms.SyncDone(number=1, pages=1, whole=True, store="s2"), sender="p2")

    node.receive(ms.SyncKeys(number=9, page=0, keys=()), sender="p2")
    assert node.state.syncing

    node.receive(ms.SyncKeys(number=1, page=0, keys=()), sender="p2")
    assert not node.state.syncing


@pytest.mark.usefixtures("two_items_per_message")
def test_P61_exchange_waits_for_the_response_to_every_batch_of_every_page() -> None:
    """Until then p1 lacks records that p2 has listed, so p2's directory is not merged."""
    node = node_in_an_exchange_with_its_only_peer()
    entries = tuple(ms.Entry(f"s3-{number}-00", hash=b"") for number in (1, 2, 3, 4))
    node.receive(ms.SyncDone(number=1, pages=2, whole=True, store="s2"), sender="p2")

    effects = node.receive(evolve(EMPTY_PAGE, page=0, entries=entries[:3]), sender="p2")
    effects += node.receive(evolve(EMPTY_PAGE, page=1, entries=entries[3:]), sender="p2")

    batches = effects.sent(ms.SyncWant)
    assert [batch.want for batch in batches] == [("s3-1-00", "s3-2-00"), ("s3-3-00",), ("s3-4-00",)]
    for batch in batches:
        assert node.state.syncing
        response = ms.SyncRecords(number=1, batch=batch.batch, records=(), want=(), dropped=())
        node.receive(response, sender="p2")
        node.receive(response, sender="p2")  # A duplicate counts for no other batch.
    assert not node.state.syncing


def test_repeated_sync_page_is_ignored() -> None:
    """The records that it lists have been requested already."""
    node = node_in_an_exchange_with_its_only_peer()
    page = evolve(EMPTY_PAGE, entries=(ms.Entry(DATABASE, hash=b""),))

    first = node.receive(page, sender="p2")
    repeated = node.receive(page, sender="p2")

    assert first.sent_one(ms.SyncWant).want == (DATABASE,)
    assert repeated.is_empty


def test_P61_records_that_did_not_fit_into_a_response_are_requested_again() -> None:
    """A response has only as many records as fit into a message, and without the others the
    directory is not merged."""
    first, second = records_in_one_leaf(2)
    entries = (ms.Entry(first.incarnation, hash=b""), ms.Entry(second.incarnation, hash=b""))
    node = node_in_an_exchange_with_its_only_peer()
    node.receive(ms.SyncDone(number=1, pages=1, whole=True, store="s2"), sender="p2")
    node.receive(evolve(EMPTY_PAGE, entries=entries), sender="p2")
    only_first = ms.SyncRecords(number=1, batch=1, records=(first,), want=(), dropped=())

    effects = node.receive(only_first, sender="p2")
    node.receive(only_first, sender="p2")  # A duplicate is no response to the second batch.

    again = ms.SyncWant(number=1, batch=2, want=(second.incarnation,), have=(), dropped=())
    assert effects.sent(ms.SyncWant) == [again]
    assert node.state.syncing

    node.receive(evolve(only_first, batch=2, records=(second,)), sender="p2")
    assert not node.state.syncing


def test_P20_sync_page_is_compared_only_within_its_range() -> None:
    """A page lists the range (``after``, ``upto``], so it does not show that the peer lacks a
    record outside of it. The last page has no upper end."""
    records = records_in_one_leaf(7)
    before, unknown, dropped, equal, changed, unlisted, beyond = (
        stored.incarnation for stored in records
    )
    node = syncing_node(*(stored for stored in records if stored.incarnation != unknown))
    node.receive(ms.Dropped(dropped), sender="p3")
    node.receive_heartbeat("p2")
    entries = (
        ms.Entry(unknown, hash=b""),
        ms.Entry(dropped, hash=b""),
        ms.Entry(equal, hash=digest.short(node.state, equal)),
        ms.Entry(changed, hash=b"another"),
    )

    page = evolve(EMPTY_PAGE, after=before, upto=unlisted, entries=entries)
    for_the_page = node.receive(page, sender="p2")
    for_the_last_page = node.receive(evolve(EMPTY_PAGE, page=1, after=unlisted), sender="p2")

    assert for_the_page.sent(ms.SyncWant) == [
        ms.SyncWant(
            number=1, batch=1, want=(unknown, changed), have=(unlisted,), dropped=(dropped,)
        )
    ]
    assert for_the_last_page.sent_one(ms.SyncWant).have == (beyond,)


@pytest.mark.parametrize(
    ("records", "want"),
    [((), (DATABASE, UNKNOWN_DATABASE)), ((remote_record(),), ())],
    ids=["the peer wants it", "the peer has an older version"],
)
def test_peer_receives_the_records_that_it_wants_or_has_older_versions_of(
    records: tuple[Record, ...], want: tuple[str, ...]
) -> None:
    """One exchange thus repairs the records of both sides. The number 0 says that the message is no
    response to a batch."""
    newer = remote_record(preference=Preference(change=1))
    node = syncing_node(newer)

    response = ms.SyncRecords(number=1, batch=1, records=records, want=want, dropped=())
    effects = node.receive(response, sender="p2")

    returned = ms.SyncRecords(number=0, batch=0, records=(newer,), want=(), dropped=())
    assert effects.messages == [("p2", returned)]


def test_record_that_both_nodes_have_is_not_sent_back() -> None:
    """Otherwise the two nodes would send it to each other for ever."""
    node = syncing_node(remote_record())

    message = ms.SyncRecords(number=0, batch=0, records=(remote_record(),), want=(), dropped=())
    effects = node.receive(message, sender="p2")

    assert effects.is_empty


def test_P10_P11_name_promises_merge_to_the_highest_attempt_and_the_last_stored_creation() -> None:
    """The node may once have given either promise itself. So it must reject attempts below the
    highest, and report the creation that was stored last, which may be final."""
    highest_attempt = rows.NamePromise(
        "myapp_users", Attempt(9, "p2"), record().creation, stored=Attempt(2, "p2")
    )
    other_creation = evolve(record(incarnation="s3-1-00").creation, attempt=Attempt(1, "p3"))
    stored_last = rows.NamePromise(
        "myapp_users", Attempt(4, "p3"), other_creation, stored=Attempt(3, "p3")
    )
    for own, received in permutations((highest_attempt, stored_last)):
        node = syncing_node(own)
        node.receive_heartbeat("p2")

        node.receive(ms.SyncNames(number=1, page=0, promises=(received,)), sender="p2")
        node.boot()

        assert node.state.names["myapp_users"] == evolve(stored_last, attempt=Attempt(9, "p2"))


# --- the responder --------------------------------------------------------------------------------


@pytest.mark.usefixtures("two_items_per_message")
@pytest.mark.parametrize("how_many", [4, 5], ids=["last page is full", "last page is not"])
def test_P61_sync_response_pages_are_numbered_and_complete(how_many: int) -> None:
    """The requester knows by the numbers that it has all pages. The ranges of the pages must cover
    the whole leaf, or a record in a gap would never be compared."""
    records = records_in_one_leaf(how_many)
    keys = [api_key(number) for number in range(how_many)]
    names = [rows.NamePromise(f"myapp_n{number}", Attempt(1, "p2")) for number in range(how_many)]
    node = syncing_node(*records, *keys, *names)

    effects = node.receive(sync_request(whole=False), sender="p2")

    *parts, done = [message for _, message in effects.messages]
    assert [part.page for part in parts] == list(range(done.pages))
    assert [key for part in effects.sent(ms.SyncKeys) for key in part.keys] == keys
    assert [name for part in effects.sent(ms.SyncNames) for name in part.promises] == names
    pages = effects.sent(ms.SyncPage)
    listed = [entry.incarnation for page in pages for entry in page.entries]
    assert listed == [stored.incarnation for stored in records]
    boundaries = [page.entries[-1].incarnation for page in pages[:-1]]
    assert [page.after for page in pages] == ["", *boundaries]
    assert [page.upto for page in pages] == [*boundaries, ""]


@pytest.mark.parametrize("whole", [False, True], ids=["new store", "whole store"])
def test_P61_name_promises_are_sent_only_to_a_store_that_is_not_whole(whole: bool) -> None:
    """A whole store remembers all promises that it has given."""
    node = syncing_node(rows.NamePromise("myapp_users", Attempt(1, "p2")))

    effects = node.receive(sync_request(whole=whole), sender="p2")

    assert len(effects.sent(ms.SyncNames)) == (0 if whole else 1)


@pytest.mark.parametrize("whole", [True, False], ids=["whole store", "new store"])
def test_P61_responder_counts_the_requester_and_lists_known_nodes_only_from_a_whole_store(
    whole: bool,
) -> None:
    """The response may make p2's store whole, so p2 counts as joined from now on. A responder that
    is not whole lists no nodes, so that a new node's settings cannot add nodes to the cluster."""
    node = syncing_node(
        identity_row("p1", whole=whole, life=2),
        known_row("p2", joined=False),
        known_row("p3", joined=False, life=4),
        cluster=("p1", "p2", "p3", "p4"),
    )

    done = node.receive(sync_request(whole=False), sender="p2").sent_one(ms.SyncDone)

    known = (
        ms.KnownNode("p2", "s2", life=1, joined=True),
        ms.KnownNode("p3", "s3", life=4, joined=False),
        ms.KnownNode("p4", "s4", life=1, joined=True),
    )
    expected = ms.SyncDone(number=8, pages=0, whole=whole, store="s1", life=2)
    assert done == evolve(expected, known=known if whole else ())


def test_P62_requester_whose_store_was_rolled_back_gets_only_a_notice() -> None:
    """p1 remembers three promises of p2's store, which now reports only two. p2 would take a normal
    response as p1's confirmation that the store was not rolled back."""
    node = syncing_node(known_row("p2", promised=3))

    effects = node.receive(sync_request(promised=2), sender="p2")

    assert effects.messages == [
        ("p2", ms.RollbackNotice("s2", life=1, process="first", promised=3))
    ]


def test_P61_requester_that_is_known_only_from_the_settings_gets_no_response() -> None:
    """A node responds only to peers that it has recorded in its store. So when a joining node has
    synced and begins to vote, a majority already knows it, and counts it as part of the cluster."""
    node = syncing_node(cluster=("p1",), known=NODES)

    effects = node.receive(sync_request(), sender="p2")

    assert effects.is_empty


def test_exchange_sends_only_the_digest_leaf_that_differs() -> None:
    """One missed revocation must not cost a copy of the whole directory."""
    node = syncing_node(remote_record(), *(api_key(leaf) for leaf in range(limits.BUCKETS)))
    earlier = node.receive_heartbeat("p2").sent_one(ms.SyncRequest)
    revoked = api_key(7, revoked=True)
    node.receive(ms.KeyUpdate(revoked), sender="p3")

    # p2 has the directory that p1 had before the revocation.
    effects = node.receive(sync_request(leaves=earlier.leaves, keys=earlier.keys), sender="p2")

    assert effects.sent(ms.SyncKeys) == [ms.SyncKeys(number=8, page=0, keys=(revoked,))]
    assert effects.sent_one(ms.SyncDone).pages == 1


def test_P21_differing_digest_leaf_is_sent_even_if_empty() -> None:
    """An empty page tells the requester which of its records the responder lacks."""
    node = syncing_node()
    one_leaf = bytes([LEAF]) + b"h" * digest.SIZE

    page = node.receive(sync_request(leaves=one_leaf), sender="p2").sent_one(ms.SyncPage)

    assert (page.leaf, page.entries) == (LEAF, ())


def test_dropped_database_is_omitted_from_sync_pages() -> None:
    """A drop leaves no tombstone, so there is nothing to list."""
    dropped, kept = records_in_one_leaf(2)
    node = syncing_node(dropped, kept)
    node.receive(ms.Dropped(dropped.incarnation), sender="p3")

    page = node.receive(sync_request(), sender="p2").sent_one(ms.SyncPage)

    assert [entry.incarnation for entry in page.entries] == [kept.incarnation]


def test_P21_responder_sends_the_wanted_records_and_requests_the_missing_ones() -> None:
    """Of the offered records it wants only the one that it has never seen. One that it has seen and
    lacks was dropped, and must not come back."""
    dropped = "s8-1-00"
    node = syncing_node(remote_record())
    node.receive(ms.Dropped(dropped), sender="p3")
    offered = (UNKNOWN_DATABASE, dropped, DATABASE)

    batch = ms.SyncWant(number=1, batch=1, want=(DATABASE,), have=offered, dropped=())
    response = node.receive(batch, sender="p2").sent_one(ms.SyncRecords)

    assert response == ms.SyncRecords(
        number=1, batch=1, records=(remote_record(),), want=(UNKNOWN_DATABASE,), dropped=(dropped,)
    )


@pytest.mark.usefixtures("two_items_per_message")
def test_P61_response_to_a_batch_has_only_the_records_that_fit() -> None:
    """A batch has exactly one response, and the requester requests the other records again."""
    first, second, third = records_in_one_leaf(3)
    node = syncing_node(first, second, third)
    wanted = (first.incarnation, second.incarnation, third.incarnation)

    batch = ms.SyncWant(number=1, batch=1, want=wanted, have=(), dropped=())
    effects = node.receive(batch, sender="p2")

    assert [response.records for response in effects.sent(ms.SyncRecords)] == [(first, second)]


@pytest.mark.usefixtures("two_items_per_message")
def test_P61_records_that_a_responder_wants_in_return_are_split_over_several_messages() -> None:
    """The responder does not request them again, so all of them have to be sent."""
    first, second, third = records_in_one_leaf(3)
    node = syncing_node(first, second, third)
    wanted = (first.incarnation, second.incarnation, third.incarnation)

    response = ms.SyncRecords(number=1, batch=1, records=(), want=wanted, dropped=())
    effects = node.receive(response, sender="p2")

    assert [part.records for part in effects.sent(ms.SyncRecords)] == [(first, second), (third,)]


@pytest.mark.parametrize(
    "news",
    [
        ms.SyncWant(number=0, batch=0, want=(), have=(), dropped=(DATABASE,)),
        ms.SyncRecords(number=0, batch=0, records=(), want=(), dropped=(DATABASE,)),
    ],
    ids=["from a requester", "from a responder"],
)
def test_drop_is_learned_on_both_sides_of_an_exchange_and_propagated(news: ms.Message) -> None:
    """Either side may have missed the broadcast. Even after a restart, the node tells the dropped
    database from one that it has never seen."""
    node = syncing_node(remote_record())
    node.receive(news, sender="p2")
    node.boot()

    batch = ms.SyncWant(number=3, batch=4, want=(DATABASE, UNKNOWN_DATABASE), have=(), dropped=())
    response = node.receive(batch, sender="p3").sent_one(ms.SyncRecords)

    assert response == ms.SyncRecords(number=3, batch=4, records=(), want=(), dropped=(DATABASE,))


@pytest.mark.parametrize(
    "update",
    [
        ms.RecordUpdate(remote_record(incarnation="s3-1-00", name="orders")),
        ms.RecordUpdate(remote_record(preference=Preference(change=1))),
        ms.KeyUpdate(api_key(2)),
        ms.KeyUpdate(api_key(1, revoked=True, store="s0")),
        ms.Dropped(DATABASE),
    ],
    ids=["new record", "changed record", "new key", "revoked key", "drop"],
)
def test_P21_root_digest_changes_with_each_update_and_survives_a_restart(
    update: ms.Message,
) -> None:
    """A peer notices by the root that it has missed the update. Equal directories must have equal
    roots, whether they were updated or loaded from the store."""
    node = syncing_node(remote_record(), api_key(1))
    before = heartbeat_sent_by(node).root

    node.receive(update, sender="p2")
    after = heartbeat_sent_by(node).root
    node.boot()

    assert after != before
    assert heartbeat_sent_by(node).root == after


# --- API keys -------------------------------------------------------------------------------------


def test_R24_R36_created_key_is_broadcast_with_the_requested_fields() -> None:
    """Every node's gateway has to accept the key, and to enforce its limits."""
    node = syncing_node(cluster=TWO_NODES)
    fields: dict[str, Any] = {
        "id": "0000000a",
        "sha256": bytes(32),
        "app": "myapp",
        "scope": "write",
        "expires": 99,
        "name": "shop",
        "databases": "us*",
    }

    effects = node.step(ip.CreateKey, request=-1, **fields)

    assert effects.sent_one(ms.KeyUpdate).key == ApiKey(store="s1", **fields)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        pytest.param({}, None, id="valid"),
        pytest.param({"id": "0000000ab"}, "rejected", id="id too long"),
        pytest.param({"sha256": bytes(33)}, "rejected", id="digest too long"),
        pytest.param({"expires": -1}, "rejected", id="negative expiry"),
        pytest.param({"name": "a\n"}, "rejected", id="unprintable name"),
        pytest.param({"app": ""}, "rejected", id="no application"),
        pytest.param({"databases": "../*"}, "rejected", id="invalid pattern"),
        pytest.param({"id": "0000000a"}, "rejected", id="id of a revoked key"),
    ],
)
def test_R36_key_with_an_invalid_field_or_a_revoked_id_is_rejected(
    fields: dict[str, Any], problem: str | None
) -> None:
    """A key can be revoked, but never corrected or deleted. So an invalid field would stay for
    ever, and the id of a revoked key stays taken."""
    node = syncing_node(api_key(1, id="0000000a", revoked=True))
    valid = {"id": "0000000b", "sha256": bytes(32), "app": "myapp", "scope": "read"}

    effects = node.step(ip.CreateKey, request=-1, **valid | fields)

    assert effects.action(fx.Answer).problem == problem


def test_revocation_affects_all_keys_with_that_id_and_no_others() -> None:
    """Nodes create keys without a coordinator, so several keys can have one id. The operator cannot
    tell them apart, so none may be used any more."""
    same_id = api_key(1, revoked=True), api_key(2), api_key(3)
    node = syncing_node(*same_id, api_key(4, id="0000000b"))

    effects = node.step(ip.RevokeKey, request=-1, id="0000000a")

    assert effects.stored(ApiKey) == [api_key(2, revoked=True), api_key(3, revoked=True)]


def test_P23_workers_receive_changed_keys_and_a_revocation_is_never_undone() -> None:
    """A peer that has missed the revocation of key 2 must not bring it back, even if its version of
    the other fields wins. Key 1 is unchanged, and key 3 is new."""
    node = syncing_node(api_key(1), api_key(2, revoked=True))
    node.step(ip.WorkerJoined, WORKER)

    keys = (api_key(1), api_key(2, store="s3"), api_key(3))
    effects = node.receive(ms.SyncKeys(number=9, page=0, keys=keys), sender="p2")

    changed = (api_key(2, store="s3", revoked=True), api_key(3))
    assert effects.action(fx.Keys) == fx.Keys(worker=None, keys=changed, complete=False)


@pytest.mark.usefixtures("two_items_per_message")
@pytest.mark.parametrize(
    ("cluster", "complete"),
    [(("p1",), True), (TWO_NODES, False)],
    ids=["a single node needs no sync", "still syncing"],
)
def test_P23_P61_new_worker_receives_all_keys_and_a_completion_flag_unless_the_node_is_syncing(
    cluster: tuple[str, ...], complete: bool
) -> None:
    """The flag lets the worker reject an unknown key. So it comes only after the last page, and not
    while the node itself may lack keys."""
    node = syncing_node(api_key(1), api_key(2, revoked=True), api_key(3), cluster=cluster)

    pages = node.step(ip.WorkerJoined, WORKER).actions(fx.Keys)

    assert [len(page.keys) for page in pages] == [2, 1, 0]
    assert [page.complete for page in pages] == [False, False, complete]


@pytest.mark.parametrize(
    "difference",
    [{"databases": "a*"}, {"scope": "admin"}, {"expires": 9}, {"app": "b"}, {"name": "b"}],
    ids=["databases", "scope", "expires", "app", "name"],
)
def test_P23_merging_two_versions_of_a_key_is_commutative(difference: dict[str, Any]) -> None:
    """Every node must end with the same version, in whatever order it has received the two."""
    original = api_key(1)
    other = api_key(1, **difference)

    assert join_keys(original, other) == join_keys(other, original)
