"""Moves hibernating replicas from nodes with many to nodes with few, such as a new one.

Every node has every record, so all compute the same next move, and the node that would give up the
replica makes it. So one replica moves at a time in the whole cluster, about one a second. A move
narrows the difference between two nodes' replica counts and never reverses it, so the moves end.
Nothing moves until the same nodes have been healthy for ``rebalance_after``. That also holds for
:mod:`protocol.balance.rebalance_awake`."""

from __future__ import annotations

from typing import NamedTuple

from protocol import limits
from protocol.balance import rebalance_awake
from protocol.cluster import liveness, maintenance, placement
from protocol.ids import Peer
from protocol.planner import observe
from protocol.reconfigure import sleepers
from protocol.state.catalog import Group
from protocol.state.rounds import Backoff
from protocol.turn import Turn


class Move(NamedTuple):
    """A planned move of one hibernating replica from ``source`` to ``target``. ``group`` has
    databases with the same members, any one of which may be chosen."""

    source: Peer
    target: Peer
    group: Group


def poll(turn: Turn) -> bool:
    """Begin the next move of a replica or a leader, if it is this node's turn. Returns whether
    balancing may have more to do, so that the caller polls again soon."""
    state = turn.state
    if not state.config.rebalance_after:
        return False
    if _degraded(turn) or state.rebalancing.live != state.known:
        state.rebalancing = Backoff(turn.now + state.config.rebalance_after, state.known)
    calm = turn.now >= state.rebalancing.until
    rebalance_awake.observe_databases(turn, calm=calm)
    if not calm:
        return False
    awake_moves = rebalance_awake.poll(turn)
    move = _next_move(turn)
    if move is not None and move.source == turn.me and not state.repairs:
        _begin(turn, move)
    return awake_moves or move is not None


def _degraded(turn: Turn) -> bool:
    """Return whether balancing has to wait, because a node is down, stopping, syncing, unhealthy,
    degraded or being decommissioned, or a repair is due."""
    state = turn.state
    asleep = turn.state.catalog.groups("hibernating")
    # The copy that a move makes is incomplete too, but its database lacks no replica.
    incomplete = (state.replicas[incarnation].record for incarnation in state.incomplete)
    return (
        observe.hosts(turn) != state.known
        or not liveness.eligible(turn, turn.me)
        or not state.degraded.keys().isdisjoint(state.known)
        or state.stopping
        or any(maintenance.expected(turn, peer) for peer in state.known)
        or bool(state.unreplicated)
        or any(len(record.members) <= record.wanted for record in incomplete)
        or any(sleepers.needs_change(turn, group.example) for group in asleep)
    )


def _next_move(turn: Turn) -> Move | None:
    """Return the next move, or None. It goes from the node with the most replicas to the node with
    the fewest, as far as the zones allow."""
    state = turn.state
    counts = turn.state.catalog.per_node
    nodes = sorted(state.known, key=lambda peer: (counts[peer], peer))
    groups = sorted(state.catalog.groups("hibernating"), key=lambda group: group.key)
    for target in rebalance_awake.targets(turn, nodes):
        for source in reversed(nodes):
            if not _uneven(turn, source, target):
                continue
            fit = [
                group
                for group in groups
                if placement.may_move(state, group.example.peers, source, target)
            ]
            if fit:
                return Move(source, target, max(fit, key=lambda group: len(group.records)))
    return None


def _uneven(turn: Turn, source: Peer, target: Peer) -> bool:
    """Return whether ``source`` has so many more replicas than ``target`` that one should move.
    Their loads, which include the stored bytes, must differ as much. Counts alone would move
    replicas to a node that has few only because they are large."""
    counts = turn.state.catalog.per_node
    loads = {peer: placement.rank(turn.state, peer, ()).load for peer in (source, target)}
    gap = min(counts[source] - counts[target], loads[source] - loads[target])
    return gap > max(limits.REBALANCE_GAP, counts[source] * limits.REBALANCE_PERCENT // 100)


def _begin(turn: Turn, move: Move) -> None:
    for incarnation, record in move.group.records.items():
        replica = turn.state.replicas.get(incarnation)
        if replica is not None and sleepers.due(turn, replica) and not replica.troubled:
            members = tuple(move.target if peer == turn.me else peer for peer in record.peers)
            sleepers.begin(turn, replica, members, "move begun")
            return
