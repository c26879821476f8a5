"""How many databases start at one time, how a full node makes room, and which databases stay asleep
after a restart."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.node import Config
from protocol.wire.messages import ReplicaStatus, SleepRequest
from tests.protocol.setups import asleep, record, run_until, until
from tests.protocol.several import Several
from tests.protocol.solo import Solo

FEW = Config("p1", replication_factor=1, starts=2, hibernation_timeout=60 * SECOND)


def starts(solo: Solo) -> int:
    return len(solo.actions(fx.Start))


def test_concurrent_starts_are_limited() -> None:
    solo = Solo(evolve(FEW, hibernation_timeout=0))
    for name in "abcde":
        solo.query(name)
    solo.hold, solo.log = {fx.Start}, []
    solo.boot()
    assert starts(solo) == 2
    solo.execute(solo.release(fx.Start))
    assert starts(solo) == 3, "the next one begins when one is ready"
    solo.wait(limits.START_SHARE)
    assert starts(solo) == 5, "a start that takes long does not keep the others waiting for ever"


def test_start_requested_by_a_client_goes_first() -> None:
    solo = Solo(evolve(FEW, starts=1, hibernation_timeout=0))
    for name in "abc":
        solo.query(name)
    solo.hold = {fx.Start}
    solo.boot()
    before = solo.release(fx.Start)
    solo.query("d")
    solo.execute(before)
    assert solo.release(fx.Start).internal.endswith("_d")


def one_asleep_and_one_in_use(max_databases: int = 100) -> Several:
    world = Several(3, max_databases=max_databases)
    world.run(2 * SECOND)
    world.query("p1", "sleeper")
    world.run(15 * SECOND)
    world.query("p1", "other")
    until(world, "database created", 2)
    world.run(5 * MILLISECOND)
    world.sent.clear()
    return world


def test_full_node_sends_no_wake_intent_until_it_has_a_slot() -> None:
    world = one_asleep_and_one_in_use(max_databases=1)
    request = world.query("p2", "sleeper")
    assert request not in world.answers
    assert "WakeIntent" not in [kind for kind, _size in world.sent]
    world.run(3 * SECOND)
    assert world.problem(request) is None


def test_database_keeps_its_seal_if_another_member_vetoes_the_eviction() -> None:
    world = one_asleep_and_one_in_use(max_databases=1)
    world.run(2 * SECOND)
    request = world.query("p2", "sleeper")
    while request not in world.answers:
        world.query("p1", "other")
        world.run(limits.LEAST_AWAKE // 2)
    assert world.problem(request) == "max-databases"
    assert "WakeIntent" not in dict(world.sent)


@pytest.mark.slow
def test_node_without_a_replica_queues_its_wakes_too() -> None:
    world = Several(5, starts=1)
    for number in range(6):
        world.run(2 * SECOND)
        world.query("p1", f"d{number}")
    world.run(30 * SECOND)
    outsider = min(world.machines, key=lambda peer: len(world.state(peer).replicas))
    records = world.state(outsider).records.values()
    names = [record.creation.name for record in records if outsider not in record.peers]
    requests = [world.query(outsider, name) for name in names]
    assert len(world.state(outsider).seeking) == 1 < len(requests)
    world.run(5 * SECOND)
    assert all(world.hops(request) for request in requests)


def test_full_member_makes_room_for_a_wake_that_another_member_started() -> None:
    world = one_asleep_and_one_in_use()
    state = world.state("p3")
    state.config = evolve(state.config, max_databases=1)
    request = world.query("p1", "sleeper")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert not world.events("wake refused")


def restarted() -> Several:
    """Return a cluster with eight awake databases, whose node p2 has just booted again."""
    world = Several(3, starts=1, hibernation_timeout=600 * SECOND)
    for number in range(8):
        world.run(2 * SECOND)
        world.query("p1", f"d{number}")
    world.run(2 * SECOND)
    world.crash("p2")
    world.boot("p2")
    return world


def test_clients_of_a_restarted_node_do_not_wait_for_its_queue_of_starts() -> None:
    """The node does not know yet whether another member serves, so a forwarded request waits."""
    world = restarted()
    world.lose = lambda _from, _to, message: isinstance(message, ReplicaStatus)
    run_until(world, lambda: not world.state("p2").syncing)
    own = world.query("p2", "d0")
    forwarded = world.query("p2", "d0", forwarded=True)
    assert own in world.answers
    assert world.hops(own)
    assert forwarded not in world.answers
    world.run(2 * SECOND)
    assert (world.problem(forwarded), world.hops(forwarded)) == (None, [])


def test_R68_restarted_node_that_is_too_busy_to_start_routes_its_clients() -> None:
    """The node does not know yet that the other members run all of these databases."""
    world = restarted()
    world.lose = lambda _from, _to, message: isinstance(message, ReplicaStatus)
    run_until(world, lambda: not world.state("p2").syncing)
    names = [replica.record.creation.name for replica in world.state("p2").replicas.values()]
    requests = [world.query("p2", name) for name in names]
    world.run(2 * SECOND)
    assert [world.problem(request) for request in requests] == [None] * len(names)


def test_R68_no_request_waits_for_a_restarted_replica_while_another_member_serves() -> None:
    world = restarted()
    state = world.state("p2")
    run_until(world, lambda: len(state.queued_starts) > 1)
    last = max((state.replicas[key] for key in state.queued_starts), key=lambda r: r.process.run)
    name = last.record.creation.name
    forwarded = world.query("p2", name, forwarded=True)
    assert forwarded in world.answers
    assert world.problem(forwarded) == "not-a-member", "its gateway tries the next member"


def test_concurrent_creations_are_limited() -> None:
    solo = Solo(FEW, hold={fx.Start})
    requested = [solo.query(f"d{number}") for number in range(20)]
    assert starts(solo) == FEW.starts
    solo.hold = set()
    while solo.held:
        solo.execute(solo.release(fx.Start))
    solo.wait(MILLISECOND)
    assert all(solo.answers[request].problem is None for request in requested)


def test_longest_idle_database_is_evicted_to_make_room() -> None:
    solo = Solo(evolve(FEW, max_databases=2))
    for name in "ab":
        assert solo.answers[solo.query(name)].problem is None
        solo.wait(2 * SECOND)
    request = solo.query("c")
    solo.wait(MILLISECOND)
    assert solo.answers[request].problem is None
    states = {view.name: view.state for view in solo.node.view()}
    assert states == {"a": "hibernating", "b": "active", "c": "active"}


def test_request_waits_for_a_slot_until_its_deadline() -> None:
    solo = Solo(evolve(FEW, max_databases=1)).awake()
    solo.used(in_flight=1)
    first = solo.query("other")
    solo.wait(limits.ROOM_DEADLINE - SECOND)
    second = solo.query("other")
    assert first not in solo.answers
    solo.wait(SECOND + limits.ROOM_POLL)
    assert solo.answers[first].problem == "max-databases"
    assert "max_databases (1) reached: all are in use" in solo.answers[first].detail
    solo.used(in_flight=0)
    solo.wait(limits.LEAST_AWAKE // 2)
    assert second not in solo.answers, "the awake database was used just now"
    solo.wait(limits.LEAST_AWAKE)
    assert solo.answers[second].problem is None


def test_wakes_and_creations_get_slots_in_order_of_arrival() -> None:
    solo = Solo(evolve(FEW, max_databases=1, hibernation_timeout=2 * SECOND)).asleep()
    requests = [solo.query(name) for name in ("a", "b", "users", "c")]
    for name in ("d", "e"):  # these arrive when a slot is free, and the next poll is not due yet
        (awake,) = solo.node.state.awake
        solo.wait(solo.node.state.replicas[awake].sleep.last_used + limits.LEAST_AWAKE - solo.now)
        requests.append(solo.query(name))
        solo.wait(limits.ROOM_POLL)
    solo.wait(10 * SECOND)
    assert [request for request in solo.answers if request in requests] == requests
    assert {solo.answers[request].problem for request in requests} == {None}


def test_slot_queue_is_bounded_and_other_applications_go_first() -> None:
    solo = Solo(evolve(FEW, max_databases=1)).awake()
    requests = [solo.query(f"d{number}") for number in range(limits.ROOM_WAITING + 1)]
    assert solo.answers[requests.pop()].problem == "busy"
    other = solo.query("users", "other")
    solo.wait(limits.LEAST_AWAKE + limits.ROOM_POLL)
    assert solo.answers[other].problem is None
    assert solo.answers.keys().isdisjoint(requests)


def test_R4_always_awake_database_is_never_evicted() -> None:
    solo = Solo(evolve(FEW, max_databases=1, hibernation_timeout=0)).awake()
    solo.wait(60 * SECOND)
    assert solo.answers[solo.query("other")].problem == "max-databases"
    preference = SleepRequest(solo.db.incarnation, limits.LEAST_AWAKE)
    solo.step(ip.Received, sender="p1", message=preference)
    assert solo.db.state == "active"


def test_operator_sleep_is_immediate_unless_a_query_is_in_flight() -> None:
    solo = Solo(FEW).awake()
    solo.used(in_flight=1)
    solo.step(ip.PutToSleep, request=-1, incarnation=solo.db.incarnation)
    assert "1 database is awake" in solo.answers[-1].detail
    solo.wait(SECOND)
    assert solo.db.state == "active"
    solo.used(in_flight=0)
    solo.step(ip.PutToSleep, request=-2)
    solo.wait(SECOND)
    assert (solo.db.state, solo.db.process) == ("hibernating", "none")
    solo.step(ip.PutToSleep, request=-3)
    assert "0 databases are awake" in solo.answers[-3].detail


def test_operator_sleep_is_obeyed_before_the_record_says_that_the_database_is_awake() -> None:
    """A rollout sends this order as soon as it has migrated a database. The member that would
    record the wake at once has just died."""
    world = asleep()
    world.crash("p1")
    world.query("p2")
    run_until(world, lambda: world.states()["p2"] == world.states()["p3"] == "active")
    assert record(world).phase == "hibernating"
    assert "1 database is awake" in world.command("p2", ip.PutToSleep).detail
    world.run(4 * SECOND)
    assert world.states()["p2"] == world.states()["p3"] == "hibernating", world.story()


def asleep_by_order(count: int = 3) -> Several:
    """Return a cluster with a hibernating database that stays awake for an hour once it is used."""
    world = Several(count, hibernation_timeout=3600 * SECOND, wake_deadline=30 * SECOND)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    world.command("p1", ip.PutToSleep)
    world.run(2 * SECOND)
    assert world.phases() == {"hibernating"}
    return world


@pytest.mark.parametrize("operator", ["p1", "p2", "p3"])
@pytest.mark.parametrize("start_time", [SECOND // 2, limits.SLEEP_ORDER + SECOND])
def test_operator_sleep_waits_for_a_member_that_is_starting(operator: str, start_time: int) -> None:
    """Two members answer the first client, so the third one is often not up yet."""
    world = asleep_by_order()
    world.start_times["p3"] = start_time
    request = world.query("p1")
    run_until(world, lambda: request in world.answers)
    assert world.states()["p3"] == "waking"
    assert "1 database is awake" in world.command(operator, ip.PutToSleep).detail
    world.run(start_time + 4 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, world.story()


def test_operator_sleep_is_obeyed_through_a_node_that_has_not_heard_of_the_wake() -> None:
    world = asleep_by_order(4)
    members, incarnation = record(world).peers, record(world).incarnation
    (outsider,) = set(world.machines) - set(members)
    request = world.query(members[0])
    run_until(world, lambda: request in world.answers)
    assert world.state(outsider).records[incarnation].phase == "hibernating"
    world.command(outsider, ip.PutToSleep, incarnation=incarnation)
    world.run(4 * SECOND)
    assert world.phases() == {"hibernating"}, world.story()


def test_operator_sleep_of_a_hibernating_database_does_not_end_its_next_wake() -> None:
    world = asleep_by_order()
    world.command("p1", ip.PutToSleep, incarnation=record(world).incarnation)
    world.run(SECOND)
    world.query("p1")
    world.run(4 * SECOND)
    assert set(world.states().values()) == {"active"}, world.story()


def test_database_sleeps_after_a_node_restart_until_it_is_requested() -> None:
    solo = Solo(FEW).awake()
    before = starts(solo)
    solo.boot()
    solo.wait(SECOND)
    assert (solo.db.state, solo.db.phase, solo.db.seal) == ("hibernating", "hibernating", None)
    assert starts(solo) == before
    assert solo.answers[solo.query()].problem is None
    assert starts(solo) == before + 1


def test_R4_after_a_restart_a_database_that_never_sleeps_starts_by_itself() -> None:
    solo = Solo(evolve(FEW, hibernation_timeout=0)).awake()
    solo.boot()
    assert solo.db.state == "active"


def test_R4_always_awake_member_waiting_for_the_others_is_not_probed_in_a_busy_loop() -> None:
    world = Several(3, hibernation_timeout=0)
    world.run(3 * SECOND)
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    (incarnation,) = world.incarnations()
    world.lose = lambda _from, _to, message: isinstance(message, SleepRequest)
    world.step("p1", ip.Received, sender="p2", message=SleepRequest(incarnation, 0))
    before = world.state("p1").probes
    world.run(5 * SECOND)
    assert world.state("p1").probes - before <= 10
