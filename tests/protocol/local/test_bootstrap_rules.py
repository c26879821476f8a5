"""When a member has the permission to bootstrap its generation (P12).

A member that bootstraps twice, or after it was replaced, has an empty log under a voter's id. It can
then elect a leader that lacks acknowledged writes. The node under test is p2.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Generation, Member, Origin, Position, Record, Stamp, Version
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, member, member_rows, record, store_id
from tests.protocol.states import hibernating_member, ready_node, waking_member

PERMISSION = f"unstarted/{DATABASE}"
LATER_MEMBERS = Stamp(2, EPOCH + 1, 0)


def first_record(generation: int, *, peers: tuple[str, ...] = MEMBERS, **fields: Any) -> Record:
    """Return the record with which this generation begins."""
    first = evolve(
        record(replicas=len(peers)),
        generation=Generation(generation, Origin(DATABASE, Position(generation - 1, 9)), 9),
        version=Version(generation, EPOCH + 1, 0, "s1"),
        stamp=Stamp(generation, 0, 0),
        members=tuple(member(peer, store=store_id(peer)) for peer in peers),
    )
    return evolve(first, **fields)


def permitted_member(**fields: Any) -> ScriptedNode:
    node = hibernating_member("p2")
    node.receive(ms.RecordUpdate(first_record(2, **fields)), sender="p1")
    assert PERMISSION in node.store
    return node


def test_new_member_gets_a_replica_and_the_permission_from_the_first_record() -> None:
    effects = ready_node("p2").receive(ms.RecordUpdate(first_record(2)), sender="p1")

    assert effects.stored(rows.Unstarted) == [rows.Unstarted(DATABASE, 2, first_record(2).members)]


def test_node_without_a_replica_gets_none_from_a_later_list_of_members() -> None:
    """It may have run the generation, and have deleted its replica when it was removed."""
    node = ready_node("p2")

    node.receive(ms.RecordUpdate(first_record(2, stamp=LATER_MEMBERS)), sender="p1")

    assert PERMISSION not in node.store
    assert DATABASE not in node.state.replicas


def test_member_that_missed_the_first_record_loses_even_its_older_permission() -> None:
    """It does not know the first voters, so it would bootstrap another Raft group."""
    node = permitted_member()

    node.receive(ms.RecordUpdate(first_record(3, stamp=Stamp(3, EPOCH + 1, 0))), sender="p1")

    assert PERMISSION not in node.store


@pytest.mark.parametrize("entry", [member("p2", join=EPOCH + 1), member("p2", raft=0)], ids=str)
def test_member_that_is_listed_again_after_its_replacement_loses_the_permission(
    entry: Member,
) -> None:
    node = permitted_member()
    members = (member("p1"), entry, member("p3"))

    node.receive(
        ms.RecordUpdate(first_record(2, members=members, stamp=LATER_MEMBERS)), sender="p1"
    )

    assert PERMISSION not in node.store


def test_bootstrap_uses_up_the_permission() -> None:
    node = permitted_member()
    node.client_requests()

    assert PERMISSION in node.rqlited_exits("bootstrapped").deleted_keys


def test_bootstrap_of_an_ended_generation_leaves_the_permission_for_the_next() -> None:
    """The next generation may need this member for its majority."""
    node = permitted_member()
    assert node.client_requests().actions(fx.Start)
    node.receive(ms.RecordUpdate(first_record(3)), sender="p1")

    node.rqlited_exits("bootstrapped")

    assert PERMISSION in node.store


def fail_to_fetch_the_origin(node: ScriptedNode, times: int) -> None:
    for _ in range(times):
        node.advance(node.time_until("backoff") or 0)
        assert node.replica.process.state == "starting"
        node.rqlited_exits("origin_missing")


def test_member_that_repeatedly_cannot_fetch_the_origin_gives_up_and_joins() -> None:
    """The others serve, and their histories may no longer have the origin."""
    node = permitted_member(phase="active")

    fail_to_fetch_the_origin(node, limits.DAMAGED - 1)
    assert PERMISSION in node.store

    fail_to_fetch_the_origin(node, 1)
    assert PERMISSION not in node.store


def test_one_of_two_members_keeps_trying_to_bootstrap() -> None:
    """The other cannot serve alone, so it could never let this one join."""
    node = permitted_member(phase="active", peers=("p1", "p2"))

    fail_to_fetch_the_origin(node, limits.DAMAGED)

    assert PERMISSION in node.store


@pytest.mark.parametrize("cause", ["crashed", "no_room"])
def test_other_failures_of_a_bootstrap_never_cost_the_permission(cause: str) -> None:
    """Nothing was written, and the origin may well be there."""
    node = permitted_member(phase="active")
    fail_to_fetch_the_origin(node, limits.DAMAGED - 1)
    node.advance(node.time_until("backoff") or 0)

    node.rqlited_exits(cause)

    assert PERMISSION in node.store


def test_member_keeps_trying_to_bootstrap_if_the_others_hibernate() -> None:
    """It could join only members that serve."""
    node = permitted_member(phase="active")
    fail_to_fetch_the_origin(node, limits.DAMAGED - 1)
    node.advance(node.time_until("backoff") or 0)
    node.receive(ms.RecordUpdate(first_record(2, version=Version(2, 20, 0, "s1"))), sender="p1")

    node.rqlited_exits("origin_missing")

    assert PERMISSION in node.store


def test_stored_permission_for_an_earlier_generation_bootstraps_no_later_one() -> None:
    stale = rows.Unstarted(DATABASE, 1, record().members)
    node = ready_node("p2", *member_rows(first_record(2)), stale)

    assert node.client_requests().action(fx.Start).mode == "restart"


def test_replica_that_is_being_removed_gets_no_permission() -> None:
    """The member was replaced, and a later generation names it again while its rqlited exits."""
    node = waking_member("p2")
    node.receive(ms.RecordUpdate(first_record(2, peers=("p1", "p3", "p4"))), sender="p1")

    effects = node.receive(ms.RecordUpdate(first_record(3)), sender="p1")

    assert not effects.stored(rows.Unstarted)


def test_failed_fetch_of_the_origin_is_not_repeated_after_the_bootstrap() -> None:
    node = hibernating_member("p2")
    fetch = node.receive(ms.RecordUpdate(first_record(2)), sender="p1").action(fx.Fetch)
    node.step(ip.Fetched, fetch.request, DATABASE, error="no source responds")
    assert node.time_until("origin") is not None

    node.client_requests()
    node.rqlited_exits("bootstrapped")

    assert node.time_until("origin") is None
