"""Finds the problems that ``torpor status`` reports. Each *finding* says what is wrong, and what to
do about it (R61).

Findings are derived from the current state whenever they are requested, and never stored. So a
finding disappears with its cause. The engine has no wall clock: a finding has an age, and the
runtime turns that into a time of day.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, Literal, get_args

from attrs import frozen

from protocol import limits
from protocol.cluster import epochs, health, maintenance, placement, upgrade
from protocol.cluster.gray_failures import REASONS
from protocol.cluster.known_nodes import quorum_lost
from protocol.cluster.liveness import is_live, majority
from protocol.ids import DatabaseName, InvalidName, Peer
from protocol.local import overload
from protocol.membership import join
from protocol.planner import observe
from protocol.replica import admission, orphans
from protocol.state.catalog import Group, size_of
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import Port
from protocol.wire.records import Record, enough
from protocol.wire.versions import mismatch

Severity = Literal["critical", "warning", "info"]
"""``critical`` means that something is unavailable or lost, ``warning`` that redundancy or capacity
is reduced, and ``info`` that nothing is at risk."""


@frozen
class Finding:
    """One problem. ``kind`` names it for programs. ``summary`` is a sentence without its full stop,
    and ``detail`` holds the sentences that follow. ``age`` is how long the problem has lasted (µs),
    if that is known."""

    severity: Severity
    kind: str
    summary: str
    detail: str = ""
    node: Peer = ""
    databases: int = 0
    age: int | None = None

    def __str__(self) -> str:
        return f"{self.summary}. {self.detail}".rstrip()


_KINDS: Final = (
    *("replicas-lost", "version-mismatch", "node-down", "node-unhealthy"),
    *("under-replicated", "unresponsive", "slow"),
    "",  # This entry stands for all other kinds.
    "shared-zone",
)
"""The order in which the kinds of findings are listed within one severity."""


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings by severity. Within one severity, what has failed comes first, and a mere risk
    comes last."""

    def rank(finding: Finding) -> tuple[int, int]:
        kind = finding.kind if finding.kind in _KINDS else ""
        return get_args(Severity).index(finding.severity), _KINDS.index(kind)

    return sorted(findings, key=rank)


def roughly(span: int) -> str:
    """Format a duration in microseconds as whole seconds, minutes or hours, such as ``5 min``."""
    seconds = max(1, round(span / limits.SECOND))
    if seconds < 120:
        return f"{seconds} s"
    return f"{round(seconds / 60)} min" if seconds < 7200 else f"{round(seconds / 3600)} h"


def _names(records: list[Record]) -> str:
    first, *more = records
    return first.creation.label + (f" and {len(more)} more" if more else "")


def _have(count: int) -> str:
    return "1 database has" if count == 1 else f"{count} databases have"


# --- the cluster, as any node sees it -------------------------------------------------------------


def of_node(turn: Turn) -> list[Finding]:
    """Return all problems that this node knows of, both the cluster's and its own, the worst
    first."""
    state = turn.state
    down = [
        peer for peer in state.known if not is_live(turn, peer) or maintenance.expected(turn, peer)
    ]
    findings = [*_lost(state), *_replication(turn, down), *_membership(turn, down), *_zones(turn)]
    findings += _versions(turn)
    findings += [*_unhealthy(turn), *_degraded(turn), *_blocked(turn), *_moved(turn)]
    for group in state.catalog.groups("quarantined"):
        findings += map(quarantined, group.records.values())
    return worst_first([*findings, *local(state, turn.now)])


def without_response(turn: Turn, peer: Peer, *, connected: bool) -> Finding:
    """Return the finding for a live node that has not responded to a request for its status. The
    node is reported as slow if it is ``connected`` and its next heartbeat is not overdue, and
    otherwise as unreachable."""
    view = turn.state.peers.get(peer)
    interval = turn.state.heartbeat_interval(peer)
    if connected and view is not None and turn.now - view.last_seen <= interval * 3 // 2:
        detail = (
            f"It is connected, and sent a heartbeat {roughly(turn.now - view.last_seen)} ago. Its "
            "own problems are missing from this status. If this lasts, check its CPU load."
        )
        return Finding("warning", "slow", f"{peer} is slow to respond", detail, peer)
    cause = "Its heartbeat is overdue." if connected else "This node has no connection to it."
    then = (
        f"It counts as down after {roughly(limits.HEALTH_MISSES * interval)} without a heartbeat."
    )
    return Finding("warning", "unresponsive", f"{peer} is unreachable", f"{cause} {then}", peer)


def _lost(state: NodeState) -> Iterator[Finding]:
    """Report the databases that have lost their quorum for good, so that only a recovery can bring
    them back. The databases of a cluster that is being restored are reported apart, because it
    recovers them by itself."""
    lost = [group for group in state.catalog.groups() if quorum_lost(state, group.example)]
    if count := size_of(group for group in lost if not group.example.members):
        summary = f"The cluster is being restored: {_have(count)} no replicas yet"
        nodes = state.config.replication_factor
        then = f"The restore needs the cluster's first node, and at least {nodes} nodes in all."
        yield Finding("warning", "restoring", summary, then, databases=count)
    if lost := [group for group in lost if group.example.members]:
        first = max(
            (group.example for group in lost),
            key=lambda record: bool({*record.peers} - state.retired),
        )
        left = {*first.peers} - state.retired
        count = size_of(lost)
        summary = f"{_have(count)} lost {'most' if left else 'all'} replicas for good"
        then = f"torpor drop {first.creation.label} frees its name, so that you can import a backup"
        which = "--all" if count > 1 else first.creation.label
        if left:
            then = f"To continue from the remaining replicas: torpor recover {which}"
        yield Finding("critical", "replicas-lost", summary, then, databases=count)


def _replication(turn: Turn, down: list[Peer]) -> Iterator[Finding]:
    """Report each node that is down, with the databases that have a replica there. Then report the
    other databases that have too few replicas."""
    state = turn.state
    groups = state.catalog.groups("active", "hibernating")
    groups = [group for group in groups if not quorum_lost(state, group.example)]
    for peer in down:
        view = state.peers.get(peer)
        stopped = maintenance.expected(turn, peer)
        affected = [group for group in groups if peer in group.example.peers]
        severity, detail = _shortfall(turn, down, affected, peer)
        if not state.catalog.per_node[peer]:
            detail = "It has no replicas, but counts for the majority of the nodes."
        if not stopped:
            detail += f" If it will not come back: torpor node retire {peer}"
        summary = f"{peer} is {'stopped for maintenance' if stopped else 'down'}"
        age = view and turn.now - view.last_seen
        yield Finding(severity, "node-down", summary, detail.strip(), peer, size_of(affected), age)
    rest = [group for group in groups if {*down}.isdisjoint(group.example.peers)]
    if short := [
        group for group in rest if len(_up(state, down, group.example)) < group.example.wanted
    ]:
        severity, text = _shortfall(turn, down, short, "")
        summary, _, detail = text.partition(". ")
        yield Finding(severity, "under-replicated", summary, detail, databases=size_of(short))


def _up(state: NodeState, down: list[Peer], record: Record) -> list[Peer]:
    """Return the database's joined members whose nodes are neither retired nor in ``down``."""
    return [
        member.peer
        for member in record.joined
        if member.peer in state.known and member.peer not in down
    ]


def _shortfall(
    turn: Turn, down: list[Peer], groups: list[Group], peer: Peer
) -> tuple[Severity, str]:
    """Return a severity, and a text that says how many replicas these databases have and what
    happens next (R44)."""
    counts = Counter[tuple[bool, int, int]]()
    for group in groups:
        up = _up(turn.state, down, group.example)
        counts[enough(up, group.example), len(up), group.example.wanted] += len(group.records)
    sentences = [
        f"{_have(count)} {up} of {wanted} replicas{'' if quorum else ' and no quorum'}."
        for (quorum, up, wanted), count in sorted(counts.items())
    ]
    if groups:
        sentences.append(_outlook(turn, down, [group.example for group in groups], peer))
    return "warning" if all(quorum for quorum, _, _ in counts) else "critical", " ".join(sentences)


def _outlook(turn: Turn, down: list[Peer], records: list[Record], peer: Peer) -> str:
    """Return a sentence that says when these databases get new replicas in place of those on
    ``peer``, or what prevents that. ``peer`` is empty if they lack replicas although no member is
    down."""
    state = turn.state
    with_quorum = [record for record in records if enough(_up(state, down, record), record)]
    if not with_quorum:
        pair = next((record.creation.label for record in records if len(record.joined) == 2), "")
        then = f" After you have retired the dead node: torpor recover {pair}."
        return f"Nothing can be replaced without a quorum.{then if pair else ''}"
    # A candidate that is joining is a member already, so the number of members would mislead.
    if _staying(turn, down) < min(record.wanted for record in with_quorum):
        return "No node is free for a replacement: add a node."
    if down and len(observe.available(turn)) < majority(len(state.known)):
        return "Nothing is replaced until a majority of the nodes is up."
    if not peer or observe.is_dead(turn, peer):
        return "Replacement is in progress, awake databases first."
    if not state.config.replace_after:
        return "Automatic replacement is off (database.replace_after)."
    due = state.down_since.get(peer, turn.now) + state.config.replace_after
    return f"Replacement starts in {roughly(max(due, state.away.get(peer, 0)) - turn.now)}."


_REMEDIES: Final = {
    "rqlited": "Repair its rqlited.",
    "disk": "Make room on its disk.",
    "hung-disk": "Check its disk.",
    "slow-disk": "Check its disk.",
    "cut-off": "Check the network, and the other nodes.",
    "broken-link": "Check the network between the nodes.",
    "unresponsive": "Check its machine.",
}
_PORT_SETTINGS: Final = {"raft": "node.raft_port", "gateway": "gateway.internal_listen"}


def _open(ports: Iterable[Port]) -> str:
    """Return the advice to open these kinds of ports in the firewalls."""
    return f"Open {' and '.join(_PORT_SETTINGS[port] for port in ports)} between all nodes."


def _unhealthy(turn: Turn) -> Iterator[Finding]:
    """Report each node that is up but cannot host replicas, and what happens to the replicas that
    it has (P78)."""
    state = turn.state
    for peer in state.known:
        if (condition := health.condition(turn, peer)) is None:
            continue
        groups = state.catalog.groups("active", "hibernating")
        affected = [group for group in groups if group.example.counts(peer)]
        affected = [
            group for group in affected if health.condition(turn, peer, group.example.wanted)
        ]
        age = turn.now - state.unhealthy[peer].since
        then = "It gets no new replicas."
        if affected:
            then = (
                f"{_have(size_of(affected))} a replica there. {_replacement(turn, peer, affected)}"
            )
        needed = [
            group
            for group in affected
            if not enough(health.healthy(turn, group.example.peers), group.example)
        ]
        if needed and condition.kind == "disk":
            then = (
                f"{_have(size_of(needed))} no healthy majority without it, so writes fail with "
                f"storage-low unless they delete. {then}"
            )
        closed = health.closed_ports(turn, peer)
        remedy = _open(closed) if closed else _REMEDIES[condition.kind]
        detail = f"{condition.reason[:1].upper()}{condition.reason[1:]}. {remedy}"
        yield Finding(
            "critical" if needed else "warning",
            "node-unhealthy",
            f"{peer} is unhealthy",
            f"{detail} {then}",
            peer,
            size_of(affected),
            age,
        )


def _degraded(turn: Turn) -> Iterator[Finding]:
    """Report each node that has a gray failure (P82)."""
    for peer in turn.state.known:
        if verdict := health.degradation(turn, peer):
            then = (
                "Healthy members take over the databases that it leads. "
                "This ends by itself once the cause is gone."
            )
            detail = f"{REASONS[verdict].capitalize()}. {_REMEDIES[verdict]} {then}"
            yield Finding("warning", "node-unhealthy", f"{peer} is degraded", detail, peer)


def _replacement(turn: Turn, peer: Peer, groups: list[Group]) -> str:
    """Return a sentence that says when the replicas of the unhealthy node ``peer`` are replaced, or
    what prevents that."""
    after = turn.state.config.replace_after
    age = health.waited(turn, peer)
    if not health.most_are_healthy(turn):
        return "Nothing is replaced until a majority of the nodes is healthy."
    if _staying(turn, []) < min(group.example.wanted for group in groups):
        return "No node is free for a replacement: add a node."
    if not after:
        return "Automatic replacement is off (database.replace_after)."
    if age < after:
        return f"Replacement starts in {roughly(after - age)}."
    return "Replacement is in progress, awake databases first."


def _blocked(turn: Turn) -> Iterator[Finding]:
    """Report the failing connections between two nodes that both count as healthy, because neither
    has the problem with most other nodes."""
    nodes = health.healthy(turn, turn.state.known)
    for peer in nodes:
        blocked = health.blocked(turn, peer)
        for port, name in health.PORT_NAMES.items():
            if others := ", ".join(other for other in nodes if port in blocked.get(other, ())):
                summary = f"{peer} cannot connect to the {name} of {others}"
                yield Finding("warning", f"{port}-port-blocked", summary, _open([port]), peer)


def _staying(turn: Turn, down: list[Peer]) -> int:
    """Return how many nodes can host replicas: those that are healthy, not in ``down``, and not
    being decommissioned."""
    live = [peer for peer in health.healthy(turn, turn.state.known) if peer not in down]
    return sum(not maintenance.is_decommissioning(turn, peer) for peer in live)


def _membership(turn: Turn, down: list[Peer]) -> Iterator[Finding]:
    """Report if too few nodes are up, have synced or are known, and report each node that is being
    decommissioned."""
    state = turn.state
    known = len(turn.state.known)
    if known - len(down) < majority(known):
        summary = f"Only {known - len(down)} of {known} nodes are up, {majority(known)} are needed"
        then = (
            "No database can be created, and no replica replaced. "
            "Start the other nodes, or check the network."
        )
        yield Finding("critical", "no-majority", summary, then)
    else:
        yield from _syncing(turn, down)
    if known < (factor := state.config.replication_factor):
        nodes = "1 node is" if known == 1 else f"{known} nodes are"
        summary = f"database.replication_factor is {factor} and {nodes} known"
        then = "No database can be created until more nodes have joined."
        yield Finding("warning", "too-few-nodes", summary, then)
    for peer in state.known:
        if maintenance.is_decommissioning(turn, peer):
            wanted = [
                group.example.wanted
                for group in state.catalog.groups()
                if peer in group.example.peers
            ]
            count = state.catalog.per_node[peer]
            then = f"{_have(count)} a replica there. They move a few at a time."
            if not wanted:
                stop = "" if peer in down else "stop it, then "
                then = f"It has no replicas left: {stop}torpor node retire {peer}"
            elif _staying(turn, down) < max(wanted):
                then = f"{_have(count)} a replica there. No node is free to take over: add a node."
            summary = f"{peer} is being decommissioned"
            yield Finding("info", "decommissioning", summary, then, peer, count)


def _syncing(turn: Turn, down: list[Peer]) -> Iterator[Finding]:
    """Report if this node is syncing, or if so many other nodes are syncing that the rest is no
    majority."""
    state = turn.state
    live = [peer for peer in state.known if peer not in down and peer != turn.me]
    others = [peer for peer in live if state.peers[peer].syncing]
    if state.syncing:
        summary = "This node is syncing, and only serves the databases that it has"
    elif len(observe.available(turn)) < majority(len(state.known)):
        summary = f"Nothing is created or replaced while these nodes sync: {', '.join(others)}"
    else:
        return
    empty = [peer for peer in others if not state.peers[peer].whole]
    if not state.whole:
        empty.append(turn.me)
    then = ""
    if len(state.known) == 1:
        then = "It has reached no other node: see discovery.bootstrap_peers."
    elif down:
        then = "If this lasts, start or retire the nodes that are down."
    elif empty:
        then = (
            f"If this lasts, too many nodes have lost their stores: {', '.join(sorted(empty))}. On "
            "another node, retire one of them with --force, and a further one only if this warning "
            "stays. Keep their data directories: their replicas may be the newest."
        )
    yield Finding("warning", "syncing", summary, then)


def _versions(turn: Turn) -> Iterator[Finding]:
    """Report the nodes that were rejected because of their release, and the state of an upgrade
    that is under way or not finalized (P75)."""
    state = turn.state
    own = turn.state.versions
    for peer, refused in state.refused.items():
        recent = turn.now - refused.at < limits.MISMATCH_SHOWN
        if (recent or peer in state.known) and (reason := mismatch(refused.versions, own)):
            summary = f"{peer} was refused because of its version"
            yield Finding("warning", "version-mismatch", summary, f"{reason}.", peer)
    releases: dict[str, list[Peer]] = {}
    for peer in state.known:
        if (theirs := upgrade.announced(state, peer)) and peer not in state.refused:
            releases.setdefault(theirs.release, []).append(peer)
    if own.active < own.prepared:
        waiting = ", ".join(upgrade.unprepared(state)) or "this node to sync"
        summary = f"The upgrade to protocol version {own.prepared} waits for {waiting}"
        then = f"Start it with Torpor {own.release}, or retire it."
        yield Finding("warning", "upgrade-stalled", summary, then)
    elif len(releases) > 1:
        by_release = "; ".join(
            f"{release} on {', '.join(peers)}" for release, peers in sorted(releases.items())
        )
        yield Finding("info", "mixed-versions", f"The nodes run different releases: {by_release}")
    elif own.active and upgrade.possible(state) > own.active:
        summary = f"All nodes run {own.release}, and can still be rolled back by one release"
        then = "To use the new formats, which rules out a rollback: torpor upgrade finalize"
        yield Finding("info", "upgrade-unfinalized", summary, then)


def _zones(turn: Turn) -> Iterator[Finding]:
    """Report the databases that have several replicas in one zone. A member that is leaving does
    not count, since its successor may be in the same zone."""
    state = turn.state
    staying = {peer for peer in state.known if not observe.leaves(turn, peer)}
    shared: list[tuple[Group, list[str]]] = []
    for group in state.catalog.groups():
        zones = [placement.zone(state, peer) for peer in group.example.peers if peer in staying]
        if any(zone and zones.count(zone) > 1 for zone in zones):
            shared.append((group, sorted(zone or "no zone" for zone in zones)))
    if shared:
        count = size_of(group for group, _ in shared)
        group, zones = shared[0]
        then = "To spread a database out, raise its number of replicas and then lower it again."
        if not any(len(zones) < more <= len(staying) for more in limits.REPLICA_COUNTS):
            then = (
                "To move the replicas, decommission a node of that zone, "
                "and afterwards repeat that command with --undo."
            )
        if placement.zone_count(state, staying) < len(zones):
            then = "Add a node in another zone."
        example = f"{group.example.creation.label} ({', '.join(zones)})"
        summary = f"{_have(count)} several replicas in one zone, such as {example}"
        yield Finding("warning", "shared-zone", summary, then, databases=count)


def quarantined(record: Record) -> Finding:
    """Return the finding for a database that has lost its name to another one (P15)."""
    name = record.creation.label
    incarnation = record.incarnation
    detail = (
        f"No node serves, changes or deletes it. Its data is in <data_dir>/"
        f"{record.creation.internal}/{incarnation} on {' or '.join(record.peers)}. torpor drop "
        f"{name} --incarnation {incarnation} drops it. Then torpor undrop with the same "
        "arguments brings it back: under another name with --into NAME, or in place of the other "
        "database with --replace."
    )
    summary = f"CONFLICT: the name {name} had two databases, and {incarnation} is quarantined"
    return Finding("critical", "quarantined", summary, detail, databases=1)


# --- what only this node knows --------------------------------------------------------------------


def local(state: NodeState, now: int) -> list[Finding]:
    """Return what is wrong with this node's own replicas and capacity."""
    turn = Turn(state, now)
    # Only these replicas can have a problem. All others hibernate, and are healthy.
    keys = state.awake | state.troubled | state.vanished
    replicas = sorted((state.replicas[key] for key in keys), key=lambda replica: replica.internal)
    findings = [*_incomplete(turn), *_lost_promises(turn), *_capacity(turn, replicas)]
    # Report only the first database with each of these problems, which is enough to show the
    # remedy.
    for check in (_outnumbered, _short_of_voters, _damaged):
        findings += [finding for replica in replicas if (finding := check(turn, replica))][:1]
    findings += [_diverged(replica) for replica in replicas if replica.sleep.conflict]
    return [*findings, *_errors(replicas), *_orphaned(state)]


def lacking(state: NodeState) -> set[str]:
    """Return the databases of which this node is a member without a complete replica."""
    return state.incomplete | state.vanished | state.unreplicated.keys()


def _incomplete(turn: Turn) -> Iterator[Finding]:
    state = turn.state
    intact = {key for key in state.incomplete if state.replicas[key].membership.lost == "unhealthy"}
    lacked = lacking(state) - intact
    groups = [group for group in state.catalog.groups() if len(group.example.members) > 1]
    if sets := [keys for group in groups if (keys := group.records.keys() & lacked)]:
        count = sum(map(len, sets))
        severity = "warning"
        then = "Do not stop another node until these replicas are rebuilt."
        for record in (state.records[min(keys)] for keys in sets):
            down = sorted({*record.peers} - {*epochs.live(turn, record.peers)} - state.retired)
            if quorum_lost(state, record, (turn.me, *down)):
                first = f"start {', '.join(down)}, or retire what is dead, and " if down else ""
                severity = "critical"
                then = (
                    f"{record.creation.label} has no quorum without this replica. "
                    f"If it stalls: {first}torpor recover {record.creation.label}"
                )
        summary = f"{_have(count)} no complete replica on this node yet"
        yield Finding(severity, "rebuilding", summary, then, databases=count)
    alone = [
        state.records[key]
        for group in state.catalog.groups("active", "hibernating")
        if group.example.only(turn.me) and not state.syncing
        for key in sorted(group.records.keys() - state.replicas.keys())
    ]
    if alone:
        # No other member could rebuild these databases.
        summary = f"This node has lost its store, and is the only member of {len(alone)} databases"
        then = f"They are unavailable until: torpor recover {alone[0].creation.label}"
        yield Finding("critical", "store-lost", summary, then, databases=len(alone))


def _lost_promises(turn: Turn) -> Iterator[Finding]:
    """Report the databases for which this node has lost its promises with its store, and cannot
    learn them from the other members (P62). A live member that has not reported its promises is
    taken to be unable to, because it would otherwise have responded at once."""
    state = turn.state
    stuck = list[Record]()
    also_lost = set[Peer]()
    for incarnation, reported in sorted(state.forgotten.items()):
        replica = state.replicas.get(incarnation)
        if replica is not None and not replica.needs_copy and not state.syncing:
            unreported = tuple(peer for peer in observe.available(turn) if peer not in reported)
            if quorum_lost(state, replica.record, unreported):
                stuck.append(replica.record)
            also_lost.update(
                peer for peer in unreported if peer != turn.me and replica.record.counts(peer)
            )
    if stuck:
        summary = f"{_have(len(stuck))} a majority of members that are retired or lost their stores"
        then = (
            "They may serve, but never sleep, and are not repaired. If this lasts: torpor recover"
        )
        yield Finding("critical", "promises-lost", summary, f"{then} {stuck[0].creation.label}")
    elif also_lost:
        summary = f"This node and {min(also_lost)} have lost their stores, and wait for each other"
        then = (
            "The databases with replicas on both nodes still serve, but cannot be dropped, and "
            f"tolerate fewer failures. If this lasts: torpor node retire {min(also_lost)} --force, "
            "or retire this node instead."
        )
        yield Finding("warning", "promises-lost", summary, then)


def _capacity(turn: Turn, replicas: list[Replica]) -> Iterator[Finding]:
    """Report if this node is overloaded or has reached ``max_databases``, and if new replicas find
    no room."""
    state = turn.state
    # A lag without any load has another cause, such as a slow disk or another program.
    used = sum(not state.replicas[key].process.unused_since for key in state.awake)
    if state.lag >= limits.LAG and (state.room_waits or used > overload.most_starts(state)):
        # The lag does not show whether the node waits for its CPU or for its disk.
        summary = f"The CPU or the disk is overloaded with {used} running databases"
        yield Finding("warning", "overloaded", summary, "Requests wait, or are rejected as busy.")
    if state.load() >= state.config.max_databases - admission.spare_slots(state):
        summary = f"max_databases ({state.config.max_databases}) reached"
        yield Finding("info", "max-databases", summary, "Idle databases hibernate early.")
    live = epochs.live(turn, state.known)
    nodes = {peer for peer in live if not maintenance.is_decommissioning(turn, peer)}
    # No other node had room for a new replica of these databases. That finding ends as soon as a
    # further node is live, which may have room.
    rejected = [
        replica
        for replica in replicas
        if turn.now < (offers := replica.membership.offers).until
        if offers.live and nodes <= {*offers.live, *replica.record.peers}
    ]
    unplaced = [replica for replica in rejected if not observe.settled(turn, replica.record)]
    too_large = [
        replica for replica in replicas if replica.membership.lost and join.too_large(turn, replica)
    ]
    for waiting, where in ((unplaced, "any other node"), (too_large, "this node's disk")):
        if waiting:
            largest = max(
                waiting, key=lambda replica: (replica.membership.copy_size, replica.internal)
            )
            size = f"{max(1, largest.membership.copy_size >> 20)} MiB beyond node.disk_reserve"
            summary = f"{_have(len(waiting))} found no room for a replica on {where}"
            then = (
                f"A replica of {largest.record.creation.label} needs {size}. Check the free space."
            )
            yield Finding("warning", "no-room", summary, then, databases=len(waiting))


def _outnumbered(turn: Turn, replica: Replica) -> Finding | None:
    """Report this replica's database if so many other members have reported that they have no data
    that the rest is no quorum."""
    since = turn.now - 2 * limits.REBUILD_REPEAT_MAX
    record = replica.record
    requesting = {peer for peer, at in replica.membership.requested_at.items() if at > since}
    without = tuple((replica.membership.absent | requesting) - {turn.me})
    if replica.needs_copy or not (without and quorum_lost(turn.state, record, without)):
        return None
    summary = f"Most members of {record.creation.label} have no replica"
    then = "If it stalls: torpor recover"
    return Finding(
        "critical", "outnumbered", summary, f"{then} {record.creation.label}", databases=1
    )


def _short_of_voters(_turn: Turn, replica: Replica) -> Finding | None:
    """If this node leads the replica's database, report a member that the record lists, but that is
    no voter in Raft. A member without data is left out, because its own node reports it."""
    record = replica.record
    process = replica.process
    if not process.leader or not process.voters_current or len(process.voters) >= record.wanted:
        return None
    voteless = [peer for peer in epochs.voteless(replica) if peer not in replica.membership.absent]
    if not voteless:
        return None
    summary = f"The replica of {record.creation.label} on {voteless[0]} has no vote"
    then = "Do not stop another node until that replica is replaced."
    return Finding("warning", "under-replicated", summary, then, databases=1)


def _damaged(turn: Turn, replica: Replica) -> Finding | None:
    """Report a damaged or missing replica of a database with one or two members. Such a replica is
    not discarded and rebuilt automatically, because no quorum would be left. Also report a replica
    that lacks writes which its history has, since that one is not rebuilt either."""
    record = replica.record
    name = replica.record.creation.label
    if replica.error_cause == "data_diverged":
        summary = f"{name} lacks writes that its history has, and does not start on this node"
        then = (
            f"Its directory is {replica.internal}/{replica.incarnation}. Before you restore it, "
            "follow 'Writes that a power cut has taken' in the upgrade guide."
        )
        return Finding("critical", "damaged", summary, then, databases=1)
    unusable = replica.error_cause in ("crashed", "data_damaged")
    crashes = unusable and replica.process.failures > 1 and len(record.joined) <= 2
    missing = replica.membership.lost == "missing" or replica.incarnation in turn.state.vanished
    if not (crashes or (missing and len(record.members) == 1)):
        return None
    files = f"the data directory's {replica.internal}/{replica.incarnation}/rqlite/db.sqlite*"
    then = f"copy {files} elsewhere, run torpor drop {name}, and import that db.sqlite or a backup"
    if len(record.joined) > 1:
        then = f"move {replica.internal} out of this node's data directory, and run "
        then += f"torpor recover {name}"
    then = f"If its files are damaged or missing: {then}"
    return Finding("critical", "damaged", f"{name} cannot start on this node", then, databases=1)


def _diverged(replica: Replica) -> Finding:
    name = replica.record.creation.label
    peers = ", ".join(replica.record.peers)
    summary = f"CONFLICT: the replicas of {name} on {peers} differ, and no majority agrees"
    then = (
        "Strong reads show the leader's data. Export it now, check the export, "
        "and import the correct data into a new database."
    )
    return Finding("critical", "diverged", summary, then, databases=1)


def _moved(turn: Turn) -> Iterator[Finding]:
    """Report the databases whose records still have a member's earlier address (P79)."""
    for peer in turn.state.known:
        groups = turn.state.catalog.groups("active", "hibernating")
        if count := size_of(
            group for group in groups if peer in observe.moved(turn, group.example)
        ):
            summary = f"{peer} has a new address, and {_have(count)} its earlier one"
            then = (
                "Each database gets the new address automatically once most of its members are "
                "up, awake databases first."
            )
            yield Finding("warning", "address-changed", summary, then, peer, count)


def error_of(replica: Replica) -> str:
    """Return the replica's last error, or "" if that may be out of date. A hibernating replica does
    not try again by itself, so its error would stay until its next wake. It is therefore shown only
    if the replica itself has failed. Other causes, such as load or a node that is down, have
    findings of their own while they last."""
    transient = replica.problem != "instance-failed" and not replica.membership.lost
    return "" if replica.state == "hibernating" and transient else replica.error


def _errors(replicas: list[Replica]) -> Iterator[Finding]:
    by_error: dict[str, list[Record]] = {}
    for replica in replicas:
        if (error := error_of(replica)) and replica.state != "quarantined":
            by_error.setdefault(error, []).append(replica.record)
    for error, records in by_error.items():
        summary = f"{_names(records)}: {error}"
        yield Finding("warning", "replica-error", summary, databases=len(records))


def _orphaned(state: NodeState) -> Iterator[Finding]:
    """Report the database directories on this node of which no node has a record. Only a person can
    decide whether their data is still needed."""
    if unknown := [] if state.syncing else orphans.unknown(state):
        incarnation = min(unknown)
        internal = state.orphans[incarnation].internal
        try:
            name = DatabaseName.of_internal(internal)
            then = (
                f"It may be the last replica. torpor drop {name.app}/{name.name} --incarnation "
                f"{incarnation} drops it, and then torpor undrop --force brings it back."
            )
        except InvalidName:
            then = f"See {internal}/{incarnation} in the data directory."
        summary = f"{_have(len(unknown))} data on this node, but no record on any node"
        yield Finding("warning", "orphaned", summary, then, databases=len(unknown))
