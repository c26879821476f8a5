"""What a heartbeat contains, and how it changes which nodes are known, live and trusted (P60–P64,
R68).

The node under test is p1, in a cluster of p1 to p5 unless a test names another. The setting
``known`` lists nodes that count for majorities before p1 has stored anything about them. A store is
*whole* once it has synced with a majority; until then its node is *joining*. A store's *life* says
that it is the n-th store of its node. Times are in microseconds.

*Twins* are two processes that run under one peer id, as after a data directory was copied. Both
must stop. Each process has a random id, and puts the id of a suspected twin into the field ``twin``
of its heartbeats. Twins do not receive each other's heartbeats, so a peer broadcasts a ``Twin``
report, with the ``process`` and the ``twin`` of a heartbeat that it has received.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import known_nodes, liveness, maintenance
from protocol.limits import SECOND
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt
from tests.protocol.cluster.states import (
    TWO_NODES,
    heartbeat_sent_by,
    single_heartbeat,
    sync_request,
    syncing_node,
)
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, NODES, identity_row, known_row, record
from tests.protocol.states import hibernating_member, ready_node, waking_member

MINUTE = 60 * SECOND
CREATE_REQUEST = ms.CreateRequest(Attempt(1, coordinator="p2"), "myapp", "users", 3)


def node_that_has_retired_p2() -> ScriptedNode:
    """Return p1 after it has retired the live node p2, and has announced that."""
    node = syncing_node()
    node.receive_heartbeat("p2")
    node.step(ip.Retire, request=-1, peer="p2")
    node.advance(0)
    return node


def node_that_sees_p2_with_bare_majorities() -> ScriptedNode:
    """Return p1 when all nodes are live for it. p2 receives the heartbeats of p4 and p5, and its
    own reach p1 and p3. With p2 itself, that makes three of five in each direction."""
    node = syncing_node()
    node.receive_heartbeat("p2", reachable=("p4", "p5"))
    node.receive_heartbeat("p3", reachable=NODES)
    node.receive_heartbeat("p4", reachable=())
    node.receive_heartbeat("p5", reachable=())
    return node


# --- the contents of a heartbeat ------------------------------------------------------------------


def test_P62_heartbeat_and_sync_request_describe_the_store() -> None:
    """By these fields, peers notice if the store is replaced with an old copy. ``promised`` counts
    the store's promises, and ``trail`` has that count for each of its last earlier processes."""
    node = syncing_node(identity_row("p1", life=3, process="before", promised=7))
    store: dict[str, Any] = {
        "store": "s1",
        "life": 3,
        "whole": True,
        "process": node.state.process,
        "promised": 7,
        "trail": (rows.ProcessMark("before", promised=7),),
    }

    request = node.receive_heartbeat("p2").sent_one(ms.SyncRequest)
    heartbeat = heartbeat_sent_by(node)

    assert {field: getattr(request, field) for field in store} == store
    assert {field: getattr(heartbeat, field) for field in store} == store


def test_R45_heartbeat_says_how_to_reach_the_node_and_in_which_state_it_is() -> None:
    """Peers learn this only from the node's own heartbeats."""
    identity = identity_row("p1", decommissioning=True)
    node = syncing_node(identity, addresses=("here",), gateway="hp1:1", fingerprint=b"certificate")

    heartbeat = heartbeat_sent_by(node)

    assert heartbeat.addresses == ("here",)
    assert (heartbeat.gateway, heartbeat.fingerprint) == ("hp1:1", b"certificate")
    assert heartbeat.syncing
    assert heartbeat.decommissioning


def test_R45_heartbeat_lists_the_known_reachable_joining_and_retired_nodes() -> None:
    """Peers adopt the known and retired nodes. p5 is only in the settings, which never spread."""
    stored = known_row("p3", joined=False), rows.Retired("p4")
    node = syncing_node(*stored, cluster=TWO_NODES, known=NODES)
    node.receive_heartbeat("p2")

    heartbeat = heartbeat_sent_by(node)

    assert heartbeat.known == ("p1", "p2", "p3")
    assert heartbeat.reachable == ("p1", "p2")
    assert heartbeat.joining == ("p3",)
    assert heartbeat.retired == ("p4",)


def test_heartbeat_counts_a_starting_replica_against_the_free_slots() -> None:
    """Each replica that runs, or is about to, takes one slot of ``max_databases``."""
    node = waking_member("p1", max_databases=100)

    assert heartbeat_sent_by(node).room == 99


def test_R45_heartbeat_is_broadcast_once_in_each_health_interval() -> None:
    """Peers count the node as down after three intervals without one."""
    node = syncing_node(health_interval=10 * SECOND)

    for _ in range(2):
        assert not node.advance(10 * SECOND - 1).sent(ms.Heartbeat)
        assert node.advance(1).recipients(ms.Heartbeat) == [None]


# --- live nodes -----------------------------------------------------------------------------------


def test_R45_peer_is_down_after_three_missed_heartbeats_despite_other_messages() -> None:
    """Only heartbeats show that a node is live."""
    node = syncing_node()
    node.receive(single_heartbeat("p2"), sender="p2")

    node.advance(limits.HEALTH_MISSES * node.config.health_interval)
    node.receive(sync_request(), sender="p2")
    assert "p2" in heartbeat_sent_by(node).reachable

    node.advance(1)
    assert "p2" not in heartbeat_sent_by(node).reachable


@pytest.mark.parametrize(
    ("sender", "news", "eligible"),
    [
        pytest.param("p2", {}, True, id="nothing has changed"),
        pytest.param("p2", {"syncing": True}, False, id="p2 is syncing"),
        pytest.param("p2", {"reachable": ("p2", "p4", "p9")}, False, id="p2 hears one known peer"),
        pytest.param("p3", {"reachable": ("p1",)}, False, id="p3 no longer hears p2"),
    ],
)
def test_eligible_coordinator_is_synced_and_connected_to_a_majority_both_ways(
    sender: str, news: dict[str, Any], eligible: bool
) -> None:
    """Nobody should wait for a coordinator that promises nothing yet, or that is behind a one-way
    partition."""
    node = node_that_sees_p2_with_bare_majorities()

    node.receive_heartbeat(sender, **news)

    assert liveness.eligible(Turn(node.state, node.now), "p2") == eligible


def test_node_that_is_down_does_not_count_for_the_majority_of_a_coordinator() -> None:
    """The last heartbeat of p3 is too old to show that p2 still reaches it."""
    node = node_that_sees_p2_with_bare_majorities()

    node.peer_goes_down("p3")

    assert not liveness.eligible(Turn(node.state, node.now), "p2")


def test_message_from_the_nodes_own_peer_id_is_ignored() -> None:
    """A node handles its own messages within the step, so one from the network is not its own."""
    node = syncing_node()

    from_itself = node.receive(ms.DecommissionOrder(begin=True), sender="p1")
    from_a_peer = node.receive(ms.DecommissionOrder(begin=True), sender="p2")

    assert from_itself.is_empty
    assert from_a_peer.logged == ["decommission started"]


def test_workers_trust_the_newest_certificate_of_each_known_node() -> None:
    """A gateway is trusted only with the certificate in its node's signed heartbeat, also while
    that node is down. Workers are notified only of changes."""
    node = syncing_node()
    node.receive_heartbeat("p4", fingerprint=b"")
    node.receive_heartbeat("p3", fingerprint=b"p3")
    node.peer_goes_down("p3")

    first = node.receive_heartbeat("p2", fingerprint=b"p2 old")
    renewed = node.receive_heartbeat("p2", fingerprint=b"p2 new")
    unchanged = node.receive_heartbeat("p2", fingerprint=b"p2 new")
    withdrawn = node.receive_heartbeat("p2", fingerprint=b"")
    still_none = node.receive_heartbeat("p2", fingerprint=b"")

    assert first.action(fx.TrustGateways).fingerprints == (b"p2 old", b"p3")
    assert renewed.action(fx.TrustGateways).fingerprints == (b"p2 new", b"p3")
    assert withdrawn.action(fx.TrustGateways).fingerprints == (b"p3",)
    assert not (unchanged + still_none).actions(fx.TrustGateways)


# --- known nodes ----------------------------------------------------------------------------------


def test_P61_only_a_whole_store_introduces_other_nodes() -> None:
    """Otherwise the configuration of a new node would spread, and change the cluster's majorities.
    p5 stays joined although p2 says otherwise."""
    node = syncing_node(cluster=("p1", "p5"))

    node.receive_heartbeat("p2", whole=False, known=NODES, joining=("p4", "p5"))
    before = heartbeat_sent_by(node)
    node.receive_heartbeat("p2", whole=True, known=NODES, joining=("p4", "p5"))
    after = heartbeat_sent_by(node)

    assert (before.known, before.joining) == (("p1", "p2", "p5"), ("p2",))
    assert (after.known, after.joining) == (NODES, ("p4",))
    assert "p1" not in node.state.nodes


def test_P61_joined_node_stays_joined_when_its_store_is_no_longer_whole() -> None:
    """It may have taken part in decisions with the store that it has lost."""
    node = syncing_node()

    node.receive_heartbeat("p5", whole=False)

    assert heartbeat_sent_by(node).joining == ()


@pytest.mark.parametrize(
    ("store", "life", "expected"),
    [
        pytest.param("s3", 2, known_row("p3", life=2), id="the same store"),
        pytest.param("", 2, known_row("p3", life=2), id="no store"),
        pytest.param("z", 1, known_row("p3", life=2), id="an earlier life"),
        pytest.param("a", 3, rows.Known("p3", True, store="a", life=3), id="a later life"),
        pytest.param("a", 2, rows.Known("p3", True, store="", life=3), id="same life, lower id"),
        pytest.param("z", 2, rows.Known("p3", True, store="", life=3), id="same life, higher id"),
    ],
)
@pytest.mark.parametrize("joined_here", [True, False], ids=["joined for p1", "joined for p2"])
def test_P62_newest_store_of_a_peer_wins_and_two_stores_of_one_life_are_both_invalid(
    store: str, life: int, expected: rows.Known, joined_here: bool
) -> None:
    """Nobody can say which of two stores of one life is the later one, so p3 must begin a new life.
    It counts as joined if either p1 or p2 knows that it has."""
    node = syncing_node(known_row("p3", store="s3", life=2, joined=joined_here))
    node.receive_heartbeat("p2", joining=("p3",))
    named = (
        ms.KnownNode("p1", "s1", life=1, joined=True),
        ms.KnownNode("p3", store, life, joined=not joined_here),
    )

    node.sync_with("p2", known=named)

    assert node.state.nodes["p3"] == expected


def test_P11_coordinator_adds_and_queries_only_the_new_nodes_that_a_response_names() -> None:
    """A majority is counted over all nodes that any voter knows, or two majorities might not
    intersect. A retired node does not come back that way."""
    node = ready_node("p1", rows.Retired("p6"))
    request = node.client_requests().sent_one(ms.CreateRequest)
    named = tuple(
        ms.KnownNode(peer, store="", life=0, joined=False)
        for peer in ("p1", "p2", "p6", "p7", "p8")
    )

    response = ms.CreateResponse(request.attempt, "myapp", "users", 3, "denied", known=named)
    effects = node.receive(response, sender="p3")

    assert effects.recipients(ms.CreateRequest) == ["p7", "p8"]
    assert heartbeat_sent_by(node).joining == ("p7", "p8")


def test_P11_coordinator_that_was_never_heard_from_gets_a_heartbeat_before_the_response() -> None:
    """The coordinator p2 may not know p1, and it ignores the responses of unknown nodes."""
    node = syncing_node()

    effects = node.receive(CREATE_REQUEST, sender="p3")

    sent = [(to, type(message)) for to, message in effects.messages]
    assert sent == [("p2", ms.Heartbeat), ("p2", ms.CreateResponse)]


@pytest.mark.parametrize(
    ("known", "recipients"),
    [(("p1", "p2", "p3", "p4"), ["p2"]), (NODES, [])],
    ids=["p2 does not know p5", "p2 knows all nodes"],
)
def test_P11_coordinator_gets_a_heartbeat_with_the_response_only_if_it_knows_fewer_nodes(
    known: tuple[str, ...], recipients: list[str]
) -> None:
    """A coordinator ignores the nodes that it does not know, and the heartbeat introduces them."""
    node = syncing_node()
    node.receive_heartbeat("p2", known=known, reachable=())

    effects = node.receive(CREATE_REQUEST, sender="p3")

    assert effects.recipients(ms.Heartbeat) == recipients


@pytest.mark.parametrize(
    ("peer", "life", "counts"),
    [
        pytest.param("p1", 1, True, id="this node"),
        pytest.param("p2", 1, False, id="a lost store"),
        pytest.param("p2", 2, True, id="the known store"),
        pytest.param("p2", 3, True, id="a newer store"),
        pytest.param("p3", 1, False, id="a retired node"),
    ],
)
def test_P62_P64_responses_of_a_lost_store_or_a_retired_node_do_not_count(
    peer: str, life: int, counts: bool
) -> None:
    """The promises of such a response are gone with the store or the node, so no later majority
    would find them."""
    node = syncing_node(known_row("p2", life=2), known=NODES)
    node.step(ip.Retire, request=-1, peer="p3")

    assert known_nodes.counts(Turn(node.state, node.now), peer, life) == counts


def test_P64_full_cluster_admits_only_nodes_that_it_already_knows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The number of nodes is bounded, and p4 has its place from the settings. The rejection of p3
    is logged once, so that its heartbeats cannot fill the log."""
    monkeypatch.setattr(limits, "KNOWN_NODES", 3)
    node = syncing_node(cluster=("p1",), known=("p1", "p4"))
    node.receive_heartbeat("p2")

    rejected = node.receive_heartbeat("p3")
    rejected_again = node.receive_heartbeat("p3")
    node.receive_heartbeat("p4")

    assert rejected.logged == ["node not admitted"]
    assert not rejected.messages
    assert rejected_again.is_empty
    assert heartbeat_sent_by(node).reachable == ("p1", "p2", "p4")


def test_P60_heartbeat_of_another_cluster_retires_no_node_and_is_logged_once() -> None:
    """Two clusters must never merge, and foreign heartbeats must not fill the log."""
    node = syncing_node()

    first = node.receive_heartbeat("p2", cluster="another", retired=NODES)
    second = node.receive_heartbeat("p2", cluster="another", retired=NODES)

    assert first.logged == ["heartbeat refused"]
    assert first.writes == first.all_actions == first.messages == []
    assert second.is_empty


# --- retired nodes --------------------------------------------------------------------------------


def test_P64_retirement_takes_effect_and_is_announced_at_once() -> None:
    """Other nodes and databases wait for the retirement, and the retired node's gateway must no
    longer be trusted."""
    node = syncing_node()
    node.receive_heartbeat("p2", fingerprint=b"p2")

    effects = node.step(ip.Retire, request=-1, peer="p2")

    assert effects.action(fx.TrustGateways) == fx.TrustGateways(worker=None, fingerprints=())
    assert not liveness.is_live(Turn(node.state, node.now), "p2")
    assert node.advance(0).sent_one(ms.Heartbeat).retired == ("p2",)


def test_P64_retirement_that_is_known_already_is_not_announced_again() -> None:
    """Every heartbeat lists it, so the nodes would answer each other's heartbeats for ever."""
    node = node_that_has_retired_p2()

    node.receive_heartbeat("p3", retired=("p2",))

    assert not node.advance(0).sent(ms.Heartbeat)


def test_P64_retired_node_is_ignored() -> None:
    """It no longer belongs to the cluster, so it can neither retire others nor give orders."""
    node = node_that_has_retired_p2()

    assert node.receive_heartbeat("p2", retired=("p3",)).is_empty
    assert node.receive(ms.DecommissionOrder(begin=True), sender="p2").is_empty


def test_P64_node_halts_even_if_a_retired_node_reports_its_retirement() -> None:
    """If two nodes retire each other, at most one may go on."""
    node = node_that_has_retired_p2()

    effects = node.receive_heartbeat("p2", retired=("p1",))

    assert effects.actions(fx.Halt)


def test_P64_retirements_are_accepted_from_any_node_of_the_cluster() -> None:
    """Retirement needs no majority, and the set only grows. So it is adopted even from a joining
    node, and even for the unknown p9."""
    node = syncing_node()

    node.receive_heartbeat("p2", whole=False, retired=("p3", "p4", "p9"))

    assert heartbeat_sent_by(node).retired == ("p3", "p4", "p9")


def test_P64_node_known_only_from_the_settings_can_be_retired() -> None:
    """It counts for majorities, and the settings must not bring it back at the next start."""
    node = syncing_node(cluster=("p1",), known=NODES)

    node.step(ip.Retire, request=-1, peer="p5")
    node.boot()

    assert node.state.known == ("p1", "p2", "p3", "p4")


@pytest.mark.parametrize(
    ("members", "candidates", "lost"),
    [
        pytest.param(("p1", "p2"), (), True, id="one of two is left"),
        pytest.param(("p1", "p2", "p3"), (), False, id="two of three are left"),
        pytest.param(("p1", "p2"), ("p3",), True, id="one of two and a candidate are left"),
        pytest.param(("p1",), ("p2",), False, id="only a candidate is retired"),
    ],
)
def test_quorum_is_lost_when_the_unretired_members_are_no_majority(
    members: tuple[str, ...], candidates: tuple[str, ...], lost: bool
) -> None:
    """A retired node never returns, so the database can never serve again. A candidate has not
    joined the Raft group, and does not count."""
    node = node_that_has_retired_p2()
    database = record(members=members, candidates=candidates)

    assert known_nodes.quorum_lost(node.state, database) == lost


def test_P50_repairs_resume_as_soon_as_a_peer_no_longer_reaches_the_retired_node() -> None:
    """A member is replaced only once a majority cannot reach it, so the repair may have waited for
    this very heartbeat. That p2 has lost p4, which is not retired, starts nothing."""
    node = syncing_node()
    node.receive_heartbeat("p2", reachable=NODES)
    node.step(ip.Retire, request=-1, peer="p5")

    node.receive_heartbeat("p2", reachable=("p1", "p2", "p3", "p5"))
    assert node.time_until("repairs") is None

    node.receive_heartbeat("p2", reachable=("p1", "p2", "p3"))
    assert node.time_until("repairs") == 0


# --- planned stops --------------------------------------------------------------------------------


def test_R68_node_that_is_told_to_stop_announces_its_absence_at_once() -> None:
    """The other nodes then wait for it, instead of replacing its replicas."""
    node = syncing_node(maintenance=MINUTE)
    assert heartbeat_sent_by(node).away == 0

    effects = node.step(ip.Stopping)

    assert effects.sent_one(ms.Heartbeat).away == MINUTE


def test_R68_absence_counts_from_the_last_heartbeat_and_is_relayed_with_the_time_left() -> None:
    """p2 must not be replaced while it may still be back in time. A node that has restarted has
    forgotten the announcement, so the others repeat it."""
    node = syncing_node()
    node.receive(single_heartbeat("p2", away=MINUTE), sender="p2")
    node.advance(SECOND)
    node.receive(single_heartbeat("p2", away=MINUTE), sender="p2")

    node.advance(MINUTE - 1)
    assert maintenance.expected(Turn(node.state, node.now), "p2")
    assert heartbeat_sent_by(node).awaited == (ms.AwayNode("p2", left=1),)

    node.advance(1)
    assert not maintenance.expected(Turn(node.state, node.now), "p2")
    assert heartbeat_sent_by(node).awaited == ()


def test_R68_absence_ends_with_a_heartbeat_that_announces_none() -> None:
    """The peer is back, so a later failure is not a planned stop."""
    node = syncing_node()
    node.receive_heartbeat("p2", away=MINUTE)

    node.receive_heartbeat("p2", away=0)

    assert not node.state.away


def test_R68_relayed_absence_is_accepted_only_for_a_known_peer_that_was_never_heard_from() -> None:
    """A restarted node trusts such reports only until it has a heartbeat from the node itself,
    as it has from p3. p9 is no node of the cluster."""
    node = syncing_node()
    node.peer_goes_down("p3")
    awaited = tuple(ms.AwayNode(peer, left=MINUTE) for peer in ("p3", "p5", "p9"))

    node.receive_heartbeat("p2", awaited=awaited)

    assert list(node.state.away) == ["p5"]
    assert heartbeat_sent_by(node).awaited == (ms.AwayNode("p5", left=MINUTE),)


def test_R68_longest_reported_absence_of_a_peer_wins() -> None:
    """A node must not be replaced while, by any report, it may still be back in time."""
    node = syncing_node()

    for left in (5 * SECOND, 9 * SECOND, 7 * SECOND):
        node.receive_heartbeat("p2", awaited=(ms.AwayNode("p3", left),))

    assert heartbeat_sent_by(node).awaited == (ms.AwayNode("p3", left=9 * SECOND),)


# --- decommissioning ------------------------------------------------------------------------------


def test_R68_peer_is_decommissioning_while_its_last_heartbeat_says_so() -> None:
    """Only the node itself declares that, so that no two nodes can disagree."""
    node = syncing_node()
    assert not maintenance.is_decommissioning(Turn(node.state, node.now), "p2")

    node.receive_heartbeat("p2", decommissioning=True)
    node.peer_goes_down("p2")
    assert maintenance.is_decommissioning(Turn(node.state, node.now), "p2")

    node.receive_heartbeat("p2", decommissioning=False)
    assert not maintenance.is_decommissioning(Turn(node.state, node.now), "p2")


@pytest.mark.parametrize("begin", [True, False], ids=["begin", "cancel"])
def test_R68_decommission_order_is_passed_to_the_peer_unless_it_is_down(begin: bool) -> None:
    """Only the node itself can declare its decommissioning, so it has to be reachable."""
    node = ready_node("p1")

    while_live = node.step(ip.Decommission, request=-1, peer="p2", begin=begin)
    node.peer_goes_down("p2")
    while_down = node.step(ip.Decommission, request=-2, peer="p2", begin=begin)

    assert while_live.messages == [("p2", ms.DecommissionOrder(begin))]
    assert while_down.action(fx.Answer).problem == "rejected"
    assert not while_down.messages


def test_R68_decommission_is_announced_at_once() -> None:
    """The other nodes take over its replicas only when its heartbeat tells them."""
    node = hibernating_member("p1")

    effects = node.step(ip.Decommission, request=-1, peer="p1", begin=True)

    assert effects.logged == ["decommission started"]
    assert node.advance(0).sent_one(ms.Heartbeat).decommissioning


@pytest.mark.parametrize("begin", [True, False], ids=["begun already", "never begun"])
def test_R68_decommission_order_that_changes_nothing_is_not_logged(begin: bool) -> None:
    """An operator may repeat an order, and nothing has begun or ended then."""
    node = ready_node("p1", identity_row("p1", decommissioning=begin))

    effects = node.step(ip.Decommission, request=-1, peer="p1", begin=begin)

    assert not effects.logged


@pytest.mark.parametrize(
    ("peer", "begin", "text"),
    [
        pytest.param("p1", True, "is a member of 1 database;", id="begin on a member"),
        pytest.param("p4", False, "0 databases, and keeps them", id="cancel on an empty node"),
    ],
)
def test_R68_answer_to_a_decommission_order_counts_the_nodes_databases(
    peer: str, begin: bool, text: str
) -> None:
    """The operator learns how many replicas have to move, or now stay."""
    node = hibernating_member("p1")

    effects = node.step(ip.Decommission, request=-1, peer=peer, begin=begin)

    assert text in effects.action(fx.Answer).detail


def test_R68_cancelled_decommission_adopts_the_databases_assigned_meanwhile() -> None:
    """A node that is being decommissioned takes no new replica. After the cancellation it must
    catch up, because the record still names it."""
    node = ready_node("p1")
    node.receive(ms.DecommissionOrder(begin=True), sender="p2")

    nominated = record(phase="active", members=("p2", "p3"), candidates=("p1",))
    node.receive(ms.RecordUpdate(nominated), sender="p2")
    assert DATABASE not in node.state.replicas

    node.receive(ms.DecommissionOrder(begin=False), sender="p2")
    assert DATABASE in node.state.replicas


# --- twins: two processes under one peer id -------------------------------------------------------


@pytest.mark.parametrize(
    ("processes", "reported"),
    [
        pytest.param(["a", "b"], False, id="a restart"),
        pytest.param(["a", "b", "c"], False, id="two restarts"),
        pytest.param(["a", "b", "a"], True, id="the former is back"),
        pytest.param(["a", "b", "b", "a"], True, id="the former is back later"),
        pytest.param(["a", "b", "c", "b"], True, id="the former is back after two restarts"),
    ],
)
@pytest.mark.parametrize("whole", [True, False], ids=["whole store", "new store"])
def test_P63_twin_is_reported_when_a_former_process_of_a_peer_reappears(
    processes: list[str], reported: bool, whole: bool
) -> None:
    """Two processes under one peer id never receive each other's heartbeats, so a third node has to
    tell them. A new process alone is only a restart."""
    node = syncing_node()
    *earlier, last = processes
    for process in earlier:
        node.receive_heartbeat("p2", process=process, whole=whole)

    effects = node.receive_heartbeat("p2", process=last, whole=whole)

    assert effects.sent(ms.Twin) == ([ms.Twin("p2", process=last, twin="")] if reported else [])


@pytest.mark.parametrize(
    ("twins", "reported"),
    [
        pytest.param(["", "b"], True, id="a first twin"),
        pytest.param(["", "b", "b"], False, id="the same twin again"),
        pytest.param(["b", "c"], True, id="another twin"),
        pytest.param(["b", ""], False, id="no twin any more"),
    ],
)
@pytest.mark.parametrize("whole", [True, False], ids=["whole store", "new store"])
def test_P63_twin_is_reported_when_a_process_of_a_peer_names_a_new_one(
    twins: list[str], reported: bool, whole: bool
) -> None:
    """The process whose id is in the heartbeat's field ``twin`` has to stop. It does not receive
    that heartbeat itself, so p1 reports it, but not again while the field stays the same."""
    node = syncing_node()
    *earlier, last = twins
    for twin in earlier:
        node.receive_heartbeat("p2", process="a", twin=twin, whole=whole)

    effects = node.receive_heartbeat("p2", process="a", twin=last, whole=whole)

    assert effects.sent(ms.Twin) == ([ms.Twin("p2", process="a", twin=last)] if reported else [])


def test_P63_report_of_another_peers_twin_or_of_the_own_process_is_ignored() -> None:
    """Neither shows that another process runs as p1."""
    node = syncing_node()
    own = node.state.process

    assert node.receive(ms.Twin("p3", process="a", twin=own), sender="p2").is_empty
    assert node.receive(ms.Twin("p1", process=own, twin="a"), sender="p2").is_empty


def test_P63_process_names_each_reported_twin_once_and_keeps_running() -> None:
    """The report may stem from a late heartbeat of a dead predecessor, so p1 only announces the
    other process as its twin. If that process is alive, it stops when it learns of this."""
    node = syncing_node()

    first = node.receive(ms.Twin("p1", process="a", twin="b"), sender="p2")
    repeated = node.receive(ms.Twin("p1", process="a", twin="b"), sender="p2")
    another = node.receive(ms.Twin("p1", process="b", twin="a"), sender="p2")

    assert first.sent_one(ms.Heartbeat).twin == "a"
    assert repeated.is_empty
    assert another.sent_one(ms.Heartbeat).twin == "b"
    assert not (first + another).actions(fx.Halt)


@pytest.mark.parametrize("twin", ["a", "b"], ids=["reported before", "not reported before"])
def test_P63_process_that_its_twin_names_sends_a_last_heartbeat_and_halts(twin: str) -> None:
    """Another process under the id p1 has announced this one as its twin, so it was alive after
    this one started. This one announces the other in return, so that both stop."""
    node = syncing_node()
    node.receive(ms.Twin("p1", process="a", twin=""), sender="p2")

    effects = node.receive(ms.Twin("p1", process=twin, twin=node.state.process), sender="p2")

    assert effects.sent_one(ms.Heartbeat).twin == twin
    assert effects.actions(fx.Halt)
