"""Founding a cluster, joining it, and syncing (P60, P61). The tests check which directories and
nodes count towards a majority, and that a node stops waiting once it has one."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol.cluster import directory_sync, known_nodes, liveness
from protocol.cluster.known_nodes import majority
from protocol.dispatch import boot
from protocol.effects import Answer
from protocol.limits import SECOND, WITNESS_WINDOW
from protocol.node import _MESSAGES, Config, Node
from protocol.turn import Turn
from protocol.wire.messages import CreateRequest, Heartbeat, SyncDone, SyncNames, SyncRequest
from protocol.wire.records import Attempt
from tests.protocol.several import Several


def formed(count: int = 3, rf: int = 1) -> Several:
    world = Several(count, rf)
    world.run(2 * SECOND)
    assert world.syncing() == set()
    return world


def restart(world: Several, *peers: str, wiped: tuple[str, ...] = ()) -> None:
    for peer in peers:
        world.crash(peer)
        if peer in wiped:
            world.machines[peer].rows.clear()
    world.run(SECOND)
    for peer in peers:
        world.boot(peer)


def creates(world: Several, peer: str, name: str = "new") -> bool:
    """Request a new name, and return whether it becomes a database on any node."""
    request = world.query(peer, name)
    world.run(12 * SECOND)
    return world.problem(request) in (None, "not-a-member")


# --- fresh nodes ----------------------------------------------------------------------------------


def test_P61_two_fresh_nodes_without_a_founder_create_nothing() -> None:
    """Each node learns that the other's directory is as empty as its own, which does not make them
    a majority of any cluster."""
    world = Several(3, 1, up=("p2", "p3"))
    world.run(20 * SECOND)
    assert world.syncing() == {"p2", "p3"}
    assert not creates(world, "p2")
    assert world.groups == {}


def test_P61_founder_and_two_joiners_can_start_concurrently() -> None:
    world = Several(3, 3)
    world.run(SECOND)
    assert world.syncing() == set()
    assert {world.state(peer).known for peer in world.machines} == {("p1", "p2", "p3")}
    assert creates(world, "p3")


def test_P61_founder_counts_a_joiner_before_the_joiner_finishes_syncing() -> None:
    """Otherwise the founder could create a name alone, while two joiners that know of three nodes
    create the same name together."""
    world = Several(3, 1)
    seen: list[tuple[str, ...]] = []

    def intercept(sender: str, _to: str, message: object) -> bool:
        if isinstance(message, Heartbeat) and sender != "p1" and not message.syncing:
            seen.append(world.state("p1").known)
        return False

    world.lose = intercept
    world.run(SECOND)
    assert seen
    assert all("p2" in known or "p3" in known for known in seen)
    for peer in ("p2", "p3"):
        assert peer in world.state("p1").nodes


def test_P61_joiner_that_has_never_heard_the_founder_waits_for_it() -> None:
    world = Several(3, 1)
    world.cut = {("p1", "p3"), ("p3", "p1"), ("p2", "p3")}
    world.run(10 * SECOND)
    assert world.syncing() == {"p3"}
    world.cut = {("p1", "p3"), ("p3", "p1")}
    world.run(5 * SECOND)
    assert world.syncing() == {"p3"}, "p2 alone is no majority of the two that have joined"
    world.cut.clear()
    world.run(7 * SECOND)
    assert world.syncing() == set()


def test_P61_peers_configured_on_a_joiner_do_not_spread_to_other_nodes() -> None:
    world = Several(3, 1, up=())
    machine = world.machines["p2"]
    machine.config = evolve(machine.config, known=("p2", "typo"))
    for peer in ("p1", "p2"):
        world.boot(peer)
    world.run(5 * SECOND)
    assert world.syncing() == set()
    assert "typo" not in world.state("p1").known
    assert "typo" in world.state("p2").known, "p2 counts the peer that its settings name"


def test_P61_joiner_that_restarts_before_it_has_joined_is_still_fresh() -> None:
    world = Several(3, 1, up=("p2", "p3"))
    world.run(3 * SECOND)
    restart(world, "p2", "p3")
    world.run(20 * SECOND)
    assert world.syncing() == {"p2", "p3"}
    world.boot("p1")
    world.run(7 * SECOND)
    assert world.syncing() == set()


def test_P11_P61_coordinator_that_missed_joiners_learns_of_them_before_counting_responses() -> None:
    """p3 was partitioned while two nodes joined, so it believes that it forms a majority with p1.
    But p1 knows the new nodes, and names them in its response."""
    world = Several(5, 1, up=("p1", "p2", "p3"))
    world.run(2 * SECOND)
    world.partition("p3")
    world.boot("p4")
    world.boot("p5")
    world.run(2 * SECOND)
    assert world.state("p1").known == ("p1", "p2", "p3", "p4", "p5")
    assert world.state("p3").known == ("p1", "p2", "p3")
    world.cut = {(peer, "p3") for peer in ("p2", "p4", "p5")} | {
        ("p3", peer) for peer in ("p2", "p4", "p5")
    }
    requested = CreateRequest(Attempt(9, "p3"), "myapp", "users", 1)
    for peer in ("p1", "p3"):
        world.step(peer, ip.Received, sender="p2", message=requested)
    world.run(SECOND // 2)
    assert world.groups == {}, "two of five made a database"


# --- restarts -------------------------------------------------------------------------------------


def test_P61_lone_founder_needs_no_sync_even_after_a_restart() -> None:
    world = Several(1, 1)
    assert world.syncing() == set()
    assert creates(world, "p1", "one")
    restart(world, "p1")
    assert world.syncing() == set()
    assert creates(world, "p1", "two")


def test_P61_restarted_founder_syncs_with_the_nodes_that_joined() -> None:
    world = formed()
    restart(world, "p1")
    assert world.syncing() == {"p1"}
    world.run(7 * SECOND)
    assert world.syncing() == set()


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_all_nodes_restart_at_once_and_serve_again(count: int) -> None:
    """All nodes are syncing, but all have kept their stores, so they count each other."""
    world = formed(count)
    restart(world, *world.machines)
    assert world.syncing() == set(world.machines)
    world.run(7 * SECOND)
    assert world.syncing() == set()
    assert creates(world, "p1")


def test_sync_after_a_full_outage_needs_a_majority_of_nodes() -> None:
    world = formed(5)
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    world.boot("p2")
    world.boot("p4")
    world.run(20 * SECOND)
    assert world.syncing() == {"p2", "p4"}
    reasons = [
        decision.because
        for _at, peer, decision in world.log
        if decision.event == "still syncing" and peer == "p2"
    ]
    assert reasons == [
        (
            "the directories of a majority are not merged, and p1, p3, p5 cannot be reached; "
            "retire those that are gone for good"
        )
    ]
    assert not creates(world, "p2")
    world.boot("p5")
    world.run(7 * SECOND)
    assert world.syncing() == set()
    assert creates(world, "p2")


def test_syncing_node_starts_and_serves_its_intact_replicas() -> None:
    world = formed(3, 1)
    request = world.query("p1")
    world.run(2 * SECOND)
    (host,) = world.states()
    assert world.problem(request) in (None, "not-a-member")
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    world.boot(host)
    world.run(WITNESS_WINDOW)
    assert world.syncing() == {host}
    assert world.states() == {host: "hibernating"}
    request = world.query(host)
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert world.states() == {host: "active"}


# --- lost stores ----------------------------------------------------------------------------------


def test_P61_wiped_node_of_two_needs_the_other_to_sync() -> None:
    world = formed(2)
    world.crash("p1")
    restart(world, "p2", wiped=("p2",))
    world.run(20 * SECOND)
    assert world.syncing() == {"p2"}
    world.boot("p1")
    world.run(7 * SECOND)
    assert world.syncing() == set()
    assert creates(world, "p1")


def test_wiped_founder_rejoins_its_cluster_instead_of_founding_another() -> None:
    world = formed()
    assert creates(world, "p2", "before")
    restart(world, "p1", wiped=("p1",))
    assert world.syncing() == {"p1"}
    world.run(7 * SECOND)
    assert world.syncing() == set()
    assert len(world.roots()) == 1
    request = world.query("p1", "before")
    world.run(9 * SECOND)
    assert world.problem(request) == "members-unheard", (
        "its only replica is lost, and no empty one takes its place"
    )


def test_P61_wiped_node_of_three_needs_both_others_to_sync() -> None:
    world = formed(3)
    world.crash("p2")
    restart(world, "p3", wiped=("p3",))
    world.run(20 * SECOND)
    assert world.syncing() == {"p3"}, "p1 and p3 are two of three, but p3 remembers nothing"
    restart(world, "p3")
    world.run(20 * SECOND)
    assert world.syncing() == {"p3"}, "a restart does not make the store whole"
    world.boot("p2")
    world.run(7 * SECOND)
    assert world.syncing() == set()


def test_P61_P10_wiped_node_recovers_its_name_promises_from_the_others() -> None:
    """p3 has promised a name to the fifth attempt, and then lost its disk. Without that promise, it
    would also report the name as free to a lower attempt."""
    world = formed()
    fifth = CreateRequest(Attempt(5, "p1"), "myapp", "users", 1)
    for peer in ("p2", "p3"):
        world.step(peer, ip.Received, sender="p1", message=fifth)
    restart(world, "p3", wiped=("p3",))
    world.run(7 * SECOND)
    assert world.syncing() == set()
    assert world.state("p3").names["myapp_users"].attempt == fifth.attempt


def test_P61_syncing_node_is_excluded_from_creation() -> None:
    """p1 would coordinate, because it has the lowest id, but its sync never ends. The next
    candidate has to coordinate at once, without waiting for a timeout."""
    world = formed(4, 1)
    world.lose = lambda _s, to, m: to == "p1" and isinstance(m, SyncDone)
    restart(world, "p1")
    world.run(3 * SECOND)
    assert world.syncing() == {"p1"}
    request = world.query("p2")
    world.run(SECOND)
    assert world.problem(request) in (None, "not-a-member"), world.story()


def test_P10_P61_creation_retries_a_syncing_node_within_the_same_request() -> None:
    """Three replicas need all three nodes, of which one has just started. That node cannot yet
    report the name as free, but soon can."""
    world = formed(3, 3)
    world.lose = lambda _s, to, m: to == "p3" and isinstance(m, SyncDone)
    restart(world, "p3")
    world.run(2 * SECOND)
    assert world.syncing() == {"p3"}
    request = world.query("p1")
    world.run(SECOND)
    assert request not in world.answers
    world.lose = lambda _s, _to, _m: False
    world.run(8 * SECOND)
    assert world.problem(request) is None, world.story()
    assert "creation waits" in [entry.event for _, _, entry in world.log if hasattr(entry, "event")]


def test_P10_R38_creation_fails_at_its_deadline_if_a_needed_node_keeps_syncing() -> None:
    world = formed(3, 3)
    world.lose = lambda _s, to, m: to == "p3" and isinstance(m, SyncDone)
    restart(world, "p3")
    world.run(2 * SECOND)
    request = world.query("p1")
    world.run(10 * SECOND)
    assert world.problem(request) == "insufficient-nodes"
    assert world.answers[request].detail == "insufficient nodes responded: got 2, need 3"


def test_known_nodes_and_the_cluster_survive_restarts() -> None:
    world = formed()
    for peer in world.machines:
        world.crash(peer)
    world.boot("p2")
    assert world.state("p2").known == ("p1", "p2", "p3")


def test_P60_heartbeat_of_another_cluster_changes_nothing() -> None:
    world = formed()
    before = dict(world.machines["p2"].rows)
    outsider = Heartbeat("other", "ff", 1, ("q1", "q2"), ("q1",), 9, b"", False)
    world.step("p2", ip.Received, sender="q1", message=outsider)
    assert world.machines["p2"].rows == before
    assert world.state("p2").known == ("p1", "p2", "p3")
    assert world.events("heartbeat refused") == ["p2"]


# --- the guards, disabled --------------------------------------------------------------------------


def test_P61_injected_bug_is_detected_when_a_fresh_store_claims_to_be_whole(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    know = boot._load_identity
    monkeypatch.setattr(
        boot, "_load_identity", lambda turn, found, _founds: know(turn, found, True)
    )
    with pytest.raises(AssertionError):
        test_P61_two_fresh_nodes_without_a_founder_create_nothing()


def test_P61_injected_bug_is_detected_when_a_wiped_store_counts_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def generous(turn: Turn) -> bool:
        others = known_nodes.joined(turn)
        return bool(others) and len(turn.state.synced & others) >= majority(len(others) + 1) - 1

    monkeypatch.setattr(directory_sync, "enough", generous)
    with pytest.raises(AssertionError):
        test_P61_wiped_node_of_three_needs_both_others_to_sync()


def test_P11_injected_bug_is_detected_when_a_coordinator_never_learns_of_joiners(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The coordinator learns of joiners from the response and from the heartbeat before it. Either
    is enough here, so both are disabled."""
    monkeypatch.setattr(liveness, "introduce", lambda *_: None)
    monkeypatch.setattr(known_nodes, "add_known", lambda *_: ())
    with pytest.raises(AssertionError):
        test_P11_P61_coordinator_that_missed_joiners_learns_of_them_before_counting_responses()


def test_P61_injected_bug_is_detected_when_sync_ignores_name_promises(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def count_only(turn: Turn, sender: str, message: SyncNames) -> None:
        exchange = turn.state.exchanges.get(sender)
        if exchange is not None:
            exchange.pages.add(message.page)

    monkeypatch.setitem(_MESSAGES, SyncNames, count_only)
    with pytest.raises((AssertionError, KeyError)):
        test_P61_P10_wiped_node_recovers_its_name_promises_from_the_others()


def test_P61_configured_peer_is_known_before_its_first_heartbeat() -> None:
    """Messages from an unknown peer are ignored, as are those under this node's own id."""
    node = Node(Config("p1", known=("p1", "p2"), replication_factor=1))
    node.step(ip.Boot(0, b"e" * 32, found=True))
    reachable = []
    for now, peer in enumerate(("p2", "p9", "p1"), 1):
        requested = CreateRequest(Attempt(1, peer), "myapp", f"of-{peer}", 1)
        reachable.append(bool(node.step(ip.Received(now, peer, requested)).sends))
    assert reachable == [True, False, False]
    fields = (b"k" * 32, "myapp", "read")
    (answer,) = [
        action
        for action in node.step(ip.CreateKey(9, -1, "00c0ffee", *fields)).actions
        if isinstance(action, Answer)
    ]
    assert "these nodes are down, and will learn of it when they are back: p2" in answer.detail


def test_P61_joining_node_receives_no_sync_requests() -> None:
    """The joining node has nothing to send yet, and requests the directories itself."""
    world = formed(3)
    world.crash("p3")
    world.machines["p3"].rows.clear()
    requested: list[str] = []

    def intercept(_sender: str, to: str, message: object) -> bool:
        if to == "p3" and isinstance(message, SyncRequest):
            requested.append(to)
        return isinstance(message, SyncDone)

    world.lose = intercept
    world.boot("p3")
    world.run(8 * SECOND)
    assert world.syncing() == {"p3"}
    assert not requested
