"""What a heartbeat contains, and how it changes which nodes are known, live and trusted (P60–P64,
R68)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import known_nodes, liveness, maintenance
from protocol.limits import SECOND
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt
from tests.protocol.bench import (
    ALL,
    CONFIG,
    ID,
    IDENTITY,
    Bench,
    known,
    peers,
    record,
    replica_rows,
    sync_request,
)
from tests.protocol.circumstances import (
    HOUR,
    down,
)
from tests.protocol.moments import (
    Change,
    peer,
)

THRESHOLD = limits.HEALTH_MISSES * CONFIG.health_interval


def test_R45_P62_heartbeat_and_sync_request_describe_the_node_and_its_store() -> None:
    reached: dict[str, Any] = {"addresses": ("here",), "gateway": "hp1:1", "fingerprint": b"1"}
    stored = (
        evolve(IDENTITY, life=3, decommissioning=True),
        known("p3", joined=False),
        rows.Retired("p4"),
    )
    bench = Bench(
        *stored,
        *replica_rows(phase="active"),
        others="2",
        known=ALL,
        maintenance=9,
        **reached,
    )
    bench.state.awake.add(ID)
    store: dict[str, Any] = {"store": "s1", "life": 3, "promised": 7, "trail": (("before", 7),)}
    store["process"] = bench.state.process
    solicit = bench.heartbeats("2").first(ms.SyncRequest)
    assert solicit == evolve(solicit, whole=True, **store)
    beat = bench.beat()
    assert beat == evolve(beat, whole=True, syncing=True, decommissioning=True, **store, **reached)
    assert (beat.known, beat.reachable) == (peers("123"), peers("12"))
    assert (beat.joining, beat.retired) == (("p3",), ("p4",))
    assert (beat.room, beat.away) == (CONFIG.max_databases - 1, 0)
    assert bench.does(ip.Stopping).first(ms.Heartbeat).away == 9


def test_R45_peer_is_down_after_three_missed_heartbeats_despite_other_messages() -> None:
    bench = Bench().heartbeats("2").waits(THRESHOLD)
    assert bench.due("heartbeat") == CONFIG.health_interval
    assert "p2" in bench.gets(sync_request()).beat().reachable
    assert "p2" not in bench.waits(1).beat().reachable


def test_eligible_coordinator_is_synced_and_connected_to_a_majority_both_ways() -> None:
    def eligible(receives: str, *changes: Change, **fields: Any) -> bool:
        bench = (
            Bench()
            .heartbeats("3")
            .heartbeats("45", reachable=())
            .heartbeats("2", reachable=peers(receives), **fields)
        )
        return liveness.eligible(bench.having(*changes).turn, "p2")

    assert eligible("45")
    assert not eligible("249")
    assert not eligible("45", syncing=True)
    assert not eligible("45", down("p3"))
    assert not eligible("45", peer("p3", reachable={"p1"}))


def test_P61_only_a_whole_store_introduces_nodes_and_a_joined_node_stays_joined() -> None:
    bench, names = Bench(others="5"), {"known": ALL, "joining": peers("45")}
    beat = bench.heartbeats("2", whole=False, **names).beat()
    assert (beat.known, beat.joining) == (peers("125"), ("p2",))
    beat = bench.heartbeats("2", **names).heartbeats("5", whole=False).beat()
    assert (beat.known, beat.joining) == (ALL, ("p4",))
    assert "p1" not in bench.state.nodes


@pytest.mark.parametrize(
    ("store", "life", "row"),
    [
        ("s3", 2, known("p3", life=2)),
        ("", 2, known("p3", life=2)),
        ("z", 1, known("p3", life=2)),
        ("a", 3, rows.Known("p3", True, "a", 3)),
        ("a", 2, rows.Known("p3", True, "", 3)),
        ("z", 2, rows.Known("p3", True, "", 3)),
    ],
)
@pytest.mark.parametrize("joined", [True, False])
def test_P62_newest_store_of_a_peer_wins_and_two_stores_of_one_life_are_both_invalid(
    store: str, life: int, row: rows.Known, joined: bool
) -> None:
    bench = Bench(known("p3", life=2, joined=joined))
    named = ms.KnownNode("p1", "s1", 1, True), ms.KnownNode("p3", store, life, not joined)
    assert bench.merges("2", known=named).state.nodes["p3"] == row


def test_P11_adding_known_nodes_returns_only_the_new_ones() -> None:
    bench = Bench(rows.Retired("p6"))
    named = tuple(ms.KnownNode(name, "", 0, False) for name in peers("12678"))
    assert known_nodes.add_known(bench.turn, named) == peers("78")
    assert known_nodes.joined(bench.turn) == {*peers("2345")}


@pytest.mark.parametrize(
    ("name", "life", "counts"),
    [("p1", 1, True), ("p2", 1, False), ("p2", 2, True), ("p2", 3, True), ("p3", 1, False)],
)
def test_P62_P64_responses_of_a_lost_store_or_a_retired_node_do_not_count(
    name: str, life: int, counts: bool
) -> None:
    bench = Bench(known("p2", life=2), known=ALL).does(ip.Retire, -1, "p3")
    assert known_nodes.counts(bench.turn, name, life) == counts


def test_P64_full_cluster_admits_only_nodes_that_it_already_knows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "KNOWN_NODES", 3)
    bench = Bench(others="", known=peers("14"))
    assert bench.heartbeats("23").emitted == {"node not admitted"}
    assert not bench.take().emitted
    assert bench.heartbeats("4").beat().reachable == peers("124")


def test_P60_heartbeat_of_another_cluster_retires_no_node_and_is_logged_once() -> None:
    bench = Bench().heartbeats("2", cluster="another", retired=ALL)
    assert bench.emitted == {"heartbeat refused"}
    assert not bench.take().emitted


def test_P64_retired_node_is_ignored_unless_it_reports_this_nodes_retirement() -> None:
    bench = Bench().heartbeats("2").does(ip.Retire, -1, "p2")
    assert bench.waits(0).first(ms.Heartbeat).retired == ("p2",)
    assert not liveness.is_live(bench.turn, "p2")
    assert not bench.heartbeats("2", retired=("p3",)).emitted
    assert not bench.gets(ms.DecommissionOrder(True)).emitted
    assert bench.heartbeats("3", retired=("p2",)).due("heartbeat"), "old news are not hurried"
    assert "Halt" in bench.heartbeats("2", retired=("p1",)).emitted


def test_message_from_the_nodes_own_peer_id_is_ignored() -> None:
    assert not Bench().gets(ms.DecommissionOrder(True), "p1").emitted


@pytest.mark.parametrize(
    ("digits", "beyond"), [("12", True), ("123", False), ("12+3", True), ("1+2", False)]
)
def test_quorum_is_lost_when_the_unretired_members_are_no_majority(
    digits: str, beyond: bool
) -> None:
    state = Bench().does(ip.Retire, -1, "p2").state
    assert known_nodes.quorum_lost(state, record(digits)) == beyond


def test_workers_trust_the_newest_certificate_of_each_known_node() -> None:
    bench = Bench().heartbeats("4").heartbeats("3", fingerprint=b"3").waits(HOUR)
    for shown, believed in ((b"a", (b"3", b"a")), (b"b", (b"3", b"b")), (b"", (b"3",))):
        assert (
            bench.heartbeats("2", fingerprint=shown).first(fx.TrustGateways).fingerprints
            == believed
        )
        assert "TrustGateways" not in bench.take().emitted
    assert bench.does(ip.Retire, -1, "p3").first(fx.TrustGateways) == fx.TrustGateways(None, ())


def test_P50_repairs_resume_as_soon_as_a_peer_no_longer_reaches_the_retired_node() -> None:
    bench = Bench().heartbeats("2").does(ip.Retire, -1, "p5")
    assert bench.heartbeats("2", reachable=peers("1235")).due("repairs") is None
    assert bench.heartbeats("2", reachable=peers("123")).due("repairs") == 0


def test_P11_coordinator_that_knows_fewer_nodes_gets_a_heartbeat_first() -> None:
    bench, request = Bench(), ms.CreateRequest(Attempt(1, "p2"), "myapp", "users", 3)
    assert [*map(type, bench.gets(request, "p3").sent(object))] == [ms.Heartbeat, ms.CreateResponse]
    assert bench.heartbeats("2", known=ALL[:4]).gets(request, "p3").recipients(ms.Heartbeat) == [
        "p2"
    ]
    assert (
        not bench.heartbeats("2", known=ALL, reachable=())
        .gets(request, "p3")
        .recipients(ms.Heartbeat)
    )


def test_R68_announced_absence_counts_from_the_last_heartbeat_and_is_relayed_with_the_time_left() -> (
    None
):
    bench = Bench().heartbeats("2", away=HOUR).waits(SECOND).heartbeats("2", away=HOUR)
    assert bench.waits(HOUR - 1).beat().awaited == (("p2", 1),)
    assert maintenance.expected(bench.turn, "p2")
    assert not maintenance.expected(bench.waits(1).turn, "p2")


def test_R68_longest_reported_absence_of_a_peer_wins() -> None:
    bench = Bench()
    for left in (5, 9, 7):
        bench.heartbeats("2", awaited=(ms.AwayNode("p3", left),))
    assert bench.beat().awaited == (("p3", 9),)


def test_R68_peer_is_decommissioning_while_its_last_heartbeat_says_so() -> None:
    bench = Bench()
    assert not maintenance.is_decommissioning(bench.turn, "p2")
    for begin in (True, False):
        bench.heartbeats("2", decommissioning=begin).does(ip.Decommission, -1, "p2", begin)
        assert bench.effects.sends == (fx.Send("p2", ms.DecommissionOrder(begin)),)
        assert maintenance.is_decommissioning(bench.waits(HOUR).turn, "p2") == begin
        assert bench.does(ip.Decommission, -1, "p2", begin).first(fx.Answer).problem == "rejected"


def test_R68_cancelled_decommission_adopts_the_databases_assigned_meanwhile() -> None:
    bench = Bench().synced().gets(ms.DecommissionOrder(True))
    assert not bench.gets(ms.RecordUpdate(record("23+1", phase="active"))).state.replicas
    assert bench.gets(ms.DecommissionOrder(False)).state.replicas


@pytest.mark.parametrize(
    ("beats", "reported"),
    [
        ("a b", False),
        ("a b c", False),
        ("a b a", True),
        ("a b b a", True),
        ("a b c b", True),
        ("a ab", True),
        ("a ab ab", False),
        ("ab ac", True),
        ("ab a", False),
    ],
)
@pytest.mark.parametrize("whole", [True, False])
def test_P63_twin_is_reported_when_an_old_process_reappears_or_names_a_new_twin(
    beats: str, reported: bool, whole: bool
) -> None:
    """Each word is a heartbeat. In ``ab``, process a names process b as its twin."""
    bench, word = Bench(), ""
    for word in beats.split():
        bench.heartbeats("2", process=word[0], twin=word[1:], whole=whole)
    expected = (ms.Twin("p2", word[0], word[1:]),) if reported else ()
    assert bench.effects.broadcasts == expected


def test_P63_process_halts_only_when_its_twin_names_it() -> None:
    bench = Bench()
    own = bench.state.process
    assert not bench.gets(ms.Twin("p3", "a", own)).emitted
    assert not bench.gets(ms.Twin("p1", own, "a")).emitted
    for other, named in ("ab", "ba"):
        assert bench.gets(ms.Twin("p1", other, named)).emitted == {"Heartbeat"}
        assert bench.first(ms.Heartbeat).twin == other
    assert "Halt" in bench.gets(ms.Twin("p1", "c", own)).emitted


def test_P64_retirements_are_accepted_from_any_node_of_the_cluster() -> None:
    assert Bench().heartbeats("2", retired=peers("349"), whole=False).beat().retired == peers("349")


def test_P64_node_known_only_from_the_settings_can_be_retired() -> None:
    assert Bench(others="", known=ALL).does(ip.Retire, -1, "p5").restarted().state.known == ALL[:4]


def test_R68_relayed_absence_is_ignored_for_a_peer_that_this_process_has_seen() -> None:
    bench = Bench().heartbeats("3").waits(HOUR).heartbeats("2", awaited=(ms.AwayNode("p3", HOUR),))
    assert not maintenance.expected(bench.turn, "p3")
