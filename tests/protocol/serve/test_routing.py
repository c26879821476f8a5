"""How a node without a replica routes a client: to a member, with at most one hop."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import Heartbeat, JoinRequest, ReplicaStatus, WakeIntent
from tests.protocol.several import Several, only

OUTSIDE = "p5"
"""A node that is not a member, if p1 creates a database with three replicas among five nodes."""


def created() -> Several:
    world = Several(5, 3)
    world.run(2 * SECOND)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert OUTSIDE not in world.states()
    return world


def asleep() -> Several:
    world = created()
    world.run(10 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    return world


def members(world: Several) -> set[str]:
    return set(world.states())


def lose_intents(world: Several, count: int) -> list[str]:
    """Lose the first ``count`` wake intents of the non-member, each on the way to all four peers.
    Return a list that collects the receiver of each intent, whether or not it is lost."""
    sent: list[str] = []

    def lose(sender: str, to: str, message: object) -> bool:
        if not isinstance(message, WakeIntent) or sender != OUTSIDE:
            return False
        sent.append(to)
        return len(sent) <= count * 4

    world.lose = lose
    return sent


def test_non_member_routes_to_the_live_members_with_their_certificates() -> None:
    world = created()
    request = world.query(OUTSIDE)
    answer = world.answers[request]
    assert isinstance(answer, fx.Route)
    assert {hop.peer for hop in answer.hops} == members(world)
    for hop in answer.hops:
        config = world.machines[hop.peer].config
        assert (hop.gateway, hop.fingerprint) == (config.gateway, config.fingerprint)


def test_member_that_misses_heartbeats_is_routed_to_last_and_then_not_at_all() -> None:
    world = created()
    first = world.hops(world.query(OUTSIDE))[0]
    world.crash(first)
    world.run(2 * SECOND)
    assert world.hops(world.query(OUTSIDE))[-1] == first
    for other in members(world) - {first}:
        world.query(other)  # Keep the database awake.
    world.run(2 * SECOND)
    assert set(world.hops(world.query(OUTSIDE))) == members(world) - {first}


def test_non_members_spread_their_routes_over_the_members() -> None:
    world = Several(9, 3)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    outside = set(world.machines) - members(world)
    assert len({world.hops(world.query(peer))[0] for peer in outside}) > 1


def test_forwarded_query_is_never_forwarded_again() -> None:
    world = asleep()
    request = world.query(OUTSIDE, forwarded=True)
    assert world.problem(request) == "not-a-member"
    unknown = world.query(OUTSIDE, "nothing", forwarded=True)
    assert world.problem(unknown) == "not-a-member"
    world.run(5 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, "a forwarded query wakes nothing"
    assert len(world.groups) == 1, "a forwarded query creates nothing"


def test_forwarded_query_is_not_sent_on_when_its_creation_moves_away() -> None:
    """The query waits at a chosen member while the database is being created. If other nodes then
    finish the creation, the query is not forwarded to them."""
    world = Several(4, 2)
    world.run(2 * SECOND)
    world.query("p3")
    world.run(30 * MILLISECOND)
    chosen = next(iter(world.states()))
    request = world.query(chosen, forwarded=True)
    world.run(20 * SECOND)
    assert world.problem(request) is None
    assert not world.hops(request)
    node = world.machines[chosen].node
    assert node is not None
    assert not node.state.forwarded


def test_member_with_a_stalled_rqlited_routes_to_the_others() -> None:
    world = created()
    still, *others = members(world)
    assert set(world.hops(world.query(still, elsewhere=True))) == set(others)
    assert world.problem(world.query(still, forwarded=True, elsewhere=True)) == "not-a-member"
    for other in others:
        world.crash(other)
    world.run(5 * SECOND)
    request = world.query(still, elsewhere=True)
    assert world.problem(request) is None
    assert not world.hops(request), "the member keeps its client if the others are down"


def test_many_clients_of_a_non_member_cause_one_intent_and_one_wake() -> None:
    world = asleep()
    intents = lose_intents(world, 0)
    requests = [world.query(OUTSIDE) for _ in range(1000)]
    assert not set(requests) & world.answers.keys(), "not before a member is awake"
    world.run(3 * SECOND)
    assert {frozenset(world.hops(request)) for request in requests} == {frozenset(members(world))}
    assert len(intents) == 4, "one, to each of the others"
    assert len(world.events("woken")) == 3, "each member once"


def test_number_of_clients_waiting_at_a_non_member_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "WAITERS", 3)
    world = asleep()
    requests = [world.query(OUTSIDE) for _ in range(4)]
    assert world.problem(requests[3]) == "busy"
    world.run(3 * SECOND)
    assert all(world.hops(request) for request in requests[:3])


def test_wait_at_a_non_member_times_out_and_names_the_members() -> None:
    world = asleep()
    lose_intents(world, 1000)
    request = world.query(OUTSIDE)
    world.run(8 * SECOND - 1)
    assert request not in world.answers
    world.run(1)
    answer = world.answers[request]
    assert isinstance(answer, fx.Answer)
    assert answer.problem == "wake-timeout"
    assert all(peer in answer.detail for peer in members(world))
    again = world.query(OUTSIDE)
    world.lose = lambda _from, _to, _message: False
    world.run(4 * SECOND)
    assert world.hops(again), "the next client causes a new intent"


def test_lost_intent_is_repeated() -> None:
    world = asleep()
    intents = lose_intents(world, 1)
    request = world.query(OUTSIDE)
    world.run(4 * SECOND)
    assert len(intents) == 8
    assert world.hops(request)


def test_error_names_the_members_when_all_are_down() -> None:
    world = created()
    for peer in members(world):
        world.crash(peer)
    hosts = {peer for peer in world.machines if world.machines[peer].node is None}
    world.run(10 * SECOND)
    request = world.query(OUTSIDE)
    world.run(8 * SECOND)
    answer = world.answers[request]
    assert isinstance(answer, fx.Answer)
    assert answer.problem == "members-unheard"
    assert all(f"{peer} (down)" in answer.detail for peer in hosts)


def test_client_waits_for_the_first_heartbeat_of_a_member() -> None:
    """A node has no recent heartbeats after a restart, or at the end of a partition."""
    world = created()
    world.crash(OUTSIDE)
    world.lose = lambda _from, _to, message: isinstance(message, Heartbeat)
    world.run(10 * MILLISECOND)  # Let the messages in transit arrive.
    world.boot(OUTSIDE)
    request = world.query(OUTSIDE)
    world.run(SECOND)
    assert request not in world.answers
    world.lose = lambda _from, _to, _message: False
    world.run(SECOND + MILLISECOND)
    assert world.hops(request)


def test_P4_stale_wake_intent_is_answered_with_the_current_record() -> None:
    """The non-member has missed the wake. Its intent names a sleep that is over, and it is told so
    at once."""
    world = asleep()
    world.partition(OUTSIDE)
    world.query("p1")
    world.run(2 * SECOND)
    assert set(world.states().values()) == {"active"}
    world.cut.clear()
    sent: list[object] = []
    world.lose = lambda sender, to, message: (
        isinstance(message, ReplicaStatus) and to == OUTSIDE and bool(sent.append(message))
    )
    request = world.query(OUTSIDE)
    world.run(10 * MILLISECOND)
    assert world.hops(request), "long before the next heartbeat"
    assert sent


def test_non_member_wakes_a_database_whose_latest_sleep_it_missed() -> None:
    """The database woke and fell asleep again while the non-member was partitioned. Its first
    intent is ignored (P40), but the response names the newer sleep, and its next intent ends that
    one."""
    world = asleep()
    world.partition(OUTSIDE)
    world.query("p1")
    world.run(12 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    world.cut.clear()
    request = world.query(OUTSIDE)
    world.run(3 * SECOND)
    assert world.hops(request)
    assert set(world.states().values()) == {"active"}


def test_R41_route_given_just_before_the_sleep_leads_to_a_member_that_wakes() -> None:
    world = created()
    request = world.query(OUTSIDE)
    first = world.hops(request)[0]
    world.run(10 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    late = world.query(first, forwarded=True)
    world.run(3 * SECOND)
    assert world.problem(late) is None
    assert not world.hops(late)


def test_workers_receive_peer_certificates_once_and_again_on_a_change() -> None:
    world = created()
    others = {peer: machine.config.fingerprint for peer, machine in world.machines.items()}
    assert set(world.believed["p1"]) == set(others.values()) - {others["p1"]}
    world.step("p1", ip.WorkerJoined, worker=2)
    before = world.believed.pop("p1")
    world.run(3 * SECOND)
    assert "p1" not in world.believed, "nothing is repeated"
    beat = Heartbeat("c", "s9", 0, (), (), 0, b"", False, fingerprint=b"new".ljust(32))
    world.step("p1", ip.Received, sender="p2", message=beat)
    assert set(world.believed["p1"]) == set(before) - {others["p2"]} | {b"new".ljust(32)}
    outsider = Heartbeat("another", "s9", 0, (), (), 0, b"", False, fingerprint=b"foe".ljust(32))
    world.step("p1", ip.Received, sender="p9", message=outsider)
    assert b"foe".ljust(32) not in world.believed["p1"]


@pytest.mark.parametrize("phase", ["hibernating", "active"])
def test_P54_member_without_its_data_sends_its_clients_to_the_others(phase: str) -> None:
    world = asleep()
    lost, *others = sorted(members(world))
    world.wiped.add(lost)
    world.lose = only(JoinRequest)
    if phase == "active":
        world.query(others[0])
        world.run(2 * SECOND)
    for _ in range(2):  # The first query discovers the loss, and the second comes after that.
        request = world.query(lost)
        world.run(2 * SECOND)
        assert sorted(world.hops(request)) == others
    forwarded = world.query(lost, forwarded=True)
    assert world.problem(forwarded) == "not-a-member"


def test_P54_sole_replica_without_its_data_fails_its_clients() -> None:
    world = Several(1, 1)
    world.query("p1")
    world.run(10 * SECOND)
    assert world.states() == {"p1": "hibernating"}
    world.wiped.add("p1")
    for _ in range(2):
        request = world.query("p1")
        world.run(1 * SECOND)
        assert world.problem(request) == "instance-failed"


def test_P54_R61_error_names_the_member_of_two_that_has_lost_its_data() -> None:
    """The other member cannot serve alone, so the error tells the client which node an operator has
    to repair."""
    world = Several(2, 2)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(12 * SECOND)
    assert world.states() == {"p1": "hibernating", "p2": "hibernating"}
    world.wiped.add("p1")
    world.query("p1")
    world.run(1 * SECOND)
    request = world.query("p1")
    world.run(10 * SECOND)
    assert "members: p1 (this node, " in str(world.answers[request])
