"""The order of repairs, how many run at once, and which nodes get the new replicas (R44)."""

from __future__ import annotations

from typing import Any

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Member
from tests.protocol import stories
from tests.protocol.circumstances import (
    HOUR,
    comes,
    member,
    reachable,
    voteless,
    wanted,
)
from tests.protocol.creations import FIRST, received
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    message_with,
    node,
)
from tests.protocol.steps import (
    actions,
    at,
    candidate,
    happens,
    twin,
)

AWAKE = {"state": "active", "process__state": "ready", "leader": True}


def polled(starts: int, *twins: Change) -> Trial:
    """With p3 down, let p1 poll the sleeping database and these others for repairs."""
    begins = at(stories.replaced_asleep, "p1", "repair begun")
    return begins.when(node(config=but(starts=starts)), *twins)


def another(*members: str, **fields: Any) -> Change:
    return lambda trial: twin(trial, *members, **fields)


def begun(trial: Trial) -> list[str]:
    return [
        decision.database
        for decision in trial.effects.decisions
        if decision.event == "repair begun"
    ]


def test_R44_databases_with_the_fewest_remaining_members_are_repaired_first() -> None:
    assert begun(polled(2, another("p1"))) == ["myapp_twin1", "myapp_users"]
    for starts in (0, 1):
        trial = polled(starts, another(**AWAKE), another("p1", **AWAKE))
        assert [probe.incarnation for probe in actions(trial, fx.Probe)] == [*trial.state.replicas][
            2:
        ]


def test_busy_node_repairs_one_sleeping_database_at_a_time() -> None:
    busy = node(starting={"a client's", "another client's"})
    assert len(begun(polled(4, *[another()] * 20))) == limits.SLEEPER_REPAIRS
    assert len(begun(polled(4, another(), another(), busy))) == 1


def test_P54_candidate_is_nominated_once_with_its_host_and_a_new_join_stamp() -> None:
    names = at(stories.replaced, "p1", "candidate nominated")
    record = names.when().replica.record
    assert record.member("p4") == Member("p4", "hp4", 0, record.version.epoch)
    names.unless(both(candidate("p4"), wanted(5)))


def test_P53_readmitted_member_gets_a_new_copy_whatever_its_join_stamp() -> None:
    seeks = at(stories.replaced, "p1", "PromiseRequest", ms.ReplacementOffer)
    trial = seeks.when(
        message_with(room=0), reachable("p3"), member("p3", join=4), voteless("p3", HOUR)
    )
    assert trial.replica.membership.change.request.join == 0


def test_R44_replacement_offer_reports_free_room_and_is_withheld_while_the_old_replica_exists() -> (
    None
):
    offers = at(stories.replaced, "p4", "ReplacementOffer")
    busy = received(ms.CreateRequest(FIRST, "myapp", "other", 3))
    assert offers.when(busy).first(ms.ReplacementOffer).room == 99
    trial = at(stories.shrunk, "p5", "replaced here").when()
    assert not trial.take(comes("p1", ms.ReplacementNeeded(trial.replica.incarnation))).emitted


def test_R44_replacements_spread_over_nodes_with_equal_room() -> None:
    def chosen(number: int) -> str:
        """Return the node that is chosen when p2 has one replica and p4 is just getting one."""
        trial = polled(9, *[another("p1", **AWAKE)] * number)
        probe = actions(trial, fx.Probe)[-1]
        replica = trial.state.replicas[probe.incarnation]
        about = {"incarnation": probe.incarnation, "run": probe.run, "token": probe.token}
        trial.take(happens(ip.Probed, **about, ok=True, leader=True, voters=replica.process.voters))
        for sender in ("p2", "p4"):
            trial.take(comes(sender, ms.ReplacementOffer(probe.incarnation, "h", 5)))
        return replica.record.peers[-1]

    assert {chosen(number) for number in range(1, 7)} == {"p2", "p4"}
