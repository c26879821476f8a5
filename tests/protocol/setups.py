"""Helpers that bring several nodes into the state in which a test begins: a formed cluster, a
database that is awake or asleep, or a member that has lost its data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from protocol import inputs as ip
from protocol.config import Config
from protocol.limits import LAG_COUNTED, SECOND
from protocol.report import views
from protocol.state.replica import Replica
from protocol.wire.records import Record
from tests.protocol.several import Machine, Several
from tests.protocol.solo import Solo


def formed(count: int = 3, rf: int = 3) -> Several:
    world = Several(count, rf)
    world.run(2 * SECOND)
    return world


def created(count: int = 3, rf: int = 3) -> Several:
    world = formed(count, rf)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    return world


def asleep(count: int = 3, rf: int = 3) -> Several:
    world = created(count, rf)
    world.run(10 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    return world


def agreed(world: Several) -> None:
    assert len(world.roots()) == 1, "all directories are alike"


def nothing(_sender: str, _to: str, _message: Any) -> bool:
    return False


def run_until(world: Several, so: Callable[[], object], what: str = "that") -> None:
    """Run in steps of a millisecond until ``so()`` is true. Fail after a minute."""
    for _ in range(60_000):
        if so():
            return
        world.run(SECOND // 1000)
    raise AssertionError(f"{what} never came: {world.story()}")


def until(world: Several, event: str, times: int = 1) -> None:
    """Run until this decision has been logged ``times`` times."""
    run_until(world, lambda: len(world.events(event)) >= times, event)


def message_with(world: Several, peer: str = "p1") -> str:
    """Return the advice in this node's status, one finding per line."""
    return "\n".join(map(str, views.node(world.state(peer), world.now).advice))


def all_asleep(world: Several) -> None:
    assert set(world.states().values()) == {"hibernating"}, world.story()
    assert world.phases() == {"hibernating"}
    agreed(world)


def record(world: Several) -> Record:
    (node,) = [m.node for m in world.machines.values() if m.node is not None][:1]
    (only_record,) = node.state.records.values()
    return only_record


def here(world: Several, peer: str, incarnation: str) -> Replica:
    return world.state(peer).replicas[incarnation]


def slept_and_woken(world: Several) -> None:
    """Let the database sleep and wake, which uses at least two more epochs."""
    world.run(12 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None


def restored(world: Several, peer: str, copy: dict[str, bytes]) -> None:
    """Restart the node with an older backup of its store."""
    world.crash(peer)
    world.machines[peer].rows = dict(copy)
    world.run(SECOND)
    world.boot(peer)


def disowned(world: Several, peer: str, copy: dict[str, bytes]) -> None:
    """Restart the node with these rows, but without the identity of their store. To the node that is
    a new store, whose predecessor is lost, and none of whose promises can be trusted (P62)."""
    restored(world, peer, {key: row for key, row in copy.items() if key != "identity"})


def lose(world: Several, peer: str) -> None:
    """Kill this member's rqlited, and delete its data."""
    world.wiped.add(peer)
    die(world, peer)


def die(world: Several, peer: str) -> None:
    (group,) = world.groups.values()
    (replica,) = world.state(peer).replicas.values()
    for node_id in [node_id for node_id, (owner, _run) in group.running.items() if owner == peer]:
        del group.running[node_id]
    dead = {"code": -9, "cause": "killed", "wal_empty": False}
    world.step(
        peer, ip.ProcessExited, incarnation=replica.incarnation, run=replica.process.run, **dead
    )


def order(world: Several, peer: str) -> int:
    """Request a drop of the database on this node, and return the id of the request."""
    world.requests += 1
    request = -world.requests
    world.step(peer, ip.DropDatabase, request=request, incarnation=record(world).incarnation)
    return request


def drop(world: Several, peer: str) -> str:
    """Drop the database, and return the operator's error, or an empty string on success."""
    request = order(world, peer)
    for _ in range(60):
        if request not in world.answers:
            world.run(SECOND // 5)
    return world.problem(request) or ""


def with_databases(count: int, starts: int) -> Solo:
    solo = Solo(
        Config(
            "p1",
            replication_factor=1,
            starts=starts,
            hibernation_timeout=600 * SECOND,
            wake_behind=SECOND,
        )
    )
    for number in range(count):
        solo.query(f"d{number}")
    solo.wait(2 * SECOND)
    return solo


def wait_with_lag(solo: Solo, time: int) -> None:
    """Let time pass on a node that handles each of its deadlines late."""
    until = solo.now + time
    while solo.now < until:
        solo.node.state.timers.set("lag", "", solo.now + 1)
        solo.now += 2 * LAG_COUNTED
        solo.step(ip.Tick)


def lag(solo: Solo) -> None:
    """Make the node as late as it can count, as if it had just missed many deadlines."""
    solo.node.state.lag, solo.node.state.lag_at = LAG_COUNTED, solo.now


def watch(world: Several, kind: type) -> list[tuple[str, Any]]:
    """Return a list that collects each later action of this kind, together with its node."""
    seen, execute = list[tuple[str, Any]](), world.execute

    def intercept(machine: Machine, action: object) -> None:
        if isinstance(action, kind):
            seen.append((machine.peer, action))
        execute(machine, action)

    world.execute = intercept  # type: ignore[method-assign]
    return seen
