"""A read that meets the repair or move of a hibernating database does not wake it (P34, P69). The
node under test is p2, and p1 coordinates."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Seal
from tests.protocol.driver import WORKER, Output, ScriptedNode
from tests.protocol.reconfigure.states import (
    END,
    NEXT_EPOCH,
    fetch_ends,
    log_is_read,
    offer,
    successor,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, record
from tests.protocol.states import hibernating_member

SEALED = record(seal=Seal(EPOCH, END.index))
FENCE = ms.FenceRequest(evolve(SEALED, fenced=True), "fence", NEXT_EPOCH, links=True)
SUCCESSOR = successor(seal=Seal(NEXT_EPOCH, END.index))
RETRY = fx.SealedCopy(WORKER, "myapp", "users", retry=True)
DENIAL = evolve(RETRY, retry=False)


def worker_reads(node: ScriptedNode) -> Output:
    return node.step(ip.ReadSealed, WORKER, "myapp", "users")


def members_respond(node: ScriptedNode, effects: Output, *, asleep: bool) -> Output:
    response = ms.CurrentResponse(DATABASE, effects.sent_one(ms.CurrentRequest).number, asleep)
    return node.receive(response, sender="p1") + node.receive(response, sender="p3")


def fenced_member() -> ScriptedNode:
    node = hibernating_member("p2", SEALED)
    node.receive(FENCE, sender="p1")
    log_is_read(node)
    return node


def member_that_accepted(epoch: int = NEXT_EPOCH) -> ScriptedNode:
    node = fenced_member()
    node.receive(ms.AcceptRequest(FENCE.record, "accept", epoch, SUCCESSOR, MEMBERS), sender="p1")
    assert fetch_ends(node).sent_one(ms.AcceptResponse).accepted
    return node


def test_read_that_the_fence_interrupts_is_retried() -> None:
    node = hibernating_member("p2", SEALED)
    worker_reads(node)
    assert node.receive(FENCE, sender="p1").action(fx.SealedCopy) == RETRY


def test_read_is_retried_if_the_other_members_are_ahead() -> None:
    node = hibernating_member("p2", SEALED)
    assert members_respond(node, worker_reads(node), asleep=False).action(fx.SealedCopy) == RETRY


def test_first_read_since_a_boot_is_retried_between_the_promise_and_the_fence() -> None:
    node = hibernating_member("p2", SEALED)
    node.receive(ms.PrefetchRequest(SEALED, "prefetch", None, MEMBERS), sender="p1")
    request = ms.PromiseRequest(DATABASE, NEXT_EPOCH, "reconfigure", SEALED.stamp)
    assert node.receive(request, sender="p1").sent_one(ms.PromiseResponse).granted

    assert members_respond(node, worker_reads(node), asleep=False).action(fx.SealedCopy) == RETRY


def test_read_is_retried_if_one_member_is_ahead_and_the_other_is_down() -> None:
    node = hibernating_member("p2", SEALED)
    node.peer_goes_down("p3")
    request = worker_reads(node).sent_one(ms.CurrentRequest)
    node.receive(ms.CurrentResponse(DATABASE, request.number, asleep=False), sender="p1")
    assert node.advance(limits.CURRENT_TIMEOUT).action(fx.SealedCopy) == RETRY


@pytest.mark.parametrize("epoch", [NEXT_EPOCH, NEXT_EPOCH + 1], ids=["first attempt", "second"])
def test_read_of_a_fenced_database_waits_and_then_gets_the_next_generation(epoch: int) -> None:
    node = member_that_accepted(epoch)
    waiting = worker_reads(node) + node.advance(limits.CURRENT_TIMEOUT)
    assert not waiting.actions(fx.SealedCopy) + waiting.sent(ms.CurrentRequest)
    assert node.receive(ms.RecordUpdate(SUCCESSOR), sender="p1").action(fx.SealedCopy) == RETRY
    permit = members_respond(node, worker_reads(node), asleep=True).action(fx.SealedCopy)
    assert (permit.open, permit.seal) == (True, SUCCESSOR.seal)


@pytest.mark.parametrize("error", ["", "no member has it"])
def test_read_waits_for_the_first_fetch_of_the_next_generations_origin(error: str) -> None:
    node = fenced_member()
    fetch = node.receive(ms.RecordUpdate(SUCCESSOR), sender="p1").action(fx.Fetch)
    assert not worker_reads(node).sent(ms.CurrentRequest)
    assert node.step(ip.Fetched, fetch.request, DATABASE, error).action(fx.SealedCopy) == RETRY
    assert worker_reads(node).sent(ms.CurrentRequest)


def test_read_that_waits_at_a_replaced_member_goes_to_the_next_members() -> None:
    node = fenced_member()
    worker_reads(node)
    moved = evolve(SUCCESSOR, members=(offer("p1"), offer("p3"), offer("p4")))
    assert node.receive(ms.RecordUpdate(moved), sender="p1").action(fx.SealedCopy) == RETRY
    assert {hop.peer for hop in worker_reads(node).action(fx.SealedCopy).hops} == {*moved.peers}


def test_read_does_not_wait_for_ever_for_a_reconfiguration() -> None:
    node = fenced_member()
    worker_reads(node)
    assert node.advance(limits.CURRENT_LONGEST).action(fx.SealedCopy) == DENIAL


def test_read_of_a_database_that_was_fenced_while_awake_does_not_wait() -> None:
    node = hibernating_member("p2")
    node.receive(evolve(FENCE, record=record(fenced=True)), sender="p1")
    assert worker_reads(node).action(fx.SealedCopy) == DENIAL
