"""Which member requests an epoch, which members promise it, and when it is won or lost (P1–P5).

An epoch is like a ballot number of Paxos: a coordinator may write the database's record once a
majority has promised it the epoch. An epoch that is promised to nobody (``holder=""``) is fenced.

The node under test is p1, and the members are p1, p2 and p3, unless a test says otherwise. The
record is of epoch 5 (``EPOCH``), and the sample responses are for epoch 10 (``REQUESTED_EPOCH``).
A coordinator grants its own request at once. A candidate is listed in the record, but has not
joined yet. In a status, ``withdrawn`` means that the member has prepared a drop in epoch ``slept``.

A member *prepares* a drop by stopping its rqlited for it, and the drop may be announced once a
majority has done so. A *sleep* is a hibernation. A member votes for it after closing its *gate*,
which admits queries to its replica. A *wake intent* requests the end of the sleep of one epoch.
"""

from __future__ import annotations

from typing import get_args

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import drop_quorum, epochs
from protocol.local import promises
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Record, Stamp, Version
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    MEMBERS,
    NODES,
    identity_row,
    member,
    member_rows,
    record,
)
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    idle_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

REQUESTED_EPOCH = 10
PROMISE_OF_EPOCH_9 = rows.EpochPromise(DATABASE, 9, "p2")
FOUR_MEMBERS = record(members=NODES[:4])
FIVE_MEMBERS = record(members=NODES)
WITH_CANDIDATE_P4 = record(candidates=("p4",))


def response(*, granted: bool, status: ms.ReplicaStatus) -> ms.PromiseResponse:
    return ms.PromiseResponse(DATABASE, REQUESTED_EPOCH, granted, status)


STARTING = ms.ReplicaStatus(DATABASE, REQUESTED_EPOCH, "waking")
SERVING = ms.ReplicaStatus(DATABASE, REQUESTED_EPOCH, "active", ready=True)
PREPARED_DROP_IN_EPOCH_7 = ms.ReplicaStatus(DATABASE, REQUESTED_EPOCH, "withdrawn", slept=7)

GRANT = response(granted=True, status=STARTING)
GRANT_OF_SERVING_MEMBER = response(granted=True, status=SERVING)
GRANT_WITH_PREPARED_DROP = response(granted=True, status=PREPARED_DROP_IN_EPOCH_7)
REJECTION = response(granted=False, status=SERVING)
ABSTENTION = ms.PromiseResponse(
    DATABASE, REQUESTED_EPOCH, False, ms.ReplicaStatus(DATABASE, 0, "absent"), abstains=True
)

Responses = dict[str, ms.PromiseResponse]


def coordinator_that_has_requested_an_epoch(
    stored: Record | None = None, *, down: tuple[str, ...] = ()
) -> ScriptedNode:
    """Return p1 just after a wake. It has requested ``REQUESTED_EPOCH``, in order to record that
    the database is active, and has only its own promise."""
    node = ScriptedNode("p1", *member_rows(stored or record()), PROMISE_OF_EPOCH_9)
    node.boot()
    # The wake precedes the sync, or p1 would begin to reconfigure a group of unusual size.
    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")
    for peer in node.peers:
        node.sync_with(peer)
    for peer in down:
        node.peer_goes_down(peer)
    assert node.rqlited_becomes_ready().sent_one(ms.PromiseRequest).epoch == REQUESTED_EPOCH
    return node


def raft_leader(members: tuple[str, ...] = MEMBERS) -> ScriptedNode:
    """Return p1 as the leader of an active database. Its next epoch is ``REQUESTED_EPOCH``."""
    wanted = Preference(change=1, replicas=len(members))
    return serving_member("p1", record(phase="active", epoch=9, members=members, preference=wanted))


def leader_that_has_requested_an_epoch_to_rebuild_p3() -> ScriptedNode:
    """Return p1 as the leader, after p3 has lost its data and has requested to join again."""
    node = raft_leader()
    node.receive(ms.JoinRequest(DATABASE, "token", member("p3")), sender="p3")
    request = node.probe_returns().sent_one(ms.PromiseRequest)
    assert (request.epoch, request.purpose) == (REQUESTED_EPOCH, "rebuild")
    return node


def receive_all(node: ScriptedNode, responses: Responses) -> Output:
    """Deliver each peer's response in order, and return all effects."""
    outputs = [node.receive(message, sender=peer) for peer, message in responses.items()]
    return sum(outputs, Output())


# --- who coordinates ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "down", "coordinator", "rank_of_p1"),
    [
        (record(members=("p3", "p2", "p1")), (), "p1", 0),
        (record(members=("p2", "p3"), candidates=("p1",)), (), "p2", 2),
        (record(members=("p2", "p3"), candidates=("p1",)), ("p2", "p4", "p5"), "p3", 1),
        (record(members=("p2",), candidates=("p1",)), ("p2",), "p1", 0),
    ],
    ids=[
        "the order in the record does not matter",
        "a candidate comes after all members",
        "the first live member, if none reaches a majority of the nodes",
        "the node itself, if no member is live",
    ],
)
def test_P2_lowest_eligible_member_with_a_replica_coordinates_first(
    stored: Record, down: tuple[str, ...], coordinator: str, rank_of_p1: int
) -> None:
    """Members that request an epoch at the same time reject each other, so each waits for as many
    others as its rank says. Nobody waits for a node that cannot coordinate."""
    node = hibernating_member("p1", stored)

    for peer in down:
        node.peer_goes_down(peer)

    turn = Turn(node.state, node.now)
    assert epochs.coordinator(turn, node.replica) == coordinator
    assert epochs.rank(turn, node.replica) == rank_of_p1


@pytest.mark.parametrize(
    ("stored", "down", "without_data", "coordinator", "rank_of_p1"),
    [
        pytest.param(record(members=("p3", "p2", "p1")), (), (), "p2", 2, id="p2 is eligible"),
        pytest.param(
            record(members=("p1", "p3"), candidates=("p2",)),
            (),
            (),
            "p3",
            1,
            id="p2 is a candidate",
        ),
        pytest.param(record(), ("p2",), (), "p3", 1, id="p2 is down"),
        pytest.param(record(), (), ("p2",), "p3", 1, id="p2 has no data"),
    ],
)
def test_P2_syncing_member_ranks_after_all_members_that_can_coordinate(
    stored: Record,
    down: tuple[str, ...],
    without_data: tuple[str, ...],
    coordinator: str,
    rank_of_p1: int,
) -> None:
    """A node promises nothing until it has synced after its boot, not even to itself. Its rank is
    the number of members that try before it."""
    node = ScriptedNode("p1", *member_rows(stored))
    node.boot()
    for peer in node.peers:
        node.receive_heartbeat(peer)

    for peer in down:
        node.peer_goes_down(peer)
    for peer in without_data:
        node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender=peer)

    turn = Turn(node.state, node.now)
    assert epochs.coordinator(turn, node.replica) == coordinator
    assert epochs.rank(turn, node.replica) == rank_of_p1


def test_P2_promise_request_goes_to_down_and_absent_members_too() -> None:
    """The coordinator's view may be outdated, and either member may be needed for a majority."""
    node = hibernating_member("p1")
    node.peer_goes_down("p2")
    node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender="p3")

    effects = node.receive(ms.DropRequest(DATABASE, node.now + limits.DROP_FRESH), sender="p4")

    assert effects.recipients(ms.PromiseRequest) == ["p2", "p3"]


def test_coordinator_requests_one_epoch_at_a_time() -> None:
    """A second epoch would void the promises that are on their way for the first one."""
    node = hibernating_member("p1")
    request = ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH)

    first = node.receive(request, sender="p4")
    repeated = node.receive(request, sender="p4")

    expected = ms.PromiseRequest(DATABASE, EPOCH + 1, "drop", node.record.stamp)
    assert first.sent_one(ms.PromiseRequest) == expected
    assert repeated.is_empty


# --- who promises ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("holder_of_epoch_9", "epoch", "stamp", "granted"),
    [
        pytest.param("p2", 9, record().stamp, True, id="a repeated request"),
        pytest.param("p2", 8, record().stamp, False, id="a lower epoch"),
        pytest.param("", 9, record().stamp, False, id="a fenced epoch"),
        pytest.param("p3", 9, record().stamp, False, id="an epoch of another coordinator"),
        pytest.param("p3", 10, Stamp(1, 3, 0), False, id="an older member list"),
        pytest.param("p3", 10, Stamp(1, 4, 0), True, id="a newer member list"),
        pytest.param("p3", 10, Stamp(2, 0, 0), False, id="a later generation"),
    ],
)
def test_P1_epoch_is_granted_to_one_holder_that_knows_the_newest_member_list(
    holder_of_epoch_9: str, epoch: int, stamp: Stamp, granted: bool
) -> None:
    """An epoch must have at most one writer, whose majority is counted over the current members.
    The stamp is the version of the member list, and a promise counts for one generation (P66)."""
    before = rows.EpochPromise(DATABASE, 9, holder_of_epoch_9)
    node = ready_node("p1", *member_rows(record(stamp=Stamp(1, 3, 1))), before)

    effects = node.receive(ms.PromiseRequest(DATABASE, epoch, "wake", stamp), sender="p2")

    answer = effects.sent_one(ms.PromiseResponse)
    assert (answer.epoch, answer.granted) == (epoch, granted)
    expected = rows.EpochPromise(DATABASE, epoch, "p2") if granted else before
    assert node.replica.epochs.promise == expected


@pytest.mark.parametrize("purpose", get_args(ms.Purpose))
def test_P1_requester_with_an_outdated_member_list_gets_no_epoch_for_any_purpose(
    purpose: ms.Purpose,
) -> None:
    """A majority of an outdated list need not overlap a majority of the current members."""
    node = hibernating_member("p1", record(stamp=Stamp(1, 3, 1)))

    request = ms.PromiseRequest(DATABASE, EPOCH + 1, purpose, Stamp(1, 3, 0))
    effects = node.receive(request, sender="p2")

    assert not effects.sent_one(ms.PromiseResponse).granted


def test_P61_syncing_member_ignores_a_promise_request() -> None:
    """Until it has synced after its boot, a node may have missed decisions, so it joins in none."""
    node = ScriptedNode("p1", *member_rows(record()))
    node.boot()

    request = ms.PromiseRequest(DATABASE, EPOCH + 1, "wake", node.record.stamp)
    effects = node.receive(request, sender="p2")

    assert effects.is_empty


def test_P8_non_member_gets_a_status_instead_of_a_promise() -> None:
    """Only members may hold epochs. The record in the status shows p4 that it is not one."""
    node = hibernating_member("p1")

    request = ms.PromiseRequest(DATABASE, EPOCH + 1, "wake", node.record.stamp)
    effects = node.receive(request, sender="p4")

    assert effects.recipients(ms.ReplicaStatus) == ["p4"]
    assert not effects.sent(ms.PromiseResponse)
    assert not effects.writes


# --- when an epoch is won or lost -----------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "responses"),
    [
        pytest.param(record(), {"p2": REJECTION, "p3": GRANT}, id="despite a rejection"),
        pytest.param(record(), {"p2": ABSTENTION, "p3": GRANT}, id="despite an abstention"),
        pytest.param(WITH_CANDIDATE_P4, {"p2": GRANT}, id="a candidate does not raise the quorum"),
    ],
)
def test_P2_epoch_is_won_by_a_majority_of_the_members(stored: Record, responses: Responses) -> None:
    """Any two majorities overlap, so no other coordinator can win the same epoch, and p1 may write
    the record in it."""
    node = coordinator_that_has_requested_an_epoch(stored)

    effects = receive_all(node, responses)

    assert effects.sent_one(ms.RecordUpdate).record.version.epoch == REQUESTED_EPOCH
    assert node.replica.epochs.promise.holder == "p1"
    assert node.replica.epochs.round is None


@pytest.mark.parametrize(
    ("stored", "down", "responses"),
    [
        pytest.param(record(), (), {"p2": REJECTION}, id="one of three rejects"),
        pytest.param(record(), ("p2", "p3"), {}, id="the others are down, but nobody rejects"),
        pytest.param(record(), ("p3",), {"p2": ABSTENTION}, id="an abstention is no rejection"),
        pytest.param(FOUR_MEMBERS, (), {"p2": GRANT}, id="two of four grant"),
        pytest.param(
            FIVE_MEMBERS, ("p4",), {"p2": REJECTION, "p3": REJECTION}, id="two of five reject"
        ),
        pytest.param(WITH_CANDIDATE_P4, (), {"p4": GRANT}, id="a candidate grants"),
        pytest.param(
            WITH_CANDIDATE_P4, (), {"p2": REJECTION, "p4": REJECTION}, id="a candidate rejects too"
        ),
    ],
)
def test_P2_P54_coordinator_keeps_waiting_while_a_majority_is_still_possible(
    stored: Record, down: tuple[str, ...], responses: Responses
) -> None:
    """The missing responses may still win the epoch. Those of candidates, and the abstention of a
    member that has lost its store, count neither for it nor against it."""
    node = coordinator_that_has_requested_an_epoch(stored, down=down)

    effects = receive_all(node, responses)

    assert not effects.sent(ms.RecordUpdate)
    assert node.replica.epochs.promise.holder == "p1"
    assert node.replica.epochs.round is not None


@pytest.mark.parametrize(
    ("stored", "down", "rejecting"),
    [
        pytest.param(record(), ("p3",), ("p2",), id="one rejects, and the other is down"),
        pytest.param(
            WITH_CANDIDATE_P4, ("p3",), ("p2",), id="only a candidate could still respond"
        ),
        pytest.param(FOUR_MEMBERS, (), ("p2", "p3"), id="two of four reject"),
        pytest.param(FIVE_MEMBERS, (), ("p2", "p3", "p4"), id="three of five reject"),
    ],
)
def test_P3_coordinator_fences_an_epoch_as_soon_as_it_cannot_win_it(
    stored: Record, down: tuple[str, ...], rejecting: tuple[str, ...]
) -> None:
    """If two coordinators that have rejected each other waited for a dead member, both would time
    out again and again."""
    node = coordinator_that_has_requested_an_epoch(stored, down=down)

    effects = receive_all(node, dict.fromkeys(rejecting, REJECTION))

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, REQUESTED_EPOCH, "")]
    assert not effects.sent(ms.RecordUpdate)
    assert node.replica.epochs.round is None


@pytest.mark.parametrize("epoch", [REQUESTED_EPOCH - 1, REQUESTED_EPOCH + 1])
def test_grant_of_another_epoch_does_not_count(epoch: int) -> None:
    """It is not a promise of the requested epoch, which p2 may have given to another node."""
    node = coordinator_that_has_requested_an_epoch()

    effects = node.receive(evolve(GRANT, epoch=epoch), sender="p2")

    assert effects.is_empty


def test_P5_coordinator_does_not_use_an_epoch_that_it_has_fenced_meanwhile() -> None:
    """A wake fences the epoch after that of the sleep, which is the one that p1 has requested for
    the drop. p1 must not use an epoch that it has fenced, even if a majority has granted it."""
    node = hibernating_member("p1", record(epoch=REQUESTED_EPOCH - 1))
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    node.receive(ms.WakeIntent(DATABASE, REQUESTED_EPOCH - 1), sender="p5")

    effects = node.receive(GRANT, sender="p2")

    assert not effects.sent(ms.PrepareDrop)
    assert node.replica.epochs.round is None


def test_P5_leader_abandons_its_repair_if_it_has_promised_a_higher_epoch_meanwhile() -> None:
    """The holder of the higher epoch relies on p1's promise not to act in a lower one."""
    node = leader_that_has_requested_an_epoch_to_rebuild_p3()
    higher = ms.PromiseRequest(DATABASE, REQUESTED_EPOCH + 1, "sleep", node.record.stamp)
    node.receive(higher, sender="p2")

    effects = node.receive(GRANT_OF_SERVING_MEMBER, sender="p2")

    assert not effects.actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


@pytest.mark.parametrize(
    ("down", "multiples"),
    [(("p3",), (1, 2, 4, 4)), (("p2", "p3"), (1, 1))],
    ids=["a majority is live", "no majority is live"],
)
def test_promise_timeout_doubles_up_to_a_limit_only_while_a_live_majority_is_late(
    down: tuple[str, ...], multiples: tuple[int, ...]
) -> None:
    """On a slow network, every response would otherwise be for an abandoned epoch. A longer wait
    does not help if the members are down."""
    node = coordinator_that_has_requested_an_epoch(down=down)

    for multiple in multiples:
        timeout = multiple * limits.PROMISE_WINDOW
        node.advance(timeout - 1)
        assert node.replica.epochs.promise.holder == "p1"
        node.advance(1)
        assert node.replica.epochs.promise.holder == ""
        # The next attempt follows after the same time again.
        assert node.advance(timeout).sent(ms.PromiseRequest)


def test_promise_timeout_is_reset_when_an_epoch_is_won() -> None:
    """The first request times out, which doubles the timeout. The second is granted in time, so the
    members are no longer slow."""
    node = coordinator_that_has_requested_an_epoch()
    second_request = node.advance(2 * limits.PROMISE_WINDOW).sent_one(ms.PromiseRequest)

    node.receive(evolve(GRANT, epoch=second_request.epoch), sender="p2")

    assert epochs.timeout(node.replica) == limits.PROMISE_WINDOW


@pytest.mark.parametrize(
    ("members", "current", "expected"),
    [
        pytest.param(("p1", "p2"), (1, 5, 4), (1, 6, 0), id="first write in the epoch"),
        pytest.param(("p1", "p2"), (2, 6, 4), (2, 6, 5), id="further write in the epoch"),
        pytest.param(("p1",), (4, 5, 0), (4, 6, 0), id="sole member on its third store"),
    ],
)
def test_P5_next_record_version_keeps_the_generation_and_counts_within_its_epoch(
    members: tuple[str, ...], current: tuple[int, int, int], expected: tuple[int, int, int]
) -> None:
    """A version is (generation, epoch, sequence, writer's store). Each write must have a higher one
    than the last, or it would lose when records are merged."""
    stored = record(members=members, version=Version(*current, writer="s2"))
    own_epoch = rows.EpochPromise(DATABASE, 6, holder="p1")
    node = ScriptedNode("p1", identity_row("p1", life=3), *member_rows(stored), own_epoch)
    node.boot()

    version = promises.next_version(Turn(node.state, node.now), node.replica, epoch=6)

    assert version == Version(*expected, writer="s1")


# --- fences and votes -----------------------------------------------------------------------------


def test_P32_promise_of_a_higher_epoch_voids_a_vote_but_opens_no_gate() -> None:
    """A vote to sleep holds only while its epoch is the member's highest promise."""
    node = member_that_voted_to_sleep("p2")

    higher = ms.PromiseRequest(DATABASE, SLEEP_EPOCH + 1, "wake", node.record.stamp)
    effects = node.receive(higher, sender="p3")

    assert not effects.actions(fx.Gate)
    assert (node.replica.vote, node.replica.closing) == (0, SLEEP_EPOCH)


def test_P3_P32_fencing_the_epoch_of_a_vote_voids_the_vote_but_opens_no_gate() -> None:
    """A node that learns of an earlier, lost store fences its highest promise. That takes the
    promise away from the coordinator, and with it the vote to sleep in that epoch."""
    node = member_that_voted_to_sleep("p2")

    effects = node.receive(ms.RollbackNotice("", life=3, process="", promised=0), sender="p3")

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, SLEEP_EPOCH, "")]
    assert not effects.actions(fx.Gate)
    assert (node.replica.vote, node.replica.closing) == (0, SLEEP_EPOCH)


def test_P3_fencing_a_lower_epoch_keeps_the_promise_and_the_vote() -> None:
    """p2 requests epoch 6 for a drop, and then votes for p1's sleep in epoch 7. When its own
    request times out it fences epoch 6, but a promise must never go back."""
    node = idle_member("p2")
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    node.receive(ms.PromiseRequest(DATABASE, 7, "sleep", node.record.stamp), sender="p1")
    node.receive(ms.SleepProposal(DATABASE, 7), sender="p1")
    node.worker_acks_gate()
    node.probe_returns()

    effects = node.advance(limits.PROMISE_WINDOW)

    assert "epoch not granted" in effects.logged
    assert node.replica.epochs.promise == rows.EpochPromise(DATABASE, 7, "p1")
    assert node.replica.vote == 7


# --- epochs for a change of Raft's voters ---------------------------------------------------------


@pytest.mark.parametrize(
    ("responses", "removes"),
    [
        pytest.param({"p2": GRANT_OF_SERVING_MEMBER}, True, id="p2 serves"),
        pytest.param({"p2": GRANT}, False, id="p2 is still starting"),
        pytest.param({"p3": GRANT_OF_SERVING_MEMBER}, False, id="only p3 itself serves"),
        pytest.param({"p3": GRANT, "p2": REJECTION}, False, id="p2 serves, but rejects"),
    ],
)
def test_P51_rebuilt_member_loses_its_vote_only_if_the_others_are_a_running_quorum(
    responses: Responses, removes: bool
) -> None:
    """A majority of promises is not enough here, because Raft needs a quorum without p3 to commit
    the removal of p3's old node id."""
    node = leader_that_has_requested_an_epoch_to_rebuild_p3()

    effects = receive_all(node, responses)

    assert bool(effects.actions(fx.RemoveVoters)) == removes


@pytest.mark.parametrize(
    ("members", "responses", "removes"),
    [
        pytest.param(
            MEMBERS, {"p2": GRANT, "p3": GRANT_OF_SERVING_MEMBER}, True, id="2 of 3 serve"
        ),
        pytest.param(MEMBERS, {"p2": GRANT, "p3": GRANT}, False, id="1 of 3 serves"),
        pytest.param(("p1", "p2"), {"p2": GRANT}, False, id="1 of 2 serves"),
        pytest.param(("p1",), {}, True, id="a sole member"),
    ],
)
def test_P51_stray_voter_is_removed_only_if_a_quorum_of_the_members_serves(
    members: tuple[str, ...], responses: Responses, removes: bool
) -> None:
    """A probe shows a voter that the record does not list. Raft can commit its removal only with a
    running quorum, and a member that grants the epoch may still be starting."""
    node = raft_leader(members)
    assert node.advance(node.config.hibernation_timeout // 4).actions(fx.Probe)

    effects = node.probe_returns(voters=(*node.replica.process.voters, "stray"))
    effects += receive_all(node, responses)

    assert bool(effects.actions(fx.RemoveVoters)) == removes


def test_P2_leaving_member_still_counts_towards_the_majority_of_promises() -> None:
    """The database shrinks from four members to three. Two promises are a majority of those that
    stay, but another coordinator could get the same epoch from the other two."""
    node = raft_leader(("p1", "p2", "p3", "p4"))
    node.step(ip.SetPreference, -1, DATABASE, sleep_after=-1, replicas=3)
    assert node.probe_returns().sent(ms.PromiseRequest)

    with_two_promises = node.receive(GRANT_OF_SERVING_MEMBER, sender="p2")
    with_three_promises = node.receive(GRANT_OF_SERVING_MEMBER, sender="p4")

    assert not with_two_promises.actions(fx.RemoveVoters)
    assert with_three_promises.actions(fx.RemoveVoters)


def test_repair_retries_a_lost_epoch_at_once_with_the_same_remaining_members() -> None:
    """Another member has requested the same epoch. The leader takes the next one while that member
    waits, so that they do not collide again."""
    node = leader_that_has_requested_an_epoch_to_rebuild_p3()

    effects = receive_all(node, {"p2": REJECTION, "p3": REJECTION})

    request = effects.sent_one(ms.PromiseRequest)
    assert (request.epoch, request.purpose) == (REQUESTED_EPOCH + 1, "rebuild")
    assert node.replica.epochs.round.left.peers == ("p1", "p2")


def test_repair_is_abandoned_when_its_second_epoch_is_lost_too() -> None:
    """A repair retries a lost epoch only once. After that the change of members ends, and the next
    one is planned afresh."""
    node = leader_that_has_requested_an_epoch_to_rebuild_p3()
    receive_all(node, {"p2": REJECTION, "p3": REJECTION})
    second_rejection = evolve(REJECTION, epoch=REQUESTED_EPOCH + 1)

    effects = receive_all(node, {"p2": second_rejection, "p3": second_rejection})

    assert not effects.sent(ms.PromiseRequest)
    assert node.replica.membership.change is None


# --- responses that reveal an interrupted drop ----------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "responses"),
    [
        pytest.param(record(), {"p2": GRANT_WITH_PREPARED_DROP, "p3": GRANT}, id="one of three"),
        pytest.param(
            record(),
            {"p2": GRANT_WITH_PREPARED_DROP, "p3": REJECTION},
            id="p3 has promised the epoch to another node",
        ),
        pytest.param(
            record(),
            {"p2": response(granted=False, status=PREPARED_DROP_IN_EPOCH_7), "p3": GRANT},
            id="the prepared member rejects",
        ),
        pytest.param(
            FOUR_MEMBERS, {"p2": GRANT, "p3": GRANT_WITH_PREPARED_DROP}, id="two of four never will"
        ),
        pytest.param(
            record(candidates=("p4", "p5")),
            {"p2": GRANT_WITH_PREPARED_DROP, "p3": GRANT},
            id="candidates do not count",
        ),
    ],
)
def test_R8_interrupted_drop_is_aborted_if_no_majority_can_have_prepared_it(
    stored: Record, responses: Responses
) -> None:
    """A member that has promised this epoch can no longer prepare the earlier drop. The members
    that have prepared it, or still could, are no majority. So the drop was never announced, and it
    must be aborted, because clients may have written since."""
    node = coordinator_that_has_requested_an_epoch(stored)

    effects = receive_all(node, responses)

    assert "drop aborted" in effects.logged
    assert effects.sent_one(ms.RecordUpdate).record.version.epoch == REQUESTED_EPOCH
    assert not effects.sent(ms.PrepareDrop)


@pytest.mark.parametrize(
    ("stored", "retired", "response_of_p3"),
    [
        pytest.param(record(), (), {"p3": GRANT_WITH_PREPARED_DROP}, id="p3 has prepared it too"),
        pytest.param(record(), ("p3",), {}, id="p3 is retired"),
        pytest.param(WITH_CANDIDATE_P4, (), {"p3": ABSTENTION}, id="p3 has lost its store"),
    ],
)
def test_R8_interrupted_drop_continues_if_a_majority_may_have_prepared_it(
    stored: Record, retired: tuple[str, ...], response_of_p3: Responses
) -> None:
    """p2 has prepared the drop, and p3 either has too or can never say. The drop may have been
    announced already, so p1 finishes it instead of recording the wake."""
    node = coordinator_that_has_requested_an_epoch(stored)
    for peer in retired:
        node.step(ip.Retire, -1, peer)

    effects = receive_all(node, {"p2": GRANT_WITH_PREPARED_DROP, **response_of_p3})

    assert effects.sent_one(ms.PrepareDrop).epoch == REQUESTED_EPOCH
    assert not effects.sent(ms.RecordUpdate)


def test_R8_interrupted_drop_stays_undecided_until_the_member_that_knows_responds() -> None:
    """With p3, a majority may have prepared the drop. That p3 is down and once had no data proves
    nothing, because it may have served since."""
    node = coordinator_that_has_requested_an_epoch(down=("p3",))
    node.receive(ms.ReplicaStatus(DATABASE, 0, "absent"), sender="p3")

    effects = node.receive(GRANT_WITH_PREPARED_DROP, sender="p2")

    assert effects.is_empty
    assert node.replica.epochs.round is not None


def test_R8_interrupted_drop_stays_undecided_if_a_missing_member_is_not_retired() -> None:
    """p3, p4 and p5 would be a majority. The retired p4 can never say whether it has prepared the
    drop, but p5 still can."""
    node = coordinator_that_has_requested_an_epoch(FIVE_MEMBERS)
    node.step(ip.Retire, -1, "p4")

    effects = receive_all(node, {"p2": GRANT, "p3": GRANT_WITH_PREPARED_DROP})

    assert not effects.sent(ms.RecordUpdate)
    assert not effects.sent(ms.PrepareDrop)
    assert node.replica.epochs.round is not None


def test_R8_epoch_is_lost_if_all_responses_leave_an_interrupted_drop_undecided() -> None:
    """p3 has rejected the epoch without promising one as high, so it could still prepare the drop.
    No further response can come, so p1 fences its epoch."""
    node = coordinator_that_has_requested_an_epoch()
    node.receive(GRANT_WITH_PREPARED_DROP, sender="p2")

    lower_promise = ms.ReplicaStatus(DATABASE, promised=REQUESTED_EPOCH - 1, state="active")
    effects = node.receive(response(granted=False, status=lower_promise), sender="p3")

    assert effects.stored(rows.EpochPromise) == [rows.EpochPromise(DATABASE, REQUESTED_EPOCH, "")]
    assert not effects.sent(ms.RecordUpdate)
    assert not effects.sent(ms.PrepareDrop)


@pytest.mark.parametrize(
    ("stored", "response_of_p3"),
    [
        pytest.param(record(epoch=8), {}, id="p1 has the record"),
        pytest.param(
            record(),
            {"p3": response(granted=True, status=evolve(STARTING, record=record(epoch=8)))},
            id="p3's response has the record",
        ),
    ],
)
def test_R8_prepared_drop_is_ignored_if_a_later_record_has_aborted_it(
    stored: Record, response_of_p3: Responses
) -> None:
    """p2 has prepared a drop in epoch 7, and has missed the record of epoch 8 that aborted it. So
    there is nothing to decide, and p1 records the wake."""
    node = ready_node("p1", *member_rows(stored), PROMISE_OF_EPOCH_9)
    node.receive(ms.WakeIntent(DATABASE, stored.version.epoch), sender="p5")
    assert node.rqlited_becomes_ready().sent_one(ms.PromiseRequest).epoch == REQUESTED_EPOCH

    effects = receive_all(node, {"p2": GRANT_WITH_PREPARED_DROP, **response_of_p3})

    assert effects.sent_one(ms.RecordUpdate).record.phase == "active"
    assert "drop aborted" not in effects.logged


def test_R8_repair_gives_way_to_the_decision_on_an_interrupted_drop() -> None:
    """The epoch is used to abort the drop, so the change of members cannot have it."""
    node = leader_that_has_requested_an_epoch_to_rebuild_p3()
    prepared = ms.ReplicaStatus(DATABASE, REQUESTED_EPOCH, "withdrawn", slept=REQUESTED_EPOCH)
    node.receive(response(granted=False, status=prepared), sender="p3")

    effects = node.receive(GRANT_OF_SERVING_MEMBER, sender="p2")

    assert "drop aborted" in effects.logged
    assert not effects.actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


def test_R8_repeated_drop_wins_its_epoch_while_a_member_is_unresponsive() -> None:
    """Only p3 could say how the earlier drop has ended. That no longer matters, because the
    operator wants the database dropped either way."""
    node = ready_node("p1", *member_rows(record()), PROMISE_OF_EPOCH_9)
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")

    effects = node.receive(GRANT_WITH_PREPARED_DROP, sender="p2")

    assert effects.sent_one(ms.PrepareDrop).epoch == REQUESTED_EPOCH


@pytest.mark.parametrize(
    ("peer", "can_abort"), [("p2", True), ("p4", False)], ids=["a member", "a former member"]
)
def test_only_promises_of_current_members_can_abort_a_drop(peer: str, can_abort: bool) -> None:
    """Two of the three members must be known not to have prepared the drop. If that is known only
    of p1, then p2 and p3 may have prepared it, and they are a majority."""
    node = hibernating_member("p1")
    statuses = {"p1": SERVING, peer: SERVING}

    ballot = PromiseRound(REQUESTED_EPOCH, "wake", granted={"p1", peer}, statuses=statuses)

    assert drop_quorum.can_abort(node.replica, ballot) == can_abort


# --- the status that a member reports -------------------------------------------------------------


def test_P4_hibernating_member_reports_its_promise_its_sleep_and_its_record() -> None:
    """A node that acts on stale state catches up from these."""
    node = ready_node("p1", *member_rows(record()), PROMISE_OF_EPOCH_9)

    effects = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")

    expected = ms.ReplicaStatus(DATABASE, 9, "hibernating", slept=EPOCH, record=record())
    assert effects.sent_one(ms.ReplicaStatus) == expected


def test_P4_stopping_member_reports_the_epoch_of_a_sleep_that_is_not_recorded_yet() -> None:
    """A wake intent has to name that epoch. rqlited still runs for its last snapshot, but does not
    count as ready."""
    node = member_that_voted_to_sleep("p2")
    assert node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, 9), sender="p1").actions(fx.Snapshot)

    effects = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p3")

    status = effects.sent_one(ms.ReplicaStatus)
    assert (status.state, status.slept, status.ready) == ("hibernating", SLEEP_EPOCH, False)


def test_P4_awake_member_reports_no_sleep_and_is_ready_once_its_rqlited_is() -> None:
    """Other members send a wake intent to one that reports a sleep, and count on a ready one for a
    Raft quorum."""
    node = waking_member("p2")
    request = ms.ReplicaStatusRequest(DATABASE)

    starting = node.receive(request, sender="p3").sent_one(ms.ReplicaStatus)
    node.rqlited_becomes_ready()
    serving = node.receive(request, sender="p3").sent_one(ms.ReplicaStatus)

    assert (starting.state, starting.slept, starting.ready) == ("waking", 0, False)
    assert (serving.state, serving.slept, serving.ready) == ("active", 0, True)


@pytest.mark.parametrize("cause", ["data_foreign", "disk"])
def test_P4_member_that_cannot_run_its_replica_reports_that_it_is_absent(cause: str) -> None:
    """The other members then go on without it, whether its data is from another version of rqlite
    or its disk has failed."""
    node = waking_member("p1")
    node.rqlited_exits(cause)

    effects = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")

    assert effects.sent_one(ms.ReplicaStatus).state == "absent"


def test_P4_member_reports_a_prepared_drop_even_if_its_copy_is_incomplete() -> None:
    """The next coordinator needs every prepared member to decide how the drop has ended."""
    incomplete_copy = rows.Joining(DATABASE, join=4)
    node = ready_node("p1", *member_rows(record()), incomplete_copy, rows.PreparedDrop(DATABASE, 8))

    effects = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")

    status = effects.sent_one(ms.ReplicaStatus)
    assert (status.state, status.slept) == ("withdrawn", 8)


def test_P4_node_without_a_replica_reports_its_absence_only_after_syncing() -> None:
    """Before it has synced, the node may not have heard yet that it should have a replica."""
    of_others = record(members=("p2", "p3", "p4"))
    node = ScriptedNode("p1", of_others)
    node.boot()

    while_syncing = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")
    node.boot_and_sync()
    synced = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")

    assert while_syncing.is_empty
    assert synced.sent(ms.ReplicaStatus) == [
        ms.ReplicaStatus(DATABASE, 0, "absent", record=of_others)
    ]


def test_P20_node_without_a_record_reports_a_drop_only_if_it_has_seen_the_database() -> None:
    """A missing record alone proves nothing, because the node may never have heard of it."""
    node = ready_node("p1")

    never_seen = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")
    node.receive(ms.Dropped(DATABASE), sender="p3")
    after_the_drop = node.receive(ms.ReplicaStatusRequest(DATABASE), sender="p2")

    assert never_seen.is_empty
    assert after_the_drop.messages == [("p2", ms.Dropped(DATABASE))]


RECORD_OF_EPOCH_9 = record(epoch=9)
STATUS_WITH_THAT_RECORD = ms.ReplicaStatus(DATABASE, 9, "hibernating", 9, record=RECORD_OF_EPOCH_9)


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(
            ms.PromiseResponse(DATABASE, 2, False, STATUS_WITH_THAT_RECORD), id="rejection"
        ),
        pytest.param(ms.PromiseResponse(DATABASE, 2, True, STATUS_WITH_THAT_RECORD), id="grant"),
        pytest.param(ms.SleepVote(DATABASE, 2, False, status=STATUS_WITH_THAT_RECORD), id="veto"),
        pytest.param(
            ms.MembersStored(DATABASE, 2, False, STATUS_WITH_THAT_RECORD), id="member list"
        ),
        pytest.param(ms.JoinOrder(RECORD_OF_EPOCH_9, token="", index=0), id="join order"),
        pytest.param(ms.SyncRecords(0, 0, (RECORD_OF_EPOCH_9,), (), ()), id="sync"),
    ],
)
def test_P4_record_is_merged_from_any_message_that_carries_one_however_late(
    message: ms.Message,
) -> None:
    """The node waits for none of these messages. But a newer record is news all the same, and
    merging it is safe in any order."""
    node = ScriptedNode("p1", *member_rows(record()))
    node.boot()

    node.receive(message, sender="p2")

    assert node.record == RECORD_OF_EPOCH_9
