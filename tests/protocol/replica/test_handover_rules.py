"""How a leader passes its leadership on without failing a request (R68).

The node under test is the leader p1, which hands over because it is stopping. It prefers p2, whose
node leads fewer databases than that of p3.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import HANDOVER_POLL, HANDOVER_WINDOW
from protocol.wire import messages as ms
from tests.protocol.driver import WORKER, Output, ScriptedNode
from tests.protocol.replica.elections import (
    FULL_DISK,
    finds_ports_open,
    responses,
    sees_leader,
    supports,
)
from tests.protocol.samples import DATABASE
from tests.protocol.states import SLEEP_EPOCH, draining_member, idle_member, serving_member


def leader() -> ScriptedNode:
    node = serving_member("p1")
    finds_ports_open(node)
    node.receive_heartbeat("p2", load=ms.Load(1, 0, None))
    node.receive_heartbeat("p3", load=ms.Load(1, 1, None))
    return node


def stops(node: ScriptedNode) -> Output:
    return node.step(ip.Stopping) + node.advance(0)


def leader_with_a_closed_gate() -> ScriptedNode:
    """Return a leader whose worker has yet to acknowledge that the gate is closed."""
    node = leader()
    gate = stops(node).action(fx.Gate)
    assert (gate.open, gate.handover) == (False, True)
    return node


def invited(node: ScriptedNode, p2: str = "current", p3: str = "current") -> list[str | None]:
    """Drain the gate, report these states of the followers, and return who is invited."""
    node.worker_acks_gate()
    check = node.advance(HANDOVER_POLL).action(fx.CheckFollowers)
    node.step(ip.FollowersChecked, DATABASE, check.token, (p2, p3))
    return node.advance(HANDOVER_POLL).recipients(ms.TransferRequest)


def leader_that_has_invited_p2() -> ScriptedNode:
    node = leader_with_a_closed_gate()
    assert invited(node) == ["p2"]
    return node


def opens_gate(effects: Output) -> bool:
    return any(gate.open for gate in effects.actions(fx.Gate))


# --- draining the gate ----------------------------------------------------------------------------


def test_R68_transaction_that_outlasts_the_window_cancels_the_handover() -> None:
    """An election would roll it back. The requests that wait at the gate then get a turn before the
    next attempt."""
    node = leader_with_a_closed_gate()
    node.worker_acks_gate(in_flight=1)

    assert not node.advance(HANDOVER_WINDOW - 1).all_actions
    assert node.advance(1).action(fx.Gate).open
    assert not node.advance(limits.HANDOVER_RETRY - 1).actions(fx.Gate)


def test_R68_forced_handover_goes_on_after_a_whole_window() -> None:
    """The node has to leave, but a transaction still gets the usual time to end."""
    node = leader_with_a_closed_gate()
    node.advance(2 * (HANDOVER_WINDOW + limits.HANDOVER_RETRY))
    node.worker_acks_gate(in_flight=1)

    assert not node.advance(HANDOVER_WINDOW - 1).actions(fx.CheckFollowers)
    assert node.advance(1).actions(fx.CheckFollowers)


def test_R68_no_handover_begins_while_a_sleep_is_prepared() -> None:
    """Its end would open the gate, which the vote on the sleep needs closed."""
    node = draining_member("p2", leader="p2")
    finds_ports_open(node)

    assert not stops(node).actions(fx.Gate)


# --- choosing a successor -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("p2", "p3", "expected"),
    [("behind", "current", ["p3"]), ("unreachable", "behind", [])],
)
def test_R68_only_a_member_with_the_whole_log_is_invited(
    p2: str, p3: str, expected: list[str]
) -> None:
    """Any other would depose the leader only to lose the election."""
    assert invited(leader_with_a_closed_gate(), p2, p3) == expected


@pytest.mark.parametrize(
    "heartbeats",
    [
        pytest.param([{"load": ms.Load(2, 2, None)}], id="leads more"),
        pytest.param([{"decommissioning": True}], id="is decommissioning"),
        pytest.param([{"unhealthy": FULL_DISK}], id="is unhealthy"),
        pytest.param([{"unhealthy": FULL_DISK}, {"unhealthy": None}], id="is on probation"),
    ],
)
def test_R68_member_is_passed_over_if_its_node(heartbeats: list[dict[str, Any]]) -> None:
    """The leadership would soon have to move again."""
    node = leader()
    for fields in heartbeats:
        node.receive_heartbeat("p2", **fields)
    stops(node)

    assert invited(node) == ["p3"]


def test_R68_member_whose_node_has_begun_to_stop_is_passed_over() -> None:
    """It would ignore the invitation."""
    node = leader_with_a_closed_gate()
    node.receive_heartbeat("p2", away=limits.SECOND)

    assert invited(node) == ["p3"]


@pytest.mark.parametrize("ends_early", [True, False], ids=["ended", "under way"])
def test_R68_check_of_the_followers_from_before_the_drain_does_not_count(ends_early: bool) -> None:
    """The last transactions have made the log longer since."""
    node = leader_with_a_closed_gate()
    check = node.step(ip.LeaderSuspected, DATABASE).action(fx.CheckFollowers)
    result = (DATABASE, check.token, ("current", "current"))
    if ends_early:
        node.step(ip.FollowersChecked, *result)
    node.worker_acks_gate()

    effects = node.advance(HANDOVER_POLL)
    effects += node.step(ip.FollowersChecked, *result)
    effects += node.advance(HANDOVER_POLL)

    assert not effects.sent(ms.TransferRequest)


@pytest.mark.parametrize(("p3", "expected"), [("current", "p3"), ("unreachable", "p2")])
def test_R68_next_best_member_is_invited_after_half_of_the_window(p3: str, expected: str) -> None:
    """The best one ignores the request if it does not serve yet."""
    node = leader_with_a_closed_gate()
    invited(node, p3=p3)

    early = node.advance(HANDOVER_WINDOW // 2 - HANDOVER_POLL - 1)

    assert set(early.recipients(ms.TransferRequest)) == {"p2"}
    assert node.advance(1).recipients(ms.TransferRequest) == [expected]


def test_R68_gate_opens_at_once_if_no_successor_is_left() -> None:
    """The requests would wait for nothing."""
    node = leader_with_a_closed_gate()
    node.peer_goes_down("p2")
    node.peer_goes_down("p3")

    assert opens_gate(node.advance(HANDOVER_POLL))


# --- supporting the successor ---------------------------------------------------------------------


def test_R68_leader_supports_only_a_member_that_it_has_invited() -> None:
    """Another member may lack entries."""
    node = leader_that_has_invited_p2()

    assert not responses(node, "p3")
    assert supports(node, "p2")


def test_R68_leader_keeps_to_the_first_successor_that_it_has_supported() -> None:
    """A second campaign would end the first."""
    node = leader_that_has_invited_p2()
    assert "p3" in node.advance(HANDOVER_WINDOW // 2).recipients(ms.TransferRequest)
    assert supports(node, "p2")

    assert not responses(node, "p3")
    assert node.advance(HANDOVER_POLL).recipients(ms.TransferRequest) == ["p2"]
    assert supports(node, "p2", token=2)


def test_P80_leader_supports_nobody_until_every_worker_has_acknowledged_the_closed_gate() -> None:
    """Only that shows that no worker reads under a lease."""
    node = leader_that_has_invited_p2()
    node.step(ip.WorkerJoined, WORKER + 1)

    assert not responses(node, "p2")
    node.worker_acks_gate(worker=WORKER + 1)
    assert supports(node, "p2")


def test_R68_late_pre_vote_gets_no_support_once_the_gate_is_open_again() -> None:
    """New transactions have begun, and the election would roll them back."""
    node = leader_that_has_invited_p2()
    assert opens_gate(node.advance(HANDOVER_WINDOW))
    node.worker_acks_gate()

    assert not responses(node, "p2")


def test_P80_leader_supports_nobody_after_an_aborted_sleep_has_opened_its_gate() -> None:
    """The handover has yet to notice that, but the workers can get a lease again."""
    node = idle_member("p2", leader="p2")
    finds_ports_open(node)
    stops(node)
    (successor,) = invited(node)
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", node.record.stamp), sender="p1")
    node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")
    assert opens_gate(node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "busy"), sender="p1"))
    node.worker_acks_gate()

    assert not responses(node, str(successor))


def test_R68_gate_stays_closed_for_as_long_as_the_support_can_be_used() -> None:
    """The successor may have campaigned, even if its node seems down. The support is not renewed
    after the window, or a successor that keeps losing would keep the gate closed for ever."""
    node = leader_that_has_invited_p2()
    assert supports(node, "p2")
    support_ends = node.now + limits.SUPPORT_BINDS + node.config.leader_timeout

    effects = node.peer_goes_down("p2") + node.peer_goes_down("p3")
    effects += node.advance(HANDOVER_WINDOW)
    assert not responses(node, "p2", token=2)
    effects += node.advance(support_ends - node.now - 1)

    assert not opens_gate(effects)
    assert opens_gate(node.advance(1))


# --- the end --------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_drained", [True, False], ids=["drained", "not drained"])
def test_R68_gate_opens_when_the_former_leader_follows_a_new_one(is_drained: bool) -> None:
    """Until then the requests would fail for lack of a leader."""
    node = leader_that_has_invited_p2() if is_drained else leader_with_a_closed_gate()
    sees_leader(node, "")
    node.worker_acks_gate()
    assert not opens_gate(node.advance(HANDOVER_POLL))

    sees_leader(node, "p2")

    assert opens_gate(node.advance(HANDOVER_POLL))


def test_R68_crash_of_rqlited_ends_the_handover_and_leaves_the_gate_closed() -> None:
    """The requests that wait at the gate have to try another member."""
    node = leader_that_has_invited_p2()

    effects = node.rqlited_exits("crashed")
    node.worker_acks_gate()
    effects += node.advance(HANDOVER_WINDOW)

    gate = effects.action(fx.Gate)
    assert (gate.open, gate.handover) == (False, False)


def test_R8_drop_during_a_handover_never_opens_the_gate() -> None:
    """The handover's timer outlives the replica."""
    node = leader_that_has_invited_p2()

    effects = node.receive(ms.Dropped(DATABASE), sender="p2")
    effects += node.rqlited_exits("stopped")
    effects += node.advance(HANDOVER_WINDOW)

    assert not opens_gate(effects)
