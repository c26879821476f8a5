"""Rules that depend on how many members a database has, or how many databases a node has.

The tests in other files mostly have one database with three members, for which many wrong formulas
give the right number. The node under test is p1, which coordinates and leads. A *candidate* is
listed in the record, but has no vote yet. A member's *join stamp* is part of its Raft node id. A
*seal* certifies that the replicas of a hibernating database are equal.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.state.replica import EpochState, Lost, MembershipState, ProcessState, Replica
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Attempt, Preference
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    hibernating_member,
    idle_member,
    ready_node,
    serving_member,
)


def replica_of_p1(
    voters: str, candidates: str, membership: MembershipState, process: str = "none"
) -> Replica:
    """Return p1's replica of a database with these members. The record gives p1 the join stamp
    4."""
    stored = record(members=tuple(voters.split()), candidates=tuple(candidates.split()))
    members = [evolve(old, join=4) if old.peer == "p1" else old for old in stored.members]
    return Replica(
        evolve(stored, members=tuple(members)),
        "waking",
        EpochState(rows.EpochPromise(DATABASE, EPOCH, "p2")),
        ProcessState(process),
        membership=membership,
    )


def leader_making_the_strong_read_for_a_sleep(*, p3_is_down: bool) -> ScriptedNode:
    """Return p1, for whose sleep all live members have voted. It has begun the strong read that
    confirms its leadership, and gives the index of the seal."""
    node = idle_member("p1")
    if p3_is_down:
        node.peer_goes_down("p3")
    others = ["p2"] if p3_is_down else ["p2", "p3"]
    for peer in others:
        node.receive(ms.IdleUpdate(DATABASE, idle=True), sender=peer)
    status = ms.ReplicaStatus(DATABASE, SLEEP_EPOCH, "idle", ready=True)
    node.receive(ms.PromiseResponse(DATABASE, SLEEP_EPOCH, True, status), sender="p2")
    node.worker_acks_gate()
    node.probe_returns()
    for peer in others:
        node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender=peer)
    return node


@pytest.mark.parametrize(
    ("members", "candidates", "counted"),
    [
        pytest.param(("p1", "p2", "p3"), (), ("p1", "p2"), id="one of three"),
        pytest.param(("p1", "p2", "p3", "p4"), (), ("p1", "p2", "p4"), id="one of four"),
        pytest.param(("p1", "p2"), ("p3",), ("p1", "p2", "p3"), id="candidate"),
    ],
)
def test_quorum_for_a_join_excludes_the_joiner_unless_the_group_grows(
    members: tuple[str, ...], candidates: tuple[str, ...], counted: tuple[str, ...]
) -> None:
    """A majority of the ``counted`` members must be ready, or clients would wait. A voter that
    joins again leaves the group first, while a candidate makes the group and its quorum larger."""
    wanted = Preference(change=1, replicas=len(members + candidates))
    stored = record(phase="active", members=members, candidates=candidates, preference=wanted)
    node = serving_member("p1", stored)

    node.receive(ms.JoinRequest(DATABASE, token="first", offer=member("p3")), sender="p3")
    node.probe_returns()

    assert node.replica.epochs.round.left.peers == counted


@pytest.mark.parametrize(
    ("voters", "candidates", "joining", "copied", "needs_copy"),
    [
        pytest.param("p1 p2 p3", "", 0, False, True, id="three voters"),
        pytest.param("p1 p2 p3", "", 4, False, True, id="three voters, copy begun"),
        pytest.param("p1 p2", "", 0, False, True, id="two voters"),
        pytest.param("p1 p2", "", 4, False, False, id="two voters, copy begun"),
        pytest.param("p1 p2", "p3", 4, False, False, id="two voters and a candidate, copy begun"),
        pytest.param("p1 p2", "", 4, True, True, id="two voters, complete copy awaits its order"),
        pytest.param("p2", "p1", 4, False, True, id="candidate beside one voter"),
        pytest.param("p2 p3", "p1", 4, False, True, id="candidate beside two voters"),
        pytest.param("p1", "", 0, False, False, id="only member"),
    ],
)
def test_P54_member_without_data_waits_for_a_join_order_only_if_others_can_give_one(
    voters: str, candidates: str, joining: int, copied: bool, needs_copy: bool
) -> None:
    """An only member has nobody to copy from. One of two voters continues a copy that it has begun
    (``joining`` is its join stamp), because the other voter cannot lead alone."""
    membership = MembershipState(lost="missing", joining=joining, copied=copied)

    replica = replica_of_p1(voters, candidates, membership, process="requesting")

    assert replica.needs_copy == needs_copy
    assert replica.requests_copy == needs_copy


@pytest.mark.parametrize(
    ("lost", "needs_copy"),
    [("damaged", True), ("foreign", False), ("unhealthy", False), ("", False)],
)
def test_P54_member_needs_a_copy_only_if_that_would_help(lost: Lost, needs_copy: bool) -> None:
    """The data of an unhealthy node is intact, and data from another major version of rqlite waits
    for an operator."""
    replica = replica_of_p1("p1 p2 p3", "", MembershipState(lost=lost))

    assert replica.needs_copy == needs_copy


@pytest.mark.parametrize("process", ["none", "starting"])
def test_P54_member_without_data_requests_no_copy_in_other_process_states(process: str) -> None:
    """It sends join requests only in the state ``requesting``. In ``none`` it is asleep or waits
    for a backoff, and in ``starting`` its rqlited has already been launched."""
    replica = replica_of_p1("p1 p2 p3", "", MembershipState(lost="missing"), process)

    assert replica.needs_copy
    assert not replica.requests_copy


@pytest.mark.parametrize(
    ("replicas", "offering", "created"),
    [
        pytest.param(3, ["p2"], True, id="2 of 3"),
        pytest.param(3, [], False, id="1 of 3"),
        pytest.param(2, [], False, id="1 of 2"),
        pytest.param(4, ["p2"], False, id="2 of 4"),
        pytest.param(5, ["p2", "p3"], True, id="3 of 5"),
    ],
)
def test_R44_creation_needs_offers_from_a_majority_of_members_and_at_least_two(
    replicas: int, offering: list[str], created: bool
) -> None:
    """p1 makes an offer itself, and p4 and p5 do not respond. They may be named as members that
    join later, but only if the nodes that have made offers are a majority without them."""
    node = ready_node("p1")
    request = (Attempt(1, "p1"), "myapp", "users", replicas)
    node.receive(ms.CreateRequest(*request), sender="p2")
    for peer in ("p2", "p3"):
        offer = member(peer) if peer in offering else None
        node.receive(ms.CreateResponse(*request, "denied", offer, room=100), sender=peer)

    effects = node.advance(limits.OFFER_WINDOW)

    assert bool(effects.sent(ms.StoreCreation)) == created


def test_P34_sleep_without_all_votes_commits_without_a_seal() -> None:
    """A seal says that all replicas are equal, and that of p3 cannot be compared."""
    node = leader_making_the_strong_read_for_a_sleep(p3_is_down=True)

    effects = node.probe_returns()

    assert effects.sent_one(ms.SleepCommit).index == -1


def test_P34_sleep_without_all_votes_is_aborted_if_the_strong_read_fails() -> None:
    """The leader must have voted, and the member that has not voted may be the leader by now."""
    node = leader_making_the_strong_read_for_a_sleep(p3_is_down=True)

    effects = node.probe_returns(ok=False)

    assert effects.sent(ms.SleepAbort)
    assert not effects.sent(ms.SleepCommit)


def test_P34_sleep_with_all_votes_commits_without_a_seal_if_the_strong_read_fails() -> None:
    """Whoever leads has voted, so the sleep is safe. Only the index for the seal is missing."""
    node = leader_making_the_strong_read_for_a_sleep(p3_is_down=False)

    effects = node.probe_returns(ok=False)

    assert effects.sent_one(ms.SleepCommit).index == -1


@pytest.mark.parametrize("applied", [0, 9])
def test_P34_sleep_with_all_votes_compares_the_replicas_at_the_leaders_index(applied: int) -> None:
    """A seal needs equal data at one index. Only -1 stands for an unknown index, and 0 does not."""
    node = leader_making_the_strong_read_for_a_sleep(p3_is_down=False)

    effects = node.probe_returns(applied=applied)

    assert effects.sent_one(ms.SealRequest).index == applied


@pytest.mark.parametrize(
    ("starts", "at_first", "beside_one_repair"), [(1, 1, 1), (2, 2, 1), (4, 3, 2)]
)
def test_concurrent_repairs_are_limited_by_the_start_limit(
    starts: int, at_first: int, beside_one_repair: int
) -> None:
    """Three databases have to replace p3, and each repair begins with a probe. Repairs under way
    count against the limit, but each poll begins at least one, so that slow ones block no
    others."""
    databases = [record(phase="active", incarnation=f"s2-{n}-00", name=f"db{n}") for n in (1, 2, 3)]
    stored = [row for database in databases for row in member_rows(database)]
    node = ready_node("p1", *stored, hibernation_timeout=0, starts=starts)
    for database in databases:
        node.rqlited_becomes_ready(database.incarnation, leader=True)

    first_poll = node.receive_heartbeat("p3", decommissioning=True) + node.advance(0)
    assert node.probe_returns(databases[0].incarnation).sent(ms.ReplacementNeeded)
    between_the_polls = node.advance(limits.REPAIR_POLL - 1)
    second_poll = node.advance(1)

    assert len(first_poll.actions(fx.Probe)) == at_first
    assert not between_the_polls.actions(fx.Probe)
    assert len(second_poll.actions(fx.Probe)) == beside_one_repair


@pytest.mark.parametrize(("replicas", "text"), [(1, "has 1 replica"), (2, "gets 2 replicas")])
def test_R9_operator_is_told_the_new_number_of_replicas(replicas: int, text: str) -> None:
    """The database has one member, and the answer shows whether a change is still to come."""
    node = hibernating_member("p1", record(members=("p1",)))

    effects = node.step(
        ip.SetPreference, -1, DATABASE, sleep_after=-1, replicas=replicas, inherited=True
    )

    assert effects.action(fx.Answer).detail.endswith(text)
