"""Retiring a node (P64), and the size of heartbeats, which is bounded and does not depend on the
number of databases (R7)."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.cluster import directory_sync, known_nodes, liveness
from protocol.config import Config
from protocol.limits import SECOND
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import Heartbeat, RecordUpdate
from protocol.wire.records import Attempt, Creation, Member, Record, Stamp, Version
from tests.protocol.several import Several, only


def formed(count: int = 3, rf: int = 1) -> Several:
    world = Several(count, rf)
    world.run(2 * SECOND)
    assert world.syncing() == set()
    return world


def test_P64_retired_node_stops_counting_towards_majorities_on_all_nodes() -> None:
    world = formed(4)
    for peer in ("p3", "p4"):
        world.crash(peer)
    world.run(5 * SECOND)
    request = world.query("p1")
    world.run(12 * SECOND)
    assert world.problem(request) not in (None, "not-a-member"), "two of four are no majority"
    answer = world.retire("p1", "p4")
    assert answer.problem is None
    assert "3 nodes are known; no database had a member there" in answer.detail
    world.run(2 * SECOND)
    assert world.state("p2").known == ("p1", "p2", "p3")
    request = world.query("p1")
    world.run(5 * SECOND)
    assert world.problem(request) in (None, "not-a-member")


def test_P64_retirement_reports_how_many_databases_had_a_member_there() -> None:
    world = formed(3, 3)
    world.query("p1", "users")
    world.query("p1", "books")
    world.run(3 * SECOND)
    world.crash("p3")
    assert world.retire("p2", "p3").detail.endswith("databases with a member there: 2")


def test_P64_retirement_survives_restarts_and_is_final() -> None:
    world = formed()
    world.crash("p3")
    assert world.retire("p1", "p3").problem is None
    world.run(2 * SECOND)
    for peer in ("p1", "p2"):
        world.crash(peer)
        world.boot(peer)
    world.run(7 * SECOND)
    assert world.syncing() == set()
    world.boot("p3")
    world.run(3 * SECOND)
    assert "an operator retired this node" in world.halted["p3"]
    assert world.state("p1").known == world.state("p2").known == ("p1", "p2")
    assert "was retired before" in world.retire("p2", "p3").detail


def test_P64_retired_node_stays_retired_with_an_empty_store() -> None:
    world = formed()
    world.crash("p3")
    world.retire("p1", "p3")
    world.run(2 * SECOND)
    world.machines["p3"].rows.clear()
    world.boot("p3")
    world.run(3 * SECOND)
    assert set(world.halted) == {"p3"}
    assert world.state("p2").known == ("p1", "p2")


def test_P64_retiring_oneself_or_an_unknown_node_is_rejected_with_the_reason() -> None:
    world = formed()
    itself, unknown = world.retire("p1", "p1"), world.retire("p1", "p9")
    assert (itself.problem, unknown.problem) == ("rejected", "rejected")
    assert "does not retire itself" in itself.detail
    assert "p9 is not a known node; the nodes are p1, p2, p3" in unknown.detail
    assert world.state("p1").retired == set()


def test_P64_concurrent_retirements_converge() -> None:
    world = formed(5)
    for peer in ("p4", "p5"):
        world.crash(peer)
    world.partition("p1")
    world.retire("p1", "p4")
    world.retire("p2", "p5")
    world.retire("p3", "p4")
    world.run(3 * SECOND)
    world.cut.clear()
    world.run(3 * SECOND)
    assert {world.state(peer).known for peer in ("p1", "p2", "p3")} == {("p1", "p2", "p3")}


def test_P64_stale_peer_does_not_reintroduce_a_retired_node() -> None:
    """The peer's response to a creation names the nodes that it counts, and p4 is still among
    them."""
    world = formed(4)
    world.crash("p4")
    world.lose = only(Heartbeat, "p3")
    world.retire("p1", "p4")
    world.query("p1")
    world.run(SECOND)
    assert "p4" in world.state("p3").known
    assert "p4" not in world.state("p1").known


@pytest.mark.parametrize("count", [2, 3])
def test_P64_at_most_one_of_two_nodes_that_retire_each_other_keeps_running(count: int) -> None:
    world = formed(count)
    world.partition("p1")
    world.retire("p1", "p2")
    world.retire("p2", "p1")
    world.run(2 * SECOND)
    world.cut.clear()
    world.run(3 * SECOND)
    assert set(world.halted) & {"p1", "p2"}
    alive = {peer for peer, machine in world.machines.items() if machine.node is not None}
    assert {world.state(peer).known for peer in alive} <= {tuple(sorted(alive))}


def test_syncing_node_recovers_once_the_lost_majority_is_retired() -> None:
    world = formed(5)
    for peer in world.machines:
        world.crash(peer)
    world.boot("p2")
    world.run(10 * SECOND)
    assert world.syncing() == {"p2"}
    for dead in ("p1", "p3", "p4", "p5"):
        assert world.retire("p2", dead).problem is None
    assert world.syncing() == set()
    request = world.query("p2")
    world.run(5 * SECOND)
    assert world.problem(request) is None


def test_P64_injected_bug_is_detected_when_retirements_do_not_spread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    admit = known_nodes.admit
    monkeypatch.setattr(
        known_nodes,
        "admit",
        lambda turn, sender, beat: admit(turn, sender, evolve(beat, retired=())),
    )
    for proof in (
        test_P64_retired_node_stops_counting_towards_majorities_on_all_nodes,
        test_P64_retirement_survives_restarts_and_is_final,
    ):
        with pytest.raises((AssertionError, KeyError)):
            proof()


# --- heartbeats -----------------------------------------------------------------------------------


def beat_of(world: Several, peer: str) -> bytes:
    return codec.encode(liveness.heartbeat(Turn(world.state(peer), world.now)))


def record(n: int, store: str = "aa") -> Record:
    member = Member("p1", "127.0.0.1", 7001)
    creation = Creation(f"{store}-{n}-bb", "myapp", f"db{n}", 1, (member,), Attempt(1, "p1"))
    return Record(creation, Version(1, 1, 0, "aa"), "hibernating", (member,), Stamp(1, 0, 0))


def test_R7_heartbeat_size_is_the_same_with_a_thousand_databases() -> None:
    world = formed()
    before = len(beat_of(world, "p2"))
    for n in range(1, 1001):
        world.step("p2", ip.Received, sender="p1", message=RecordUpdate(record(n)))
    assert len(world.state("p2").records) == 1000
    assert len(beat_of(world, "p2")) == before


def test_P64_heartbeat_of_the_largest_cluster_fits_into_a_message() -> None:
    def name(n: int) -> str:
        return f"12D3KooW{n:044d}"

    state = NodeState(Config(name(0)))
    turn = Turn(state, 0)
    everybody = tuple(name(n) for n in range(limits.KNOWN_NODES + 100))
    dead = tuple(f"12D3KooX{n:044d}" for n in range(limits.RETIRED))
    known_nodes.count(turn)
    known_nodes.admit(
        turn, name(1), Heartbeat("", "bb", 0, everybody, (), 9, b"", False, retired=dead)
    )
    for peer in state.known:
        liveness.on_heartbeat(
            turn, peer, Heartbeat("", "bb", 0, (), (), 9, b"", False, whole=False)
        )
    assert len(state.known) == limits.KNOWN_NODES
    assert len(state.retired) == limits.RETIRED
    assert len(codec.encode(liveness.heartbeat(turn))) < limits.MESSAGE_BYTES
    state.away = dict.fromkeys(state.known, 1 << 50)
    later = liveness.heartbeat(Turn(state, 1 << 40))
    assert len(later.awaited) == limits.KNOWN_NODES - 1
    assert len(codec.encode(later)) < limits.MESSAGE_BYTES


def test_P64_no_more_nodes_are_retired_than_a_heartbeat_can_name() -> None:
    world = formed()
    world.state("p1").retired |= {f"q{n}" for n in range(limits.RETIRED)}
    assert world.retire("p1", "p3").problem == "rejected"


def test_creation_never_waits_for_a_coordinator_that_receives_nothing() -> None:
    """p1 has the lowest id, but a node that receives no messages is not eligible. This holds for
    the tenth creation as for the first."""
    world = formed(4)
    world.cut = {(peer, "p1") for peer in ("p2", "p3", "p4")}
    world.run(6 * SECOND)
    for n in range(10):
        request = world.query("p3", f"db{n}")
        world.run(SECOND)
        assert world.problem(request) in (None, "not-a-member"), n


def test_injected_bug_is_detected_when_an_unreachable_node_may_coordinate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(liveness, "eligible", liveness.is_live)
    with pytest.raises((AssertionError, KeyError)):
        test_creation_never_waits_for_a_coordinator_that_receives_nothing()


def test_P64_retirement_removes_the_nodes_exchange_and_certificate() -> None:
    """When the node is retired, a sync with it is in progress, and workers trust its
    certificate."""
    world = formed()
    directory_sync.request_round(Turn(world.state("p1"), world.now), "p3")
    assert world.machines["p3"].config.fingerprint in world.believed["p1"]
    world.retire("p1", "p3")
    assert "p3" not in world.state("p1").exchanges
    assert world.believed["p1"] == (world.machines["p2"].config.fingerprint,)
