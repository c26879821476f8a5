"""What several nodes do together: agree without a registry, create once, sleep together, wake
together, and survive loss, partitions and the death of any one of them."""

from __future__ import annotations

import random

import pytest

from protocol import inputs as ip
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import (
    CreateRequest,
    CreateResponse,
    Dropped,
    Heartbeat,
    RecordUpdate,
    SleepCommit,
    SleepVote,
    SyncRequest,
    WakeIntent,
)
from protocol.wire.records import Attempt
from tests.protocol.setups import agreed, asleep, created, formed, until


def test_R40_P13_creation_makes_all_chosen_members_voters_and_then_answers() -> None:
    world = created()
    (group,) = world.groups.values()
    assert len(group.voters) == 3
    assert set(world.states().values()) == {"active"}
    assert world.broadcasts <= 3
    agreed(world)


@pytest.mark.parametrize("rf", [1, 2, 3, 5])
def test_R2_each_replication_factor_sleeps_and_wakes(rf: int) -> None:
    world = asleep(5, rf)
    assert len(world.states()) == rf
    world.broadcasts = 0
    request = world.query(min(world.states()))
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert set(world.states().values()) == {"active"}
    assert world.broadcasts <= 2
    agreed(world)


@pytest.mark.parametrize("rf", [1, 2, 3, 5])
def test_P34_sleep_without_faults_is_sealed(rf: int) -> None:
    world = asleep(5, rf)
    seals = {
        r.seal for m in world.machines.values() if m.node for r in m.node.state.records.values()
    }
    assert None not in seals, world.story()
    assert len(seals) == 1


def test_two_clients_on_two_nodes_make_one_database() -> None:
    world = formed()
    requests = [world.query("p3"), world.query("p2")]
    world.run(3 * SECOND)
    assert [world.problem(request) for request in requests] == [None, None]
    assert len(world.incarnations()) == 1
    assert len(world.groups) == 1


def test_lost_record_is_requested() -> None:
    world = formed()
    lost = [0]

    def lose(_sender: str, to: str, message: object) -> bool:
        if isinstance(message, RecordUpdate) and to == "p3" and lost[0] < 2:
            lost[0] += 1
            return True
        return (
            isinstance(message, SyncRequest) and lost[0] < 2
        )  # a difference of directories would tell p3 sooner

    world.lose = lose
    request = world.query("p1")
    world.run(6 * SECOND)
    assert lost[0] == 2
    assert world.problem(request) is None
    assert world.states()["p3"] == "active"


def test_chosen_member_that_learns_of_its_creation_from_a_response_takes_part() -> None:
    """p2 is chosen as a member, but receives neither the creation nor its record. The next attempt
    makes p2 the coordinator, and p1 responds that the name exists."""
    world = formed(rf=2)
    world.lose = lambda _sender, to, message: (
        to == "p2" and not isinstance(message, CreateRequest | CreateResponse)
    )
    world.query("p1")
    world.run(500 * MILLISECOND)
    (creation,) = (record.creation for record in world.state("p1").records.values())
    assert [member.peer for member in creation.members] == ["p1", "p2"]
    assert not world.state("p2").records
    for peer in ("p1", "p2"):
        world.deliver("p3", peer, CreateRequest(Attempt(2, "p2"), "myapp", "users", 2))
    world.run(5 * MILLISECOND)
    assert creation.incarnation in world.state("p2").replicas, world.story()


def test_create_response_that_overtakes_its_request_counts() -> None:
    """p3 sends both the request and a response, and its broadcast reaches the coordinator after its
    direct response."""
    world = formed()
    held: list[CreateRequest] = []

    def late(sender: str, to: str, message: object) -> bool:
        if isinstance(message, CreateRequest) and (sender, to) == ("p3", "p1") and not held:
            held.append(message)
            world.later(20 * MILLISECOND, lambda: world.deliver(sender, to, held[0]))
            return True
        return False

    world.lose = late
    request = world.query("p3")
    world.run(3 * SECOND)
    assert held
    assert world.problem(request) is None, world.story()


def test_P10_creation_request_that_overtakes_a_drop_is_retried() -> None:
    """p1's creation is aborted, and p3 receives the next request before the drop: it knows a
    database that no longer exists."""
    world = formed()
    request = world.query("p1")
    world.run(5 * MILLISECOND)  # the creation is confirmed
    (incarnation,) = world.incarnations()
    world.lose = lambda _s, to, message: (
        isinstance(message, Dropped) and to == "p3" and not released
    )
    released: list[int] = []
    for peer in ("p1", "p2"):
        world.deliver("p2" if peer == "p1" else "p1", peer, Dropped(incarnation))
    world.run(3 * MILLISECOND)
    released.append(1)
    world.run(2 * SECOND)
    assert world.problem(request) is None, world.story()
    assert incarnation not in world.incarnations()


@pytest.mark.parametrize("after", [0, 1, 2, 3, 4, 30, 60, 95, 97, 100, 150])
def test_one_database_results_when_the_coordinator_dies_during_creation(after: int) -> None:
    """The coordinator p1 dies after ``after`` milliseconds. The other nodes have to create the
    database exactly once, with two replicas."""
    world = formed(4, 2)
    request = world.query("p3")
    world.run(after * MILLISECOND)
    world.crash("p1")
    world.run(12 * SECOND)
    world.boot("p1")
    world.run(10 * SECOND)
    assert request in world.answers
    if world.problem(request) is not None:
        request = world.query("p3")
        world.run(10 * SECOND)
    assert world.problem(request) is None
    assert len(world.incarnations()) == 1, "one database, whoever finished it"
    agreed(world)


def test_P10_node_that_missed_a_drop_is_notified_and_queried_again() -> None:
    """The request for the next creation overtook the notification that the last one was dropped."""
    world = created(3, 1)
    (incarnation,) = world.incarnations()
    world.step("p1", ip.Received, sender="p2", message=Dropped(incarnation))
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert len(world.incarnations()) == 1
    assert incarnation not in world.incarnations()
    agreed(world)


def test_minority_creates_nothing_and_says_why() -> None:
    world = formed(5, 1)
    world.partition("p1", "p2")
    world.run(5 * SECOND)
    request = world.query("p1")
    world.run(12 * SECOND)
    answer = world.answers[request]
    assert answer.problem in ("insufficient-nodes", "create-timeout")
    assert not world.groups
    other = world.query("p3")
    world.run(5 * SECOND)
    assert world.problem(other) is None
    world.cut.clear()
    world.run(10 * SECOND)
    agreed(world)
    assert len(world.incarnations()) == 1


def test_node_that_missed_the_record_finds_the_database() -> None:
    world = formed(4, 3)
    world.partition("p4")
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    world.cut.clear()
    late = world.query("p4")
    world.run(5 * SECOND)
    assert set(world.hops(late)) & {"p1", "p2", "p3"}, "p4 routes to the existing database"
    assert len(world.incarnations()) == 1
    agreed(world)


@pytest.mark.slow
def test_node_that_was_away_catches_up_and_drops_stay_dropped() -> None:
    world = formed(3, 1)
    for i in range(30):
        world.query("p1", f"db{i}")
        world.run(200 * MILLISECOND)
    world.crash("p3")
    for i in range(30, 40):
        world.query("p1", f"db{i}")
        world.run(200 * MILLISECOND)
    world.boot("p3")
    world.run(5 * SECOND)
    agreed(world)
    assert len(world.incarnations()) == 40


def test_all_nodes_restart_at_once_and_all_databases_return() -> None:
    world = created()
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    for peer in world.machines:
        world.boot(peer)
    world.run(15 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, "nobody has asked for it"
    assert world.phases() == {"hibernating"}
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert set(world.states().values()) == {"active"}
    agreed(world)


def test_client_wakes_a_database_at_once_after_all_nodes_restart() -> None:
    world = created()
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    for peer in world.machines:
        world.boot(peer)
    world.run(2 * SECOND)
    request = world.query("p2")
    world.run(2 * SECOND)
    assert world.problem(request) is None


def test_member_that_returns_alone_follows_the_others() -> None:
    world = created()
    world.crash("p3")
    world.run(SECOND)
    world.boot("p3")
    world.run(3 * SECOND)
    assert "hibernating" not in world.states().values()


def test_late_wake_intent_for_an_earlier_sleep_is_ignored() -> None:
    world = asleep()
    held: list[WakeIntent] = []
    incarnation = next(iter(world.incarnations()))
    epoch = next(m.node.view()[0].epoch for m in world.machines.values() if m.node)
    request = world.query("p2")
    world.run(12 * SECOND)
    assert world.problem(request) is None
    assert set(world.states().values()) == {"hibernating"}
    held.append(WakeIntent(incarnation, epoch))
    world.deliver("p1", "p2", held[0])
    world.run(2 * SECOND)
    assert set(world.states().values()) == {"hibernating"}


def test_two_wakes_at_once_start_one_process_each() -> None:
    world = asleep()
    requests = [world.query("p1"), world.query("p3")]
    world.run(3 * SECOND)  # the world asserts that no directory ever has two processes
    assert [world.problem(request) for request in requests] == [None, None]


def test_P33_member_that_missed_the_wake_follows() -> None:
    world = asleep()
    world.partition("p3")
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert world.states()["p3"] == "hibernating"
    world.cut.clear()
    until(world, "started after the others")
    world.run(SECOND // 2)
    assert world.states()["p3"] == "active"
    assert world.events("started after the others") == ["p3"]
    agreed(world)


def test_P33_member_that_missed_the_commit_follows() -> None:
    world = created()
    world.lose = lambda _s, to, m: to == "p3" and isinstance(m, (SleepCommit, RecordUpdate))
    world.run(30 * SECOND)
    world.lose = lambda *_: False
    world.run(10 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, world.story()
    agreed(world)


def test_dead_member_does_not_keep_the_others_awake() -> None:
    world = created()
    world.crash("p3")
    world.run(40 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, world.story()
    assert all(m.node.view()[0].seal is None for m in world.machines.values() if m.node), (
        "P34: not all voted"
    )
    request = world.query("p2")
    world.run(3 * SECOND)
    assert world.problem(request) is None, "a quorum serves"


def test_lost_vote_reopens_the_gates() -> None:
    world = created()
    world.lose = lambda _s, _to, m: isinstance(m, SleepVote)
    world.run(25 * SECOND)
    assert set(world.states().values()) <= {"active", "idle"}
    world.lose = lambda *_: False
    world.run(40 * SECOND)
    assert set(world.states().values()) == {"hibernating"}, world.story()


def test_creation_does_not_wait_for_a_node_that_receives_nothing() -> None:
    world = formed(3, 1)
    world.cut = {("p2", "p1"), ("p3", "p1")}  # p1 receives nothing.
    world.run(8 * SECOND)
    request = world.query("p2")
    world.run(2 * SECOND)
    assert world.problem(request) is None, world.story()


def test_P61_wiped_node_syncs_with_a_majority_before_it_creates() -> None:
    world = formed(3, 1)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    world.crash("p3")
    world.machines["p3"].rows.clear()
    world.partition("p3")
    world.boot("p3")
    requested = world.query("p3", "another")
    world.run(5 * SECOND)
    assert requested not in world.answers
    world.cut.clear()
    world.run(5 * SECOND)
    assert world.problem(requested) is None, "created, here or elsewhere"
    agreed(world)


@pytest.mark.slow
def test_R7_heartbeats_do_not_grow_with_databases() -> None:
    from protocol.cluster import liveness
    from protocol.turn import Turn
    from protocol.wire import codec

    world = formed(3, 1)
    node = world.machines["p1"].node
    assert node is not None

    def size() -> int:
        beat = liveness.heartbeat(Turn(node.state, world.now))
        assert isinstance(beat, Heartbeat)
        return len(codec.encode(beat))

    before = size()
    for i in range(30):
        world.query("p1", f"db{i}")
        world.run(SECOND // 5)
    assert abs(size() - before) <= 4


@pytest.mark.parametrize(
    "seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(8, 40))]
)
@pytest.mark.slow
def test_random_faults_end_in_agreement(seed: int) -> None:
    """Queries run while messages are lost, duplicated and reordered, and nodes are partitioned or
    crash. After the faults end, each name must have one incarnation, all directories must be equal,
    and the databases must answer and fall asleep."""
    chance = random.Random(seed)
    nodes = chance.choice([3, 4, 5])
    world = formed(nodes, chance.choice([1, 2, 3]))
    loss = chance.choice([0.0, 0.02, 0.2])
    world.lose = lambda *_: chance.random() < loss
    twice = chance.choice([0.0, 0.1])
    slowest = chance.choice([1, 20, 300])
    world.delays = lambda: tuple(
        chance.randrange(1, slowest + 1) * MILLISECOND
        for _copy in range(2 if chance.random() < twice else 1)
    )
    requests: list[int] = []
    for _ in range(25):
        peers = sorted(world.machines)
        match chance.randrange(6):
            case 0:
                world.partition(*chance.sample(peers, chance.randrange(1, nodes)))
            case 1:
                world.cut = {
                    (a, b) for a in peers for b in peers if a != b and chance.random() < 0.2
                }
            case 2 if sum(m.node is not None for m in world.machines.values()) > nodes // 2 + 1:
                world.crash(chance.choice(peers))
            case 3:
                for peer, machine in world.machines.items():
                    if machine.node is None:
                        world.boot(peer)
            case 4:
                world.cut.clear()
            case _:
                alive = [
                    peer for peer, machine in world.machines.items() if machine.node is not None
                ]
                requests.append(
                    world.query(chance.choice(alive), chance.choice(["users", "books"]))
                )
        world.run(chance.randrange(1, 4 * SECOND))
    world.cut.clear()
    world.lose = lambda *_: False
    world.delays = lambda: (MILLISECOND,)
    for peer, machine in world.machines.items():
        if machine.node is None:
            world.boot(peer)
    world.run(40 * SECOND)
    agreed(world)
    for name in ("users", "books"):
        records = world.machines["p1"].node.state.living(f"myapp_{name}")  # type: ignore[union-attr]
        assert len(records) <= 1
        requested = [world.query(peer, name) for peer in world.machines]
        world.run(15 * SECOND)
        problems = {world.problem(request) for request in requested}
        assert problems == {None}, (seed, problems, world.story()[-9000:])
    world.run(60 * SECOND)
    agreed(world)
    assert world.phases() == {"hibernating"}, (seed, world.story()[-9000:])


def test_P10_request_for_an_existing_name_gets_the_record_at_once() -> None:
    """p4 has missed every update about the database, and its directory sync hangs."""
    world = formed(4)
    world.lose = lambda _sender, to, message: to == "p4" and not isinstance(message, Heartbeat)
    world.query("p1")
    world.run(2 * SECOND)
    assert not world.state("p4").records
    world.lose = lambda _sender, _to, message: isinstance(message, SyncRequest)
    late = world.query("p4")
    world.run(20 * MILLISECOND)
    assert world.hops(late), world.story()
