"""The token generation of a database: how it is raised, replicated and reported (P24, R90)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import (
    RecordUpdate,
    SyncPage,
    SyncRecords,
    TokenGenerationRequest,
)
from tests.protocol.setups import agreed, asleep, created, drop, formed, nothing, record, run_until
from tests.protocol.several import Several, only

PEERS = ("p1", "p2", "p3")


def revoke(world: Several, peer: str) -> fx.Answer:
    """Revoke the database's tokens on this node, and run only until the answer arrives."""
    world.requests += 1
    request = world.requests
    world.step(peer, ip.RevokeTokens, request=request, incarnation=record(world).incarnation)
    run_until(world, lambda: request in world.answers)
    answer = world.answers[request]
    assert isinstance(answer, fx.Answer)
    return answer


def describe(world: Several, peer: str, incarnation: str = "") -> fx.Described | str | None:
    """Return this node's description of ``users``, or its error."""
    world.requests += 1
    request = world.requests
    named = {"app": "myapp", "name": "users", "incarnation": incarnation}
    world.step(peer, ip.DescribeDatabase, request=request, **named)

    def found() -> list[fx.Described]:
        return [described for _, described in world.described if described.request == request]

    run_until(world, lambda: found() or request in world.answers)
    return found()[0] if found() else world.problem(request)


def generations(world: Several, *peers: str) -> list[int]:
    records = [record for peer in peers or PEERS for record in world.state(peer).records.values()]
    return [record.token_generation for record in records]


@pytest.mark.slow
def test_P24_revocation_wakes_nothing_and_survives_sleeps_and_restarts() -> None:
    world = asleep(4)
    assert revoke(world, "p4").problem is None
    assert generations(world, *PEERS, "p4") == [1, 1, 1, 1]
    world.run(2 * SECOND)
    assert set(world.states().values()) == {"hibernating"}
    assert not any(group.running for group in world.groups.values())
    for step in (world.crash, world.boot):
        for peer in world.machines:
            step(peer)
    world.run(5 * SECOND)
    world.query("p1")
    world.run(20 * SECOND)
    assert generations(world, *PEERS, "p4") == [1, 1, 1, 1]
    agreed(world)


def test_P24_node_that_missed_a_revocation_still_revokes_the_tokens_issued_since() -> None:
    world = created()
    world.partition("p3")
    assert "p3" in revoke(world, "p1").detail
    world.lose = only(SyncPage)
    world.cut.clear()
    assert generations(world) == [1, 1, 0]
    assert revoke(world, "p3").problem is None
    assert generations(world) == [2, 2, 2]


def test_P24_later_record_of_nodes_that_missed_a_revocation_does_not_undo_it() -> None:
    world = created(5)
    missed = record(world)
    assert revoke(world, "p4").problem is None
    later = missed.at(missed.version._replace(sequence=9), "active")
    world.step("p4", ip.Received, sender="p1", message=RecordUpdate(later))
    assert generations(world, "p4") == [1]


def test_P24_revocation_waits_for_every_live_node() -> None:
    world = created()
    world.lose = lambda _sender, to, _message: to == "p3"
    world.later(600 * MILLISECOND, lambda: setattr(world, "lose", nothing))
    assert revoke(world, "p1").detail == "its tokens are revoked"
    assert generations(world) == [1, 1, 1]


def test_P24_tokens_are_not_revoked_without_a_majority() -> None:
    world = created()
    world.partition("p3")
    answer = revoke(world, "p3")
    assert answer.problem == "members-unheard"
    assert "are not revoked" in answer.detail
    assert generations(world) == [0, 0, 0]


def test_P24_revocation_that_only_a_minority_has_stored_is_not_acknowledged() -> None:
    world = created()
    world.lose = lambda _sender, _to, message: (
        isinstance(message, TokenGenerationRequest) and message.record.token_generation > 0
    )
    answer = revoke(world, "p1")
    assert answer.problem == "members-unheard"
    assert "may not be revoked" in answer.detail


def test_P24_tokens_issued_after_a_failed_revocation_are_revoked_by_the_next() -> None:
    world = created()
    world.lose = lambda _sender, _to, message: (
        isinstance(message, SyncPage | SyncRecords)
        or (isinstance(message, TokenGenerationRequest) and message.record.token_generation > 0)
    )
    assert revoke(world, "p1").problem == "members-unheard"
    assert generations(world) == [1, 0, 0]
    world.crash("p1")
    world.lose = nothing
    assert revoke(world, "p2").problem is None
    assert generations(world, "p2", "p3") == [2, 2]


def test_P24_restarted_node_describes_no_database_until_it_has_synced() -> None:
    world = created()
    world.crash("p3")
    assert revoke(world, "p1").problem is None
    world.boot("p3")
    assert describe(world, "p3") == "busy"
    run_until(world, lambda: not world.syncing())
    found = describe(world, "p3")
    assert isinstance(found, fx.Described)
    assert found.token_generation == 1


def test_P24_workers_are_notified_of_a_revocation_and_a_drop() -> None:
    world = created()
    incarnation = record(world).incarnation
    describe(world, "p2")
    revoke(world, "p1")
    assert drop(world, "p1") == ""
    assert len(world.described) > 1
    _, *revocations, dropped = world.described
    revoked = fx.Described(None, incarnation, "active", 1)
    assert dict(revocations) == dict.fromkeys(("p1", "p2", "p3"), revoked)
    assert dropped == ("p2", fx.Described(None, incarnation, None))


def test_dropped_database_is_not_confused_with_a_newer_one_of_its_name() -> None:
    world = created()
    old = record(world).incarnation
    assert drop(world, "p1") == ""
    world.query("p2")
    world.run(2 * SECOND)
    assert describe(world, "p3", old) == fx.Described(world.requests, old, None)
    new = fx.Described(world.requests + 1, record(world).incarnation, "active")
    assert describe(world, "p3") == new
    assert describe(world, "p3", "no id") == "bad-request"


def test_R23_node_that_missed_a_creation_looks_it_up_and_creates_nothing() -> None:
    world = formed(4)
    assert describe(world, "p4") == "no-such-database"
    assert not world.incarnations()
    world.partition("p4")
    world.query("p1")
    world.run(2 * SECOND)
    world.lose = only(SyncPage)
    world.cut.clear()
    assert not world.state("p4").records
    found = describe(world, "p4")
    assert isinstance(found, fx.Described)
    assert found.incarnation == record(world).incarnation


@pytest.mark.parametrize("dropped_first", [True, False])
def test_P24_revocation_that_meets_a_drop_succeeds(dropped_first: bool) -> None:
    world = created()
    order = {"request": 99, "incarnation": record(world).incarnation}
    world.lose = only(TokenGenerationRequest)
    if not dropped_first:
        world.step("p2", ip.RevokeTokens, **order)
    assert drop(world, "p1") == ""
    if dropped_first:
        world.step("p2", ip.RevokeTokens, **order)
    world.run(SECOND)
    assert world.problem(99) is None


def test_P24_concurrent_revocations_are_bounded() -> None:
    world = created()
    for request in range(100, 101 + limits.REVOCATIONS):
        world.step("p1", ip.RevokeTokens, request=request, incarnation=record(world).incarnation)
    world.run(SECOND)
    problems = [world.problem(100 + n) for n in range(limits.REVOCATIONS + 1)]
    assert problems == [None] * limits.REVOCATIONS + ["busy"]
