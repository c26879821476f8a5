"""Ablations of the rules for unhealthy nodes, and for new addresses."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from protocol import limits
from protocol.cluster import health
from protocol.cluster.gray_failures import Detector
from protocol.dispatch import requests
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.membership import unhealthy
from protocol.planner import observe
from protocol.reconfigure import successor
from protocol.replica import election, lease, pause, process
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import Port
from protocol.wire.records import Member, Record
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.sleepers import nobody
from tests.ablations.switches import Switch, always, never, nothing, replaced


def anyone(count: int, _of: int) -> bool:
    return count > 0


def no_condition(_turn: Turn) -> tuple[None, tuple[()]]:
    return None, ()


def no_gateway_fault() -> Switch:
    """Let only the Raft port make a node unhealthy."""
    port_fault = vars(health)["_port_fault"]

    def of_raft(turn: Turn, port: Port) -> str:
        return port_fault(turn, port) if port == "raft" else ""

    return patch.object(health, "_port_fault", of_raft)


def own_interval(state: NodeState, _peer: Peer) -> int:
    return state.config.health_interval


def own_timeout(turn: Turn) -> int:
    return turn.state.config.leader_timeout


def anyone_is_behind(_turn: Turn, followers: dict[Peer, str]) -> bool:
    return "behind" in followers.values()


def compare_only_hosts() -> Switch:
    """Let a member count as moved only if its host has changed."""
    moved = observe.moved

    def at_other_hosts(turn: Turn, record: Record) -> list[Peer]:
        hosts = {peer: view.host for peer, view in turn.state.peers.items()}
        hosts[turn.me] = turn.state.config.host
        elsewhere = {
            member.peer for member in record.joined if hosts.get(member.peer) != member.host
        }
        return [peer for peer in moved(turn, record) if peer in elsewhere]

    return patch.object(observe, "moved", at_other_hosts)


def unchanged(member: Member, _offers: object, store: str) -> Member:
    return Member(member.peer, member.host, member.raft, store=store)


TAKEN_ADDRESS: Final = UnitTest(
    "membership/test_unhealthy",
    "test_P79_member_at_the_former_address_of_another_is_never_taken_for_it",
)
UNHEALTHY: Final[tuple[Ablation, ...]] = (
    Ablation(
        "degraded-leader",
        "a node whose disk hangs keeps its leaders",
        replaced(health, "on_degradation", nothing),
        "hung_disk",
    ),
    Ablation(
        "degraded-alone",
        "a disk counts as slow although the others are no faster",
        replaced(Detector, "_is_outlier", always),
        "all_disks_slow",
    ),
    Ablation(
        "degraded-hold",
        "a node recovers as soon as its disk is fast for a moment",
        replaced(limits, "DEGRADED_HOLD", 0),
        "slow_disk",
    ),
    Ablation(
        "degraded-follower",
        "a leader runs for a follower whose disk hangs",
        replaced(pause, "_is_behind", anyone_is_behind),
        UnitTest(
            "replica/test_leases", "test_P82_degraded_follower_catches_up_only_when_it_recovers"
        ),
    ),
    Ablation(
        "unhealthy-placement",
        "an unhealthy node is chosen",
        replaced(health, "_own_condition", no_condition),
        "unhealthy_nodes_are_not_chosen",
    ),
    Ablation(
        "unhealthy-node",
        "an unhealthy node keeps its replicas",
        replaced(health, "replaceable", never),
        "unhealthy_node_is_replaced",
    ),
    Ablation(
        "unhealthy-node",
        "a database waits for ever for members that cannot run",
        replaced(observe, "cannot_run", never),
        "most_members_are_unhealthy",
    ),
    Ablation(
        "unhealthy-node",
        "clients wait for a start on an unhealthy node",
        replaced(unhealthy, "stand_back", nothing),
        "firewall_accuses_all",
    ),
    Ablation(
        "P78",
        "a node keeps its leaders behind a closed gateway port",
        no_gateway_fault,
        "closed_gateway_port",
    ),
    Ablation(
        "P78",
        "a node may lead before its ports have been checked",
        replaced(health, "ports_are_checked", always),
        UnitTest(
            "membership/test_unhealthy",
            "test_P78_restarted_node_is_fit_to_lead_only_once_its_ports_are_found_open",
        ),
    ),
    Ablation(
        "unequal-settings",
        "a heartbeat is judged by the interval of its receiver",
        replaced(NodeState, "heartbeat_interval", own_interval),
        "different_intervals",
    ),
    Ablation(
        "unequal-settings",
        "a candidate gives up before its supporter has checked the leader",
        replaced(lease, "leader_timeout", own_timeout),
        "different_leader_timeouts",
    ),
    Ablation(
        "P80",
        "support ends before a candidate with a longer timeout has used it",
        replaced(lease, "leader_timeout", own_timeout),
        UnitTest(
            "cluster/test_unequal_settings",
            "test_P80_support_binds_for_as_long_as_a_node_with_a_longer_timeout_may_use_it",
        ),
    ),
    Ablation(
        "raft-firewall",
        "a replica behind a firewall goes on serving",
        replaced(unhealthy, "_restart_if_cut_off", nothing),
        "firewall_accuses_all",
    ),
    Ablation(
        "P78",
        "a leader that is short of disk keeps the lead",
        replaced(election, "_successors", nobody),
        "leader_short_of_disk",
    ),
    Ablation(
        "P78",
        "a leader that is short of disk is deposed without a healthy majority",
        replaced(election, "enough", always),
        "most_members_short_of_disk",
    ),
    Ablation(
        "P78",
        "writes fail until a healthy member has taken over",
        replaced(health, "dispensable", never),
        "leader_short_of_disk",
    ),
    Ablation(
        "P78",
        "a node that is short of disk campaigns",
        replaced(election, "_others_can_elect", never),
        UnitTest(
            "membership/test_unhealthy",
            "test_node_below_its_reserve_campaigns_only_without_a_healthy_majority",
        ),
    ),
    Ablation(
        "P37",
        "no database wakes while all disks are below their reserves",
        replaced(health, "needs_reserve", never),
        "all_members_short_of_disk",
    ),
    Ablation(
        "P37",
        "a wake on exhausted disks breaks the seal",
        replaced(wake, "_keeps_seal", never),
        UnitTest(
            "membership/test_unhealthy",
            "test_P37_rejected_write_leaves_a_database_readable_on_exhausted_disks",
        ),
    ),
    Ablation(
        "unreachable-leader",
        "clients wait for a member that cannot reach the leader",
        replaced(requests, "bypass", nothing),
        "woken_apart_from_the_leader",
    ),
    Ablation(
        "queued-start",
        "clients wait for the queue of starts although other members serve",
        replaced(requests, "bypass_queue", nothing),
        UnitTest(
            "replica/test_admission",
            "test_clients_of_a_restarted_node_do_not_wait_for_its_queue_of_starts",
        ),
    ),
    Ablation(
        "queued-start",
        "forwarded requests wait for the queue of starts although other members serve",
        replaced(requests, "_is_bypassed", never),
        UnitTest(
            "replica/test_admission",
            "test_R68_no_request_waits_for_a_restarted_replica_while_another_member_serves",
        ),
    ),
    Ablation(
        "queued-start",
        "the time in the queue counts towards the deadline of a start",
        replaced(process, "_renew_deadline", nothing),
        "restart_with_a_long_queue",
    ),
    Ablation(
        "slow-start",
        "the progress of a new replica does not count",
        replaced(observe, "note_progress", nothing),
        "large_replica_keeps_its_place",
    ),
    Ablation(
        "most-unhealthy",
        "replicas move although most nodes are unhealthy",
        replaced(health, "most_are_healthy", always),
        "most_nodes_are_unhealthy",
    ),
    Ablation(
        "one-accuser",
        "the word of one node makes another unhealthy",
        replaced(health, "_most", anyone),
        "firewall_accuses_all",
    ),
    Ablation(
        "flapping-node",
        "a node that flaps is never replaced",
        replaced(limits, "PROBATION", 0),
        "health_flaps",
    ),
    Ablation(
        "new-address",
        "a member at a new address waits for ever",
        replaced(observe, "moved", nobody),
        "all_have_new_addresses",
    ),
    Ablation("P79", "the Raft port is not compared", compare_only_hosts, "new_raft_port"),
    Ablation(
        "P79",
        "a member accepts connections at an address that the record does not have",
        replaced(process, "_at_recorded_address", always),
        TAKEN_ADDRESS,
    ),
    Ablation(
        "P79",
        "an absent member keeps an address that another one has now",
        replaced(successor, "_without_offer", unchanged),
        TAKEN_ADDRESS,
    ),
)
