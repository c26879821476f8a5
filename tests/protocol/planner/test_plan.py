"""The membership planner is a pure function, so its tests are tables of groups (R9, R44, R68)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import product
from typing import Any, get_args, get_type_hints

import pytest

from protocol.planner.plan import Group, plan, staying
from protocol.planner.steps import next_generation, next_step
from protocol.state.rounds import Step
from protocol.wire.records import Member, Preference, enough
from tests.protocol.samples import DATABASE, record

EPOCH = 9


def peers(nodes: str) -> tuple[str, ...]:
    """Return the peer ids for a string of digits: ``12`` stands for p1 and p2."""
    return tuple(f"p{digit}" for digit in nodes)


def group(
    members: str,
    wanted: int = 3,
    *,
    down: str = "",
    dead: str = "",
    decommissioning: str = "",
    voteless: str = "",
    **fields: Any,
) -> Group:
    """Describe a group as its leader p1 knows it. Nodes are digits: in ``12+4``, p1 and p2 have
    joined, and p4 is a candidate. A dead member is also down, unless it is dead for lack of a
    vote."""
    joined, _, candidates = members.partition("+")
    listed = record(
        phase="active",
        members=peers(joined),
        candidates=peers(candidates),
        preference=Preference(1, replicas=wanted),
    )
    unreachable = {*peers(down), *peers(dead)} - {*peers(voteless)}
    return Group(
        listed,
        "p1",
        [peer for peer in listed.peers if peer not in unreachable],
        peers(dead),
        peers(decommissioning),
        voters=tuple(
            member.node_id(DATABASE)
            for member in listed.joined
            if member.peer not in peers(voteless)
        ),
        voteless=peers(voteless),
        **fields,
    )


def digits(step: Step) -> str:
    return "".join(member.peer[1:] for member in step.members)


def offered(nodes: str) -> tuple[Member, ...]:
    return tuple(Member(peer, "host", 0) for peer in peers(nodes))


@pytest.mark.parametrize("joins", [True, False], ids=["awake", "hibernating"])
@pytest.mark.parametrize(
    ("members", "facts", "offers", "expected"),
    [
        ("123", {}, "4", ("keep", "", "")),
        ("123", {"down": "2"}, "4", ("keep", "", "")),
        ("123", {"dead": "2"}, None, ("recruit", "", "")),
        ("123", {"dead": "2"}, "", ("keep", "", "")),
        ("123", {"dead": "2"}, "54", ("replace", "p2", "5")),
        ("123", {"dead": "2", "wanted": 5}, "4", ("replace", "p2", "4")),
        ("123", {"decommissioning": "2", "wanted": 5}, "45", ("add", "", "45")),
        ("123", {"decommissioning": "2", "wanted": 5}, "456", ("replace", "p2", "456")),
        ("123", {"down": "2", "wanted": 5}, "4", ("add", "", "4")),
        ("12345", {"dead": "2", "decommissioning": "3", "wanted": 5}, "6", ("replace", "p2", "6")),
        ("1234", {"dead": "2", "decommissioning": "3"}, "", ("remove", "p2", "")),
        ("1234", {"down": "2", "decommissioning": "3"}, "", ("remove", "p3", "")),
        (
            "12345",
            {"dead": "23", "voteless": "3", "decommissioning": "3"},
            "",
            ("remove", "p2", ""),
        ),
        ("1234", {"down": "2", "dataless": ("p3",)}, "", ("remove", "p2", "")),
        ("1234", {"dataless": ("p3",)}, "", ("remove", "p3", "")),
        (
            "1234",
            {"ranks": {"p1": (0,), "p2": (2,), "p3": (1,), "p4": (1,)}},
            "",
            ("remove", "p2", ""),
        ),
    ],
)
def test_R44_planner_chooses_the_same_nodes_for_awake_and_hibernating_databases(
    members: str, facts: dict[str, Any], offers: str | None, expected: tuple[str, ...], joins: bool
) -> None:
    """The expected value is the action, the member that leaves, and the nodes that come."""
    known = None if offers is None else offered(offers)
    planned = plan(group(members, **facts, offers=known, joins=joins))
    new_nodes = "".join(member.peer[1:] for member in planned.new_nodes)
    assert (planned.action, planned.leaver, new_nodes) == expected


@pytest.mark.parametrize(
    ("members", "facts", "expected"),
    [
        ("123", {}, ""),
        ("123", {"dead": "2"}, "136"),
        ("123", {"dead": "2", "dataless": ("p3",)}, ""),
        ("12345", {"dead": "23", "wanted": 5}, "12456"),
        ("123", {"decommissioning": "2"}, "136"),
        ("123", {"decommissioning": "2", "down": "2"}, "136"),
        ("123", {"decommissioning": "2", "down": "3"}, ""),
        ("1", {}, "167"),
        ("123", {"dataless": ("p2",)}, "123"),
        ("123", {"dataless": ("p2",), "down": "2"}, ""),
        ("123", {"moved": True}, "123"),
        ("123+4", {}, "123"),
    ],
)
def test_P69_next_generation_loses_one_member_at_most_and_no_copy_that_is_needed(
    members: str, facts: dict[str, Any], expected: str
) -> None:
    """p6 and p7 have room. An empty result means that no reconfiguration begins."""
    hibernating = group(members, **facts, offers=offered("67"), joins=False)
    assert next_generation(hibernating) == peers(expected)


@pytest.mark.parametrize(
    ("members", "facts", "expected"),
    [
        ("123+4", {"dead": "2"}, "143"),
        ("123+45", {"dead": "2", "wanted": 5}, "1435"),
        ("123+4", {"wanted": 4}, "1234"),
        ("123+4", {"decommissioning": "2"}, "1234"),
        ("123+4", {"decommissioning": "2", "down": "3"}, "123"),
        ("1+4", {"decommissioning": "1", "wanted": 1}, "14"),
        ("1234", {"dead": "2"}, "134"),
        ("1234", {"dead": "4", "voteless": "4"}, "1234"),
        ("12346+5", {"dead": "2", "wanted": 5}, "123465"),
        ("123+4", {"dead": "2", "wanted": 4}, "143"),
        ("123+4", {}, "123"),
        ("123+4", {"voteless": "2"}, "143"),
        ("123+4", {"wanted": 2}, "123"),
        ("1234", {"dead": "2", "voteless": "2", "wanted": 4}, "1234"),
        ("12+45", {"wanted": 4}, "1245"),
    ],
)
def test_R44_joiner_gets_the_place_of_a_dead_member_or_a_free_one(
    members: str, facts: dict[str, Any], expected: str
) -> None:
    step = next_step(group(members, **facts, request=Member("p4", "hp4", 7044)), EPOCH)
    assert step is not None
    assert (step.kind, digits(step)) == ("admit" if "4" in expected else "nominate", expected)


@pytest.mark.parametrize("join_request", [None, Member("p4", "hp4", 7044)])
def test_R44_candidate_stays_listed_while_a_member_has_no_vote(join_request: Member | None) -> None:
    assert next_step(group("123+4", voteless="2", dataless=("p2",), request=join_request)) is None


def test_R44_candidate_replaces_no_member_without_a_vote_if_that_member_is_surplus() -> None:
    assert next_step(group("1235+4", voteless="2", request=Member("p4", "hp4", 7044))) is None


@pytest.mark.parametrize(("joiner", "is_admitted"), [("p2", True), ("p4", False)])
def test_R44_members_without_votes_are_admitted_before_a_candidate(
    joiner: str, is_admitted: bool
) -> None:
    step = next_step(group("123+4", 4, voteless="23", request=Member(joiner, "host", 7044)), EPOCH)
    assert (step is not None) == is_admitted


@pytest.mark.parametrize(("wanted", "expected"), [(3, "123"), (4, "1234")])
def test_R44_down_candidates_stay_listed_only_for_free_places(wanted: int, expected: str) -> None:
    step = next_step(group("123+45", wanted, down="45", offers=()))
    assert step is not None
    assert (step.kind, digits(step)) == ("nominate", expected)


@pytest.mark.parametrize(
    ("members", "facts", "expected"),
    [
        ("123+4", {}, ""),
        ("123+4", {"wanted": 2, "down": "2"}, "p2"),
        ("123+4", {"wanted": 2, "down": "2", "decommissioning": "3", "offers": ()}, ""),
        ("1234", {"dead": "2", "decommissioning": "3", "offers": offered("5")}, ""),
        ("123+4", {"wanted": 2}, "p3"),
        ("12345", {"dead": "2", "voteless": "2", "decommissioning": "3"}, "p2"),
        ("1234", {"down": "2"}, "p2"),
        ("321", {"wanted": 2}, "p2"),
    ],
)
def test_R9_removal_prefers_a_dead_member_spares_the_leader_and_ignores_candidates(
    members: str, facts: dict[str, Any], expected: str
) -> None:
    step = next_step(group(members, **facts))
    assert step is not None
    assert (step.kind, step.leaver) == ("remove" if expected else "nominate", expected)


@pytest.mark.parametrize(
    ("members", "down", "expected"),
    [
        ("1", "", 0),
        ("12", "", 1),
        ("12", "2", 2),
        ("123", "", 2),
        ("123", "3", 3),
        ("1234", "4", 3),
        ("1234", "34", 4),
        ("12345", "5", 4),
        ("12345", "45", 5),
    ],
)
def test_R68_decommissioned_member_stays_until_one_more_could_join(
    members: str, down: str, expected: int
) -> None:
    assert staying(group(members, down=down, decommissioning="1"), ()) == expected


@pytest.mark.parametrize(
    ("members", "dead", "offer", "expected"),
    [
        ("12+3", "", "", None),
        ("12+3", "", "4", "124"),
        ("123+4", "", "", "123"),
        ("123+4", "3", "5", "1235"),
        ("1+23", "", "4", "142"),
    ],
)
def test_R44_planned_member_list_is_never_shorter_than_wanted(
    members: str, dead: str, offer: str, expected: str | None
) -> None:
    step = next_step(group(members, dead=dead, offers=offered(offer)))
    assert (step and digits(step)) == expected


def all_groups() -> Iterator[Group]:
    """Up to five members in every combination of states, for each replication factor, with each
    event that can lead to a step."""
    states = ("healthy", "down", "dead", "decommissioning", "voteless")
    for size, wanted in product(range(1, 6), repeat=2):
        joined = "12345"[:size]
        for chosen in product(("healthy", "decommissioning"), *[states] * (size - 1)):
            facts: dict[str, Any] = {
                state: "".join(
                    n
                    for n, member_state in zip(joined, chosen, strict=True)
                    if member_state == state
                )
                for state in states[1:]
            }
            yield group(joined, wanted, **facts)
            yield group(joined, wanted, **facts, offers=(Member("p6", "hp6", 0),))
            yield group(joined + "+6", wanted, **facts, request=Member("p6", "hp6", 7044))
            if size > 1:
                yield group(joined, wanted, **facts, request=Member("p2", "hp2", 7044))


@pytest.mark.slow
def test_P5_P53_every_step_for_every_group_of_up_to_five_members_is_safe() -> None:
    kinds: Counter[str] = Counter()
    for case in all_groups():
        if (step := next_step(case, EPOCH)) is None:
            continue
        kinds[step.kind] += 1
        after = case.record.of(step.members)
        old, new = {*case.record.joined}, {*after.joined}
        assert len({m.peer for m in old} - {m.peer for m in new}) <= 1, ("one leaves", case)
        assert new - old <= {step.joiner}, ("only the joiner joins", case)
        assert len({*after.peers}) == len(after.peers), ("a node is listed once", case)
        assert {m.node_id(DATABASE) for m in old - new} <= {*step.remove_voters}, ("P53", case)
        assert not {m.node_id(DATABASE) for m in new} & {*step.remove_voters}, ("others vote", case)
        assert after.counts("p1"), ("the leader cannot remove its own vote", case)
        assert len(new) >= min(len(old), case.record.wanted), ("it does not shrink", case)
        if step.kind == "remove":
            assert enough(case.live, after), ("the others are a quorum", case)
    assert kinds.keys() == {*get_args(get_type_hints(Step)["kind"])} - {"purge"}
