"""The rules of leases (P80) and pauses (P81) that need an exact order of events. Scenarios cover
the others."""

from __future__ import annotations

from unittest.mock import patch

from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import LAG_COUNTED, MILLISECOND, SECOND
from protocol.serve import routing
from protocol.state.rounds import Election
from protocol.turn import Turn
from protocol.wire import codec
from protocol.wire.messages import LeaseRequest, LeaseResponse, PreVoteRequest, PreVoteResponse
from protocol.wire.records import Member
from tests.protocol.led import Led
from tests.protocol.setups import watch


def test_P80_member_does_not_vouch_while_it_checks_its_leader() -> None:
    world = Led()
    checks = watch(world, fx.CheckLeader)
    world.responses("p2", "p3", PreVoteRequest(world.incarnation, 1, "p1"))
    assert not world.vouches("p2")
    ((_, check),) = checks
    checked = {"incarnation": world.incarnation, "token": check.token}
    world.step("p2", ip.LeaderChecked, **checked, leads=True)
    assert world.vouches("p2")


def test_P80_member_that_has_supported_a_candidate_does_not_vouch_for_another() -> None:
    """The candidate's request for a vote may still be on its way."""
    world = Led()
    world.log_leader("p2", "")
    responses = world.responses("p2", "p3", PreVoteRequest(world.incarnation, 1))
    assert responses == [PreVoteResponse(world.incarnation, 1, True, "")]
    world.log_leader("p2", "p1.")
    assert not world.vouches("p2")
    world.run(limits.SUPPORT_BINDS + world.state("p2").config.leader_timeout)
    assert world.vouches("p2")


def test_P80_campaign_with_doubled_timeouts_begins_while_its_support_still_binds() -> None:
    """No campaign has an effect, so the timeouts double up to their limit. A campaign that began
    later could win while its supporters vouch for the previous leader again."""
    world = Led()
    campaigns = watch(world, fx.Campaign)
    for peer in world.machines:
        world.log_leader(peer, "")
    longest = limits.CAMPAIGN_DELAY << limits.ELECTION_DOUBLINGS
    usable = limits.SUPPORT_USABLE + world.state("p1").config.leader_timeout
    assert longest > usable

    doublings = 0
    while doublings < limits.ELECTION_DOUBLINGS:
        campaigns.clear()
        while not campaigns:
            world.run(limits.CAMPAIGN_NOTICE)
        ((candidate, campaign),) = campaigns
        election = world.replica(candidate).process.election
        assert campaign.deadline <= election.round.began + usable
        doublings = election.backoff.doublings


def test_P80_restarted_node_keeps_the_support_of_its_previous_process() -> None:
    world = Led()
    world.crash("p2")
    world.boot("p2")
    world.run(limits.SUPPORT_USABLE)
    world.log_leader("p2", "p1.")
    assert not world.vouches("p2")
    world.run(limits.SUPPORT_BINDS)
    assert world.vouches("p2")


def test_P80_support_for_a_former_leader_binds_too() -> None:
    """p2 still follows p3, and has missed the election of p1."""
    world = Led()
    world.log_leader("p2", "p3.")
    assert world.responses("p2", "p3", PreVoteRequest(world.incarnation, 1))
    world.log_leader("p2", "p1.")
    assert not world.vouches("p2")


def test_P80_candidate_does_not_vouch_for_a_leader_that_returns() -> None:
    """Its ``TimeoutNow`` may already be in rqlited's socket."""
    world = Led()
    campaigns = watch(world, fx.Campaign)
    world.log_leader("p2", "")
    world.run(10 * MILLISECOND)
    world.log_leader("p3", "")
    world.run(limits.PRE_VOTE_WINDOW)
    assert [peer for peer, _ in campaigns] == ["p2"]
    world.log_leader("p2", "p1.")
    assert not world.vouches("p2")


def test_repeated_notice_of_a_former_leader_does_not_end_the_backoff() -> None:
    """The campaign has no effect, as if rqlited were too slow to take it."""
    world = Led()
    campaigns = watch(world, fx.Campaign)
    world.lose = lambda sender, _, message: sender != "p2" and isinstance(message, PreVoteRequest)
    world.log_leader("p1", "")
    notice = PreVoteResponse(world.incarnation, 0, votes=False)
    world.step("p2", ip.Received, sender="p1", message=notice)
    world.run(limits.CAMPAIGN_TIMEOUT + limits.ELECTION_RETRY - 10 * MILLISECOND)
    assert [peer for peer, _ in campaigns] == ["p2"]
    assert world.responses("p2", "p1", notice) == []


def test_P80_former_leader_responds_only_when_its_workers_have_no_lease() -> None:
    world = Led()
    assert world.gets_lease()
    world.acknowledges_gates = False
    world.log_leader("p1", "")
    assert not world.responses("p1", "p2", PreVoteRequest(world.incarnation, 1, "p1"))
    gate = {"incarnation": world.incarnation, "revision": world.replica("p1").gate.revision}
    world.step("p1", ip.GateAck, worker=1, in_flight=0, **gate)
    assert world.responses("p1", "p2", PreVoteRequest(world.incarnation, 2, "p1"))


def test_P80_restarted_node_keeps_the_promise_of_its_previous_process() -> None:
    world = Led()
    world.crash("p2")
    world.boot("p2")
    world.run(limits.LEASE_PROMISE // 2)
    world.log_leader("p2", "")
    assert not world.responses("p2", "p1", PreVoteRequest(world.incarnation, 1))
    world.run(limits.LEASE_PROMISE)
    assert world.responses("p2", "p1", PreVoteRequest(world.incarnation, 2))


def test_P80_lease_counts_only_members_with_the_same_list() -> None:
    world = Led()
    assert world.gets_lease()
    replica = world.replica("p1")
    responses = world.responses("p2", "p1", LeaseRequest(world.now))
    granted = watch(world, fx.LeaseGranted)
    later = evolve(replica.record, stamp=replica.record.stamp._replace(sequence=9))
    with patch.object(replica, "record", later), patch("tests.protocol.several.violations"):
        world.step("p1", ip.Received, sender="p2", message=responses[0])
    assert not granted


def test_P80_response_to_a_request_of_an_earlier_term_gives_no_lease() -> None:
    world = Led()
    (response,) = world.responses("p2", "p1", LeaseRequest(world.now))
    world.run(MILLISECOND)
    world.log_leader("p1", "")
    world.log_leader("p1", "p1.")
    granted = watch(world, fx.LeaseGranted)
    world.step("p1", ip.Received, sender="p2", message=response)
    assert not granted


def test_lease_for_more_databases_than_a_message_names_takes_several() -> None:
    world = Led()
    for name in ("second", "third"):
        world.query("p1", name)
    world.run(SECOND)
    for incarnation, replica in world.state("p2").replicas.items():
        run = replica.process.run
        world.step("p2", ip.LeaderChanged, incarnation=incarnation, run=run, leader="p1.")
    with patch.object(limits, "LEADERS_PAGE", 2):
        responses = world.responses("p2", "p1", LeaseRequest(world.now))
    assert [len(response.databases) for response in responses] == [2, 1]
    longest = " ".join(["f" * 16 + "-" + "9" * 20 + "-" + "f" * 16, *["9" * 20] * 3])
    full = LeaseResponse(1 << 62, (longest,) * limits.LEADERS_PAGE)
    assert len(codec.encode(full)) < limits.MESSAGE_BYTES


def test_member_that_joins_holds_a_pre_vote_only_after_a_while() -> None:
    world = Led()
    world.replica("p3").process.election = Election(joins=True)
    world.log_leader("p3", "")
    world.sent.clear()
    world.run(SECOND - MILLISECOND)
    assert "PreVoteRequest" not in dict(world.sent)
    world.run(SECOND + MILLISECOND)
    assert "PreVoteRequest" in dict(world.sent)


def test_P81_leader_is_not_paused_while_a_candidate_copies() -> None:
    world = Led()
    world.run(10 * MILLISECOND)  # The check of the last heartbeat ends.
    replica = world.replica("p1")
    members = (*replica.record.members, Member("p4", "", 0))
    copied = evolve(replica.record, members=members)
    with patch.object(replica, "record", copied), patch("tests.protocol.several.violations"):
        world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=False)
        assert replica.process.election is not None
        assert replica.process.election.leadership.follower_check is None
    world.run(limits.PAUSE_RETRY + MILLISECOND)
    assert replica.process.paused


def test_P81_unused_leader_is_paused_at_once_and_runs_again_for_a_follower_that_is_behind() -> None:
    world = Led()
    world.run(10 * MILLISECOND)  # The check of the last heartbeat ends.
    actions = watch(world, fx.Pause | fx.CheckFollowers | fx.Resume)
    world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=False)
    checked = {"incarnation": world.incarnation, "token": actions[-1][1].token}
    world.step("p1", ip.FollowersChecked, **checked, states=("current", "behind"))
    assert [type(action) for _, action in actions] == [fx.Pause, fx.CheckFollowers, fx.Resume]
    world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=False)
    assert not world.replica("p1").process.paused


def test_P82_degraded_follower_catches_up_only_when_it_recovers() -> None:
    world = Led()
    world.run(10 * MILLISECOND)
    world.step("p1", ip.DegradationChanged, peer="p3", verdict="hung-disk")
    actions = watch(world, fx.Pause | fx.CheckFollowers | fx.Resume)
    world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=False)
    checked = {"incarnation": world.incarnation, "token": actions[-1][1].token}
    world.step("p1", ip.FollowersChecked, **checked, states=("current", "behind"))
    world.run(11 * SECOND)
    assert [type(action) for _, action in actions] == [fx.Pause, fx.CheckFollowers]
    world.step("p1", ip.DegradationChanged, peer="p3", verdict=None)
    world.run(11 * SECOND)
    assert [type(action) for _, action in actions[2:]] == [fx.CheckFollowers]


def test_P82_requests_go_to_a_degraded_member_only_while_it_leads_or_is_needed() -> None:
    def hops(*degraded: str) -> set[str]:
        world = Led()
        state = world.state("p2")
        state.peers = {peer: evolve(view, gateway=peer) for peer, view in state.peers.items()}
        for peer in degraded:
            world.step("p2", ip.DegradationChanged, peer=peer, verdict="slow-disk")
        record = world.replica("p2").record
        return {hop.peer for hop in routing.gateways(Turn(state, world.now), record)}

    assert hops("p3") == {"p1"}
    assert hops("p1") == hops("p2", "p3") == {"p1", "p3"}


def test_P81_check_that_began_before_the_last_use_is_repeated() -> None:
    world = Led()
    world.run(10 * MILLISECOND)
    checks = watch(world, fx.CheckFollowers)
    world.step("p1", ip.LeaderSuspected, incarnation=world.incarnation)
    world.now += 1
    world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=False)
    world.run(10 * MILLISECOND)
    assert len(checks) == 2


def test_P81_leader_in_use_checks_its_followers_with_each_heartbeat() -> None:
    world = Led()
    checks = watch(world, fx.CheckFollowers)
    world.run(3 * SECOND)
    assert len(checks) == 3
    world.leave_unused()
    checks.clear()
    world.run(3 * SECOND)
    assert not checks


def test_paused_database_does_not_hibernate_while_its_nodes_lag() -> None:
    world = Led(hibernation_timeout=10 * SECOND)
    world.leave_unused()
    for _ in range(200):
        for peer in world.machines:
            world.state(peer).lag, world.state(peer).lag_at = LAG_COUNTED, world.now
        world.run(100 * MILLISECOND)
    assert not world.events("database idle")
    world.run(30 * SECOND)
    assert world.events("database idle")


def test_paused_replica_is_probed_only_when_it_may_hibernate() -> None:
    world = Led(hibernation_timeout=60 * SECOND)
    world.leave_unused()
    world.run(15 * SECOND)  # This check was scheduled before the pause.
    probes = watch(world, fx.Probe)
    world.run(40 * SECOND)
    assert not probes
    world.run(2 * SECOND)
    assert world.events("database idle")


def test_replica_that_is_resumed_again_and_again_is_still_probed() -> None:
    """Only a probe shows the leader of a busy database its stray voters."""
    world = Led(hibernation_timeout=60 * SECOND)
    world.leave_unused()
    world.run(15 * SECOND)
    probes = watch(world, fx.Probe)
    for _ in range(16):
        world.step("p1", ip.UsageChanged, **world.run_of("p1"), in_use=True)
        world.leave_unused()
        world.run(SECOND)
    assert [peer for peer, _ in probes] == ["p1"]
