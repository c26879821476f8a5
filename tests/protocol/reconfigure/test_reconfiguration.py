"""A generation ends with every acknowledged write, and has one successor (H4, H5)."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import node
from protocol.limits import MILLISECOND, SECOND
from protocol.local import bootstrap
from protocol.reconfigure import coordinator
from protocol.wire.messages import (
    AcceptRequest,
    AcceptResponse,
    FenceResponse,
    Goal,
    PrefetchRequest,
    PromiseRequest,
    RestoreRequest,
)
from protocol.wire.records import LogEnd, Origin, Position, Record
from tests.protocol.setups import (
    agreed,
    asleep,
    created,
    disowned,
    nothing,
    order,
    record,
    run_until,
    until,
)
from tests.protocol.several import Machine, Several, only

EARLIER = Position(1, 2)


class Disks:
    """Adds the outcomes of ``Fetch`` and ``ReadLogEnd`` to a world."""

    def __init__(self, world: Several, **ends: tuple[int, int]) -> None:
        self.world, self.ends, self.error = world, ends, ""
        self.incarnation = record(world).incarnation
        self._execute = world.execute
        world.execute = self.execute

    def execute(self, machine: Machine, action: Any) -> None:
        world, peer = self.world, machine.peer
        fields: dict[str, Any] = {"incarnation": self.incarnation}
        if isinstance(action, fx.Fetch):
            fields |= {"request": action.request, "error": self.error}
            world.later(MILLISECOND, lambda: world.step(peer, ip.Fetched, **fields))
        elif isinstance(action, fx.ReadLogEnd):
            running = world.groups[self.incarnation].running.values()
            assert peer not in [owner for owner, _ in running], "its log may still grow"
            end = LogEnd(action.generation, *self.ends.get(peer, (2, 50)))
            fields |= {"request": action.request, "end": end}
            world.later(MILLISECOND, lambda: world.step(peer, ip.LogEndRead, **fields))
        else:
            self._execute(machine, action)

    def order(self, peer: str, kind: Any, **fields: Any) -> int:
        self.world.requests += 1
        request = -self.world.requests
        self.world.step(peer, kind, request=request, incarnation=self.incarnation, **fields)
        return request

    def restore(self, peer: str, key: str = "k") -> int:
        return self.order(peer, ip.Restore, origin=Origin(self.incarnation, EARLIER), key=key)

    def problem(self, request: int) -> str | None:
        run_until(self.world, lambda: request in self.world.answers)
        return self.world.problem(request)

    def record(self, peer: str) -> Record:
        return self.world.state(peer).records[self.incarnation]

    def begin(self, peer: str, goal: Goal) -> None:
        """Begin a reconfiguration in a step of its own, as the repair of a hibernating database
        does."""

        def handle(turn: Any, _tick: ip.Tick) -> None:
            assert coordinator.begin(turn, turn.state.replicas[self.incarnation], goal)

        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(vars(node)["_INPUTS"], ip.Tick, handle)
            self.world.step(peer, ip.Tick)


@pytest.mark.parametrize("begin", [created, asleep])
@pytest.mark.parametrize("peer", ["p1", "p4"])
def test_H4_restore_ends_the_generation_with_the_newest_log(begin: Any, peer: str) -> None:
    world = begin(4)
    disks = Disks(world, p1=(2, 70), p2=(3, 60), p3=(3, 59))
    assert disks.problem(disks.restore(peer)) is None
    new = disks.record(peer)
    assert (new.generation.number, new.generation.end) == (2, LogEnd(1, 3, 60))
    assert [(receipt.restored, receipt.undo) for receipt in new.receipts] == [
        (EARLIER, Position(1, 60))
    ]
    world.run(SECOND)
    agreed(world)
    assert set(world.states().values()) == {"hibernating"}


@pytest.mark.parametrize(("seen", "restored"), [(60, True), (59, False)])
def test_conditional_restore_overwrites_no_entry_that_its_requester_has_not_seen(
    seen: int, restored: bool
) -> None:
    """Only one member has the last entry, and it is not the coordinator."""
    disks = Disks(created(), p1=(2, 59), p2=(2, 59), p3=(2, 60))
    staged = Origin("staged-0", Position(1, 1))
    request = disks.order("p1", ip.Restore, origin=staged, key="k", unless_after=Position(1, seen))
    assert disks.problem(request) is None
    new, kept = disks.record("p1"), Origin(disks.incarnation, Position(1, 60), 2)
    assert new.generation.origin == (staged if restored else kept)
    assert [receipt.undo for receipt in new.receipts] == [Position(1, 60)]


def test_repeated_key_does_not_restore_again_even_after_another_restore() -> None:
    disks = Disks(created())
    for peer, key in (("p1", "a"), ("p2", "b"), ("p3", "a")):
        assert disks.problem(disks.restore(peer, key)) is None
    assert disks.record("p3").generation.number == 3


def test_H4_origin_that_cannot_be_fetched_changes_nothing() -> None:
    world = created()
    disks = Disks(world)
    disks.error = "1.2 is missing"
    assert disks.problem(disks.restore("p2")) == "rejected"
    assert not world.events("fenced")
    assert set(world.states().values()) == {"active"}


def test_H5_wait_for_a_lease_ends_when_the_last_member_has_stopped() -> None:
    world, late = created(), list[tuple[str, FenceResponse]]()

    def keep(sender: str, to: str, message: object) -> bool:
        if sender == "p3" and isinstance(message, FenceResponse):
            late.append((to, message))
            return True
        return False

    disks, world.lose = Disks(world), keep
    disks.restore("p1")
    world.run(SECOND)
    to, response = late[0]
    for other in (evolve(response, token="0.0"), evolve(response, rejected=True)):
        world.step(to, ip.Received, sender="p3", message=other)
    assert not world.events("reconfigured")
    world.step(to, ip.Received, sender="p3", message=response)
    assert world.events("reconfigured")


def _delayed_leases(world: Several) -> list[RestoreRequest]:
    """The confirmations that p4 sends from now on are collected instead of delivered."""
    leases: list[RestoreRequest] = []

    def keep(sender: str, _to: str, message: object) -> bool:
        if sender == "p4" and isinstance(message, RestoreRequest) and message.until:
            leases.append(message)
            return True
        return False

    world.lose = keep
    return leases


def test_lease_that_arrives_after_a_failed_restore_starts_no_new_one() -> None:
    world = created(4)
    disks, leases = Disks(world), _delayed_leases(world)
    disks.error = "1.2 is missing"
    request = disks.restore("p4")
    run_until(world, lambda: len(leases) == 2)
    world.step("p1", ip.Received, sender="p4", message=leases[0])
    assert disks.problem(request) == "rejected"
    disks.error, world.lose = "", nothing
    world.step("p1", ip.Received, sender="p4", message=leases[1])
    world.run(5 * SECOND)
    assert not world.events("fenced")


def test_lease_that_arrives_late_is_not_extended() -> None:
    world = created(4)
    disks, leases = Disks(world), _delayed_leases(world)
    disks.restore("p4")
    world.run(2 * SECOND)
    world.step("p1", ip.Received, sender="p4", message=leases[0])
    assert world.state("p1").reconfigurations[disks.incarnation].until == leases[0].until


@pytest.mark.parametrize(("seen", "origin"), [(60, EARLIER), (59, Position(1, 60))])
def test_conditional_restore_keeps_an_entry_that_its_requester_has_not_seen(
    seen: int, origin: Position
) -> None:
    disks = Disks(created(), p2=(2, 60))
    fields = {"origin": Origin(disks.incarnation, EARLIER), "unless_after": Position(1, seen)}
    assert disks.problem(disks.order("p1", ip.Restore, key="k", **fields)) is None
    assert disks.record("p1").generation.origin.position == origin


def test_H4_members_finish_the_restore_that_a_dead_coordinator_had_chosen() -> None:
    world = created()
    disks = Disks(world)
    world.lose = only(AcceptResponse)
    request = disks.restore("p3")
    run_until(world, lambda: world.state("p2").replicas[disks.incarnation].fence.accepted)
    world.crash("p1")
    world.lose = nothing
    assert disks.problem(request) is None
    assert world.events("reconfiguration resumed")
    assert disks.record("p3").generation.number == 2


def test_H5_fence_survives_a_restart_of_all_nodes_and_ends_without_the_restore() -> None:
    world = created()
    disks = Disks(world)
    disks.restore("p1")
    until(world, "fenced", 3)
    for peer in world.machines:
        world.crash(peer)
    world.run(SECOND)
    for peer in world.machines:
        world.boot(peer)
    assert set(world.states().values()) == {"fenced"}
    world.run(15 * SECOND)
    agreed(world)
    assert disks.record("p1").generation.origin == Origin(disks.incarnation, Position(1, 50), 2)


def test_H5_old_member_that_returns_learns_the_successor() -> None:
    world = created()
    disks = Disks(world)
    world.partition("p3")
    assert disks.problem(disks.restore("p1")) is None
    assert disks.record("p3").generation.number == 1
    world.cut.clear()
    world.run(5 * SECOND)
    assert "p3" in world.events("generation begun")


def test_P66_drop_waits_for_the_reconfiguration() -> None:
    world = created()
    disks = Disks(world)
    world.lose = only(AcceptRequest)
    disks.restore("p1")
    until(world, "fenced", 3)
    request = order(world, "p2")
    world.run(SECOND)
    assert set(world.states().values()) == {"fenced"}
    world.lose = nothing
    assert disks.problem(request) is None
    assert world.events("reconfigured")


def test_H4_fenced_member_does_not_help_another_to_recover_its_promises() -> None:
    """The other member may have accepted a successor, and no epoch makes up for forgetting that."""
    world = created()
    disks = Disks(world)
    world.lose = only(AcceptRequest)
    disks.restore("p1")
    until(world, "fenced", 3)
    disowned(world, "p3", world.machines["p3"].rows)
    world.run(10 * SECOND)
    assert world.syncing() == set()
    assert set(world.state("p3").forgotten) == {disks.incarnation}


def test_P66_fenced_member_promises_no_epoch_for_a_drop() -> None:
    world = created()
    disks = Disks(world)
    world.lose = only(AcceptRequest)
    disks.restore("p1")
    until(world, "fenced", 3)
    request = PromiseRequest(disks.incarnation, 99, "drop", disks.record("p3").stamp)
    world.step("p3", ip.Received, sender="p2", message=request)
    assert world.state("p3").replicas[disks.incarnation].epochs.promise.epoch < 99


@pytest.mark.parametrize(("store", "bootstraps"), [(None, True), ("", True), ("another", False)])
def test_P67_intact_member_bootstraps_unless_the_record_names_another_store(
    store: str | None, bootstraps: bool
) -> None:
    """The other store may be that of a second process under the same peer id (P63). p3 makes no
    offer, so its entry has the store that the coordinator knows, or none if that runs 0.4."""
    world = asleep()
    disks = Disks(world)
    world.lose = only(PrefetchRequest, "p3")
    with pytest.MonkeyPatch.context() as patch:
        if store is not None:
            patch.setattr(coordinator, "_newest_stores", lambda _: {"p3": store})
        assert disks.problem(disks.restore("p1")) is None
    world.run(10 * MILLISECOND)
    own = disks.record("p3").member("p3")
    assert own is not None
    assert own.store == (world.state("p3").store if store is None else store)
    assert bootstrap.pending(world.state("p3").replicas[disks.incarnation]) == bootstraps


def test_P67_member_of_a_hibernating_database_is_replaced_without_a_start() -> None:
    world = asleep(4)
    disks, old = Disks(world), record(world)
    (new,) = world.machines.keys() - {*old.peers}
    starts = len(world.events("instance started"))
    disks.begin(old.peers[0], Goal(members=(*old.peers[:2], new)))
    world.run(2 * SECOND)
    assert world.states() == dict.fromkeys((*old.peers[:2], new), "hibernating")
    assert len(world.events("instance started")) == starts


@pytest.mark.parametrize(("bucket", "index"), [(None, 50), (EARLIER, 50), (Position(1, 80), 80)])
def test_P68_recovery_takes_the_newest_copy(bucket: Position | None, index: int) -> None:
    world = created(5)
    disks, (kept, *lost) = Disks(world), record(world).peers
    assert disks.problem(disks.order(kept, ip.Recover, key="r")) == "bad-request"
    for peer in lost:
        world.crash(peer)
    world.run(10 * SECOND)
    assert disks.problem(disks.order(kept, ip.Recover, key="r")) == "members-unheard"
    for peer in lost:
        assert world.retire(kept, peer).problem is None
    world.run(3 * SECOND)
    assert disks.problem(disks.order(kept, ip.Recover, key="r", bucket=bucket)) is None
    new = disks.record(kept)
    assert (new.generation.number, new.generation.origin.position) == (1001, Position(1, index))
    assert {*new.peers} == world.machines.keys() - {*lost}
