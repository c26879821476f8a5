"""The stories that the explorer searches: an initial state, and bounds on what may happen next."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from attrs import frozen

from protocol import inputs as ip
from protocol.node import Node
from protocol.wire.messages import (
    AcceptRequest,
    AcceptResponse,
    FenceRequest,
    Heartbeat,
    IdleUpdate,
    Message,
    PrefetchResponse,
    PromiseRequest,
    RecordUpdate,
    SleepCommit,
    SleepProposal,
)
from tests.explore.builder import Builder, Lost
from tests.explore.world import FOUNDS, Action, Bounds


@frozen
class Story:
    """Each of ``bounds`` is searched separately. The story finds a violation for each of
    ``invariants`` when its guards are disabled."""

    name: str
    title: str
    begin: Callable[[], Builder]
    bounds: tuple[Bounds, ...]
    invariants: tuple[str, ...]


def _state(wanted: str) -> Callable[[Node], bool]:
    return lambda engine: all(view.state == wanted for view in engine.view())


def _created(nodes: int, replication_factor: int, lost: tuple[int, ...] = ()) -> Builder:
    """All nodes know each other, and a client of p1 has created the database. Messages to the nodes
    in ``lost`` never arrive meanwhile."""
    builder = Builder(nodes, replication_factor)
    builder.found()
    builder.query(0)
    _finish(builder, lost)
    return builder


def _finish(builder: Builder, lost: tuple[int, ...] = ()) -> None:
    def is_lost(_from: int, to: int, _message: Message) -> bool:
        return to in lost

    builder.settle(is_lost)
    for node in builder.nodes:
        builder.until(
            node, lambda engine: _state("active")(engine) and not engine.state.creations, is_lost
        )


def idle() -> Builder:
    """Three members are idle. p2 and p3 are just reporting that to p1, which would coordinate the
    sleep."""
    builder = _created(3, 3)
    for node in builder.nodes:
        builder.until(node, _state("idle"), None)
    builder.drop(lambda _from, _to, message: not isinstance(message, IdleUpdate))
    return builder


def asleep() -> Builder:
    """Three members hibernate, sealed. The messages of that sleep may still arrive, late or
    again."""
    builder = idle()
    builder.late(builder.settle())
    builder.drop(
        lambda _from, _to, message: (
            not isinstance(message, PromiseRequest | SleepProposal | SleepCommit | RecordUpdate)
        )
    )
    return builder


def woken_apart() -> Builder:
    """Three members have slept. A client of p1 has woken the database and written to it. Nothing of
    that has reached p3, and all of it may still arrive."""
    builder = asleep()
    builder.drop()
    builder.query(0)
    builder.late(builder.settle(lambda _from, to, _message: to == 2))
    builder.drop(lambda _from, to, _message: to != 2)
    return builder


def paused_coordinator() -> Builder:
    """All are idle, and their reports are in flight to p1. p2 and p3 consider p1 down, so for them
    p2 is the coordinator."""
    builder = idle()
    late = builder.under_way
    builder.pause(1, 2)
    builder.pause(2, 1)
    builder.late(late)
    builder.drop(lambda _from, _to, message: not isinstance(message, IdleUpdate))
    return builder


def two_creators() -> Builder:
    """Of five known nodes, p4 and p5 are down. p1 sees p2 and p3 as live. p2 considers p1 down, and
    has just received a query for a new name."""
    builder = Builder(5, 1)
    builder.found()
    builder.pause(0, 1)
    builder.exchange_heartbeats((2, 0))
    builder.pause(2, 0)
    builder.exchange_heartbeats((1, 2))
    builder.pause(1, 2)
    builder.query(1)
    return builder


def stale() -> Builder:
    """There are five known nodes. The database was dropped while p5 was away, and created again
    while p4 was cut off too. p5 is back, and heartbeats between it and the others are under way."""
    builder = _created(5, 1)
    first = next(iter(builder.engine(0).state.records))
    builder.crash(4)
    builder.drop_database(first, (0, 1, 2, 3))
    builder.query(0)
    _finish(builder, (3, 4))
    builder.boot(4)
    builder.drop()
    for node in (0, 1, 2, 3):
        builder.meet(node, 4)
        builder.meet(4, node)
    return builder


def wiped() -> Builder:
    """Of five known nodes, p1 has a database. p2 and p3 know it; p4 and p5 do not, and consider p1
    and p2 down. p3 has lost its disk, restarted, and reached p4 and p5. Heartbeats of p1 and p2 to
    it are in flight."""
    builder = _created(5, 1, (3, 4))
    builder.drop()
    builder.crash(2)
    builder.wipe(2)
    builder.pause(3, 4)
    builder.pause(4, 3)
    builder.boot(2)
    builder.drop()
    three = (2, 3, 4)
    builder.exchange_heartbeats(*((a, b) for a in three for b in three if a != b))
    builder.drop()
    builder.meet(0, 2)
    builder.meet(1, 2)
    return builder


def joined_apart() -> Builder:
    """p4 and p5 have joined through p2 and p3 while p1 was away, so p1 knows only three nodes. Then
    the network was cut, and p3, p4 and p5 have created a database that p1 and p2 do not know. p1 is
    back, and has received nothing new yet."""
    away, others = (0,), (1, 2, 3, 4)
    builder = Builder(5, 1, unknown_peers=True)
    builder.do(Action("boot", 0, FOUNDS))
    builder.boot(1, 2)
    builder.exchange_heartbeats(*((a, b) for a in (0, 1, 2) for b in (0, 1, 2) if a != b))
    builder.boot(3, 4)
    builder.drop(lambda _from, to, _message: to in away)
    builder.exchange_heartbeats(*((a, b) for a in others for b in others if a != b), lost=away)
    builder.pause(2, 3)
    builder.exchange_heartbeats((4, 2), lost=away)
    builder.query(2)
    _finish(builder, (0, 1))
    builder.drop()
    return builder


def _changing(builder: Builder) -> Builder:
    """Run until p1, the leader, has just begun the reconfiguration that an operator requested."""
    for _ in range(3):
        for node in filter(partial(builder.world.up, builder.state), builder.nodes):
            builder.pass_due(node)
        begun = builder.settle(lambda _from, _to, message: not isinstance(message, Heartbeat))
        if any(replica.membership.change for replica in builder.engine(0).state.replicas.values()):
            builder.late(begun)
            builder.drop(lambda _from, _to, message: isinstance(message, Heartbeat))
            return builder
    raise AssertionError("p1 never begins to change the members")


def retired() -> Builder:
    """Of four nodes, p3 is dead, and an operator has retired it."""
    builder = _created(4, 3)
    builder.crash(2)
    builder.order(0, lambda now: ip.Retire(now, 0, "p3"))
    return _changing(builder)


def decommissioned() -> Builder:
    """Of four nodes, p3 is being decommissioned."""
    builder = _created(4, 3)
    builder.order(2, lambda now: ip.Decommission(now, 0, "p3"))
    return _changing(builder)


def shrunk() -> Builder:
    """An operator on p2 has just resized a database from four replicas to three."""
    builder = _created(4, 4)
    (incarnation,) = builder.engine(0).state.records
    builder.order(1, lambda now: ip.SetPreference(now, 0, incarnation, -1, 3))
    return builder


def drop_requested() -> Builder:
    """An operator on p2 has just requested the drop of an awake database."""
    builder = _created(3, 3)
    builder.request_drop(1, *builder.engine(0).state.records)
    return builder


def _of(*kinds: type) -> Lost:
    return lambda _from, _to, message: isinstance(message, kinds)


def _restoring(builder: Builder, held: Lost) -> Builder:
    """An operator has ordered a restore at p1. It has got as far as it can without ``held``."""
    builder.drop()
    builder.request_restore(0)
    builder.settle_except(held)
    return builder


def fence_asleep() -> Builder:
    """Three members hibernate. p1 has an epoch for a restore, and its fence is under way."""
    return _restoring(asleep(), _of(FenceRequest))


def fence_awake() -> Builder:
    """The same while they serve."""
    return _restoring(_created(3, 3), _of(FenceRequest))


def restored() -> Builder:
    """Three members hibernate in the generation of a restore, which has never run."""
    return _restoring(asleep(), _of())


def _take_over(builder: Builder, node: int) -> Builder:
    builder.until(node, lambda engine: bool(engine.state.reconfigurations), None)
    return builder


def two_successors() -> Builder:
    """p1 has proposed the successor for a restore, and only it has accepted. p3 has not heard of
    that for so long that it takes over."""
    return _take_over(_restoring(asleep(), _of(AcceptRequest)), 2)


def _accepted_by_two(builder: Builder) -> Builder:
    """p1 and p2 have accepted, and the response of p2 is late. p3 has not got the successor."""
    _restoring(
        builder,
        lambda _from, to, message: (
            isinstance(message, AcceptResponse) or (isinstance(message, AcceptRequest) and to == 2)
        ),
    )
    builder.drop(_of(AcceptRequest))
    return builder


def acceptor_restarted() -> Builder:
    """p2 has restarted after it has accepted, and p3 takes over."""
    return _forgetting(wipe=False)


def _forgetting(*, wipe: bool) -> Builder:
    builder = asleep()
    late = _accepted_by_two(builder).under_way
    builder.drop()
    builder.exchange_heartbeats((1, 0), (1, 2))
    builder.crash(1)
    if wipe:
        builder.wipe(1)
    builder.boot(1)
    builder.exchange_heartbeats(*builder.everyone())
    builder.pass_due(1)
    builder.settle()
    builder.late(late)
    return _take_over(builder, 2)


def acceptor_wiped() -> Builder:
    """The same, but p2 has lost its disk."""
    return _forgetting(wipe=True)


def drop_and_restore() -> Builder:
    """p1 has the epoch for a restore, and p2 requests the next one for a drop."""
    builder = fence_asleep()
    late = builder.under_way
    builder.pause(1, 2)
    builder.request_drop(1, *builder.engine(0).state.records)
    builder.late(late)
    return builder


def restore_and_replace() -> Builder:
    """p1 has just begun to let p4 join beside p3, which is decommissioned. It is also about to
    request an epoch for a restore."""
    builder = decommissioned()
    late = builder.under_way
    _restoring(builder, _of(PrefetchResponse))
    builder.late(late)
    return builder


STORIES: Final = (
    Story(
        "sleep",
        "three members fall asleep",
        idle,
        (
            Bounds(),
            Bounds(failures=1),
            Bounds(direct=1),
            Bounds(again=2),
            Bounds(timers=2),
            Bounds(timers=1, queries=(1,)),
            Bounds(crashes=1),
            Bounds(timers=1, crashes=1, queries=(1,)),
        ),
        ("P31", "P34"),
    ),
    Story(
        "wake",
        "three members wake, and messages of their sleep come late",
        asleep,
        (
            Bounds(queries=(2,)),
            Bounds(queries=(0, 2)),
            Bounds(queries=(2,), timers=1),
            Bounds(queries=(2,), crashes=1),
            Bounds(queries=(2,), failures=1),
        ),
        (),
    ),
    Story(
        "cold_read",
        "a client wants the newest rows of a database that sleeps, while another one wakes it",
        asleep,
        (Bounds(reads=(2,), queries=(0,)), Bounds(reads=(2,), queries=(0,), crashes=1)),
        (),
    ),
    Story(
        "cold_read_partitioned",
        "p1 and p2 have woken a database and written to it, and a client of p3 wants its rows",
        woken_apart,
        (
            Bounds(reads=(2,)),
            Bounds(reads=(2,), again=1),
            Bounds(reads=(2,), timers=1),
            Bounds(reads=(2,), crashes=1),
        ),
        ("P35",),
    ),
    Story(
        "two_coordinators",
        "p1 and p2 both coordinate the sleep of three members",
        paused_coordinator,
        (
            Bounds(),
            Bounds(again=1),
            Bounds(timers=1),
            Bounds(crashes=1),
            Bounds(queries=(2,)),
        ),
        ("P32",),
    ),
    Story(
        "two_creators",
        "p1 and p2 both create one name, of five known nodes three answer",
        two_creators,
        (
            Bounds(queries=(0,), down=(3, 4)),
            Bounds(queries=(0,), down=(3, 4), again=1),
            Bounds(queries=(0,), down=(3, 4), timers=1),
            Bounds(queries=(0,), down=(3, 4), crashes=1),
        ),
        ("P10",),
    ),
    Story(
        "stale_node",
        "a node that missed a drop returns, of five known nodes",
        stale,
        (
            Bounds(down=(1, 2, 3)),
            Bounds(down=(1, 2), queries=(3, 4)),
            Bounds(),
            Bounds(queries=(4,), timers=1, crashes=1),
        ),
        ("P20",),
    ),
    Story(
        "wiped_node",
        "a node that lost its disk returns, and an existing name is queried",
        wiped,
        (
            Bounds(queries=(3,), down=(0, 1)),
            Bounds(queries=(3,), down=(0, 1), again=1, timers=1),
            Bounds(queries=(3,), down=(0, 1), crashes=1),
            Bounds(queries=(3,)),
            Bounds(queries=(3,), timers=1),
        ),
        ("P61",),
    ),
    Story(
        "joined_apart",
        "a node that has missed two joiners creates a name that they have, of five known nodes",
        joined_apart,
        (
            Bounds(queries=(0,), down=(2, 3, 4), timers=1),
            Bounds(queries=(0,), down=(2, 3, 4), timers=2, again=1),
            Bounds(queries=(0,), down=(2, 3, 4), timers=1, crashes=1),
            Bounds(queries=(0,), timers=1),
        ),
        ("P11",),
    ),
    Story(
        "replace",
        "p4 takes the place of p3, which is retired",
        retired,
        (
            Bounds(down=(2,)),
            Bounds(down=(2,), queries=(1, 3)),
            Bounds(down=(2,), failures=1, timers=1),
            Bounds(down=(2,), again=1),
            Bounds(down=(2,), crashes=1, timers=1),
        ),
        ("P51",),
    ),
    Story(
        "decommission",
        "p4 joins beside p3, which is decommissioned and then leaves",
        decommissioned,
        (Bounds(), Bounds(timers=1, queries=(2,)), Bounds(timers=1, crashes=1)),
        (),
    ),
    Story(
        "shrink",
        "one of four members leaves",
        shrunk,
        (Bounds(queries=(3,)), Bounds(timers=2, failures=1), Bounds(timers=1, crashes=1)),
        (),
    ),
    Story(
        "drop",
        "a database is dropped while clients write to it",
        drop_requested,
        (Bounds(timers=1, queries=(2,)), Bounds(timers=2, crashes=1, queries=(0, 2))),
        (),
    ),
    Story(
        "fence_and_wake",
        "a hibernating database is fenced while clients wake and read it",
        fence_asleep,
        (Bounds(queries=(2,)), Bounds(reads=(2,)), Bounds(queries=(1,), crashes=1)),
        (),
    ),
    Story(
        "fence_and_write",
        "a database is fenced while clients write to it",
        fence_awake,
        (Bounds(direct=1), Bounds(queries=(2,), crashes=1), Bounds(direct=1, timers=1)),
        (),
    ),
    Story(
        "read_after_restore",
        "a restored database is read at p3 while a client of p1 wakes it for the first time",
        restored,
        (Bounds(reads=(2,), queries=(0,)), Bounds(reads=(2,), queries=(0,), crashes=1)),
        ("P35",),
    ),
    Story(
        "two_successors",
        "p1 and p3 both coordinate the end of a generation",
        two_successors,
        (Bounds(), Bounds(again=1), Bounds(timers=1, crashes=1)),
        ("H4",),
    ),
    Story(
        "acceptor_restarted",
        "p3 takes over a restore that p1 and p2 have accepted, after p2 has restarted",
        acceptor_restarted,
        (Bounds(), Bounds(timers=1)),
        (),
    ),
    Story(
        "acceptor_wiped",
        "the same after p2 has lost its disk",
        acceptor_wiped,
        (Bounds(), Bounds(timers=2), Bounds(queries=(1,), timers=1)),
        (),
    ),
    Story(
        "drop_and_restore",
        "a database is dropped while it is restored",
        drop_and_restore,
        (Bounds(), Bounds(timers=1, queries=(2,)), Bounds(timers=2, crashes=1)),
        (),
    ),
    Story(
        "restore_and_replace",
        "a database is restored while one of its members is replaced",
        restore_and_replace,
        (Bounds(direct=1), Bounds(timers=2, direct=1)),
        (),
    ),
)
