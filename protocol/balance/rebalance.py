"""Moves hibernating replicas from nodes with many to nodes with few, such as a new one.

Every node has every record, so all compute the same next move, and the node that would give up the
replica makes it. While the difference between two nodes' replica counts is large, every node that
has too many queues a small part of it at each poll, and :mod:`protocol.reconfigure.sleepers` runs
those moves as it runs repairs. Moves narrow a difference and never reverse it, so they end.
Nothing moves until the same nodes have been healthy for ``rebalance_after``. That also holds for
:mod:`protocol.balance.rebalance_awake`."""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from protocol import limits
from protocol.balance import rebalance_awake
from protocol.cluster import digest, liveness, maintenance, placement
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
    """Queue this node's next moves of hibernating replicas, and begin that of an awake replica or a
    leader. Returns whether balancing may have more to do, so that the caller polls again soon."""
    state = turn.state
    state.move_queue = []
    if not state.config.rebalance_after:
        return False
    if _degraded(turn) or state.rebalancing.live != state.known:
        state.rebalancing = Backoff(turn.now + state.config.rebalance_after, state.known)
    calm = turn.now >= state.rebalancing.until
    rebalance_awake.observe_databases(turn, calm=calm)
    if not calm:
        return False
    awake_moves = rebalance_awake.poll(turn)
    first = _next_move(turn, state.known)
    if first is not None and (own := _next_move(turn, (turn.me,))) is not None:
        # The counts do not show the moves that are under way.
        count = max(_share(turn, own), int(first.source == turn.me)) - len(state.repairs)
        state.move_queue = [(key, own.target) for key in reversed(_chosen(turn, own, count))]
    return awake_moves or first is not None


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


def _next_move(turn: Turn, sources: tuple[Peer, ...]) -> Move | None:
    """Return the next move, or None. It goes from the one of ``sources`` with the most replicas to
    the node with the fewest, as far as the zones allow."""
    state = turn.state
    counts = turn.state.catalog.per_node
    nodes = sorted(state.known, key=lambda peer: (counts[peer], peer))
    groups = sorted(state.catalog.groups("hibernating"), key=lambda group: group.key)
    for target in rebalance_awake.targets(turn, nodes):
        for source in reversed(nodes):
            if source not in sources or not _uneven(turn, source, target):
                continue
            fit = [
                group
                for group in groups
                if placement.may_move(state, group.example.peers, source, target)
            ]
            if fit:
                return Move(source, target, max(fit, key=lambda group: len(group.records)))
    return None


def _gap(turn: Turn, source: Peer, target: Peer) -> int:
    """Return how many more replicas ``source`` has than ``target``, or the difference of their
    loads if that is less. A load includes the stored bytes. Counts alone would move replicas to a
    node that has few only because they are large."""
    counts = turn.state.catalog.per_node
    loads = {peer: placement.rank(turn.state, peer, ()).load for peer in (source, target)}
    return min(counts[source] - counts[target], loads[source] - loads[target])


def _uneven(turn: Turn, source: Peer, target: Peer) -> bool:
    """Return whether ``source`` has so many more replicas than ``target`` that one should move."""
    percentage = turn.state.catalog.per_node[source] * limits.REBALANCE_PERCENT // 100
    return _gap(turn, source, target) > max(limits.REBALANCE_GAP, percentage)


def _share(turn: Turn, move: Move) -> int:
    """Return how many replicas the source may move until its next poll, whatever the other nodes
    do. If all of them give as many to the same target, that closes only half of the gap."""
    share = _gap(turn, move.source, move.target) // (2 * len(turn.state.known))
    return min(share, limits.REPAIR_SCAN)


def _chosen(turn: Turn, move: Move, count: int) -> list[str]:
    """Return the incarnations of at most ``count`` databases of the move's group. Two members that
    chose the same database would compete, so each prefers those that a hash assigns to it."""
    peers = sorted(move.group.example.peers)
    replicas = (turn.state.replicas.get(incarnation) for incarnation in move.group.records)
    movable = (
        replica.incarnation
        for replica in replicas
        if replica is not None and sleepers.is_movable(turn, replica)
    )
    nearest = islice(movable, (max(0, count) + limits.SLEEPER_REPAIRS) * 2 * len(peers))

    def is_assigned_elsewhere(incarnation: str) -> bool:
        return peers[digest.leaf_of(incarnation) % len(peers)] != turn.me

    return sorted(nearest, key=is_assigned_elsewhere)[: max(0, count)]
