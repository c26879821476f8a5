"""What is wrong on a node, in sentences: each has the cause, and what to do about it (R61)."""

from __future__ import annotations

from collections.abc import Mapping

from protocol import limits
from protocol.cluster import epochs, known_nodes, maintenance, placement
from protocol.cluster.liveness import is_live, majority
from protocol.ids import DatabaseName, InvalidName, Peer
from protocol.membership import join, observe, replacement
from protocol.replica import orphans
from protocol.state.catalog import size_of
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record, enough


def roughly(span: int) -> str:
    """A time in microseconds, as a person would say it."""
    seconds = max(1, round(span / limits.SECOND))
    if seconds < 120:
        return f"{seconds} s"
    return f"{round(seconds / 60)} min" if seconds < 7200 else f"{round(seconds / 3600)} h"


def of_node(turn: Turn, members: Mapping[Peer, int]) -> list[str]:
    """``members``: of how many databases each node is a member."""
    state, known = turn.state, len(turn.state.known)
    missing = [peer for peer in state.known if not is_live(turn, peer)]
    needed, heard = majority(known), known - len(missing)
    gone = (
        "; where a machine is gone for good: torpor node retire PEER (silent: "
        f"{', '.join(missing)})"
    )
    said: list[str] = []
    if heard < needed:
        said.append(
            f"hears {heard} of {known} known nodes, {needed} are needed: nothing is "
            "created or replaced; "
            f"start the others, or see the network between them{gone}"
        )
    elif missing:
        said.append(f"hears {heard} of {known} known nodes{gone}")
    said += [
        f"{peer} was stopped on purpose: it is awaited for {roughly(state.away[peer] - turn.now)}"
        for peer in state.known
        if maintenance.expected(turn, peer)
    ]
    said += [
        f"{peer} has no databases any more, but counts when nodes need a majority to create or "
        f"repair one: torpor node retire {peer}"
        for peer in missing
        if observe.is_dead(turn, peer)
        and not members[peer]
        and not maintenance.is_decommissioning(turn, peer)
    ]
    said += _short(turn, set(missing))
    said += _lost(state)
    said += _shared_zones(turn)
    said += [
        _drained(turn, peer, members[peer])
        for peer in state.known
        if maintenance.is_decommissioning(turn, peer)
    ]
    if heard >= needed:
        said += _listeners(turn, missing)
    if known < state.config.replication_factor:
        said.append(
            f"database.replication_factor is {state.config.replication_factor} and {known} "
            f"{'node is' if known == 1 else 'nodes are'} known: creations fail until "
            "more have joined"
        )
    if state.load() >= state.config.max_databases:
        said.append(
            f"max_databases ({state.config.max_databases}) reached: for each database that is "
            "created or woken here, an idle one falls asleep early"
        )
    said += troubles(state, turn.now)
    for group in state.catalog.groups("quarantined"):
        said += map(parted, group.records.values())
    return said


def _shared_zones(turn: Turn) -> list[str]:
    """Databases with several replicas in one zone. A member that is being drained or replaced does
    not count, since its successor may well be in the same zone."""
    state = turn.state
    leaving = {peer for peer in state.known if observe.leaves(turn, peer)}
    shared = {
        nodes: zones
        for nodes in {tuple(sorted(group.example.peers)) for group in state.catalog.groups()}
        if (zones := [placement.zone(state, peer) for peer in nodes if peer not in leaving])
        if any(zone and zones.count(zone) > 1 for zone in zones)
    }
    if not shared:
        return []
    groups = [one for one in state.catalog.groups() if tuple(sorted(one.example.peers)) in shared]
    count, first = size_of(groups), min(shared)
    creation = next(one.example.creation for one in groups if {*one.example.peers} == {*first})
    zones = placement.zone_count(state, {*state.known} - leaving)
    advice = (
        "add a node in another zone"
        if zones < len(shared[first])
        else "to move one, raise its number of replicas by one and then lower it again"
    )
    subject = "1 database has" if count == 1 else f"{count} databases have"
    listed = ", ".join(sorted(zone or "no zone" for zone in shared[first]))
    example = f"{creation.app}/{creation.name} ({listed})"
    return [f"{subject} several replicas in one zone, such as {example}; {advice}"]


def _listeners(turn: Turn, missing: list[Peer]) -> list[str]:
    """This node listens, or so many others that the rest is no majority (F321)."""
    state = turn.state
    heard = [peer for peer in state.known if peer not in missing and peer != turn.me]
    others = [peer for peer in heard if state.peers[peer].syncing]
    empty = [peer for peer in others if not state.peers[peer].whole]
    empty += [] if state.whole else [turn.me]
    if state.syncing:
        line = (
            "listens: it serves what it has, and promises nothing until a majority's "
            "directories are merged"
        )
    elif others and len(replacement.able(turn)) < majority(len(state.known)):
        line = f"{', '.join(others)} still listen after a start, so nothing is created or repaired"
    else:
        return []
    if len(state.known) == 1:
        return [f"{line}; it has reached no other node: see discovery.bootstrap_peers"]
    if missing:
        return [f"{line}; if this lasts, start or retire the nodes that are silent"]
    if not empty:
        return [line]
    way_out = (
        f"too many nodes have lost their stores: {', '.join(sorted(empty))}. On another node, "
        "retire one of them with --force, and a further one only if this line stays. Keep their "
        "data directories: their copies may be the newest"
    )
    return [f"{line}; if this lasts, {way_out}"]


def lacking(state: NodeState) -> set[str]:
    """The databases of which this node is a member without a complete copy."""
    return state.lacking | state.vanished | state.uncopied.keys()


def troubles(state: NodeState, now: int) -> list[str]:
    """What is wrong with the copies on this node. No other node knows it."""
    turn = Turn(state, now)
    said = [*_incomplete(turn), *_alone(state), *_outnumbered(state, now), *_roomless(turn)]
    said += [*_too_large(turn), *_damaged(state), *_displaced(turn)]
    said += [
        f"{one.internal}: {one.error}"
        for one in _troubled(state)
        if one.error and one.state != "quarantined"
    ]
    said += [*_leftover(state), *_voiceless(turn)]
    return said + [
        _differing(one.record) if one.sleep.conflict == "found" else _uncompared(one.record)
        for one in _troubled(state)
        if one.sleep.conflict
    ]


def _troubled(state: NodeState) -> list[Replica]:
    """The replicas here of which something may be wrong, oldest first. The others hibernate."""
    keys = state.awake | state.troubled | state.vanished
    return sorted((state.replicas[key] for key in keys), key=lambda one: one.ticket)


def _incomplete(turn: Turn) -> list[str]:
    state, now = turn.state, turn.now
    lacked = lacking(state)
    groups = [
        (group, keys)
        for group in state.catalog.groups()
        if len(group.example.members) > 1 and (keys := group.records.keys() & lacked)
    ]
    if not groups:
        return []
    total = sum(len(keys) for _, keys in groups)
    line = f"this node has no complete copy yet of {total} of its databases"
    for record in map(state.records.__getitem__, sorted(min(keys) for _, keys in groups)):
        silent = sorted({*record.peers} - {*epochs.live(turn, record.peers)} - state.retired)
        if known_nodes.beyond_agreement(state, record, (turn.me, *silent)):
            name = f"{record.creation.app}/{record.creation.name}"
            first = f"start {', '.join(silent)}, or retire what is gone, and " if silent else ""
            then = f"if it stands still: {first}torpor recover {name}"
            return [f"{line}; {name} has no majority without it; {then}"]
    wait = min((one.until for one in state.uncopied.values()), default=now) - now
    if wait > 0:
        line += f"; those that sleep get theirs at their next wake, or in {roughly(wait)}"
    return [f"{line}; let no further machine go until this is over"]


def _alone(state: NodeState) -> list[str]:
    """Databases whose only member this node was before it lost its store. No other member could
    take it in again (F326)."""
    lost = [
        state.records[incarnation].creation
        for group in state.catalog.groups("active", "hibernating")
        if group.example.only(state.config.peer)
        for incarnation in sorted(group.records.keys() - state.replicas.keys())
    ]
    if not lost or state.syncing:
        return []
    line = f"this node has lost its store, and is the only member of {len(lost)} of the databases"
    return [f"{line}: they stand still until, here, torpor recover {lost[0].app}/{lost[0].name}"]


def _outnumbered(state: NodeState, now: int) -> list[str]:
    """A database with a copy here, of which most members have said that they have none (F298)."""
    since = now - 2 * limits.REBUILD_REPEAT_MAX
    for one in _troubled(state):
        asking = {peer for peer, at in one.membership.requested_at.items() if at > since}
        without = tuple((one.membership.absent | asking) - {state.config.peer})
        born = one.record.phase != "creating" and not one.needs_copy
        if without and born and known_nodes.beyond_agreement(state, one.record, without):
            name = f"{one.record.creation.app}/{one.record.creation.name}"
            then = f"if it stands still: torpor recover {name}"
            return [f"most members of {name} have no copy; {then}"]
    return []


def _voiceless(turn: Turn) -> list[str]:
    """Databases for which this node will never learn what it had promised (P62), so that those who
    can promise are no majority (F320). A member that is heard, and could tell, does so at once."""
    state = turn.state
    stuck: list[Record] = []
    fellows: set[Peer] = set()
    for incarnation, told in sorted(state.forgotten.items()):
        replica = state.replicas.get(incarnation)
        if replica is not None and not replica.needs_copy and not state.syncing:
            mute = [peer for peer in replacement.able(turn) if peer not in told]
            if known_nodes.beyond_agreement(state, replica.record, tuple(mute)):
                stuck.append(replica.record)
            fellows.update(peer for peer in mute if peer != turn.me and replica.record.counts(peer))
    if not stuck:
        return [
            f"this node and {peer} have lost their stores, and wait for each other: databases on "
            "both serve, but cannot be dropped, and bear fewer failures; if this lasts: "
            f"torpor node retire {peer} --force, or this node instead"
            for peer in sorted(fellows)[:1]
        ]
    line = (
        f"most members of {len(stuck)} of the databases here are retired, or have lost their "
        "stores: those may serve, but never sleep, and are not repaired"
    )
    return [
        f"{line}; if this lasts: torpor recover {stuck[0].creation.app}/{stuck[0].creation.name}"
    ]


def _roomless(turn: Turn) -> list[str]:
    """Other nodes were asked for a new copy a moment ago, and none had room."""
    waiting = [
        one
        for one in _troubled(turn.state)
        if turn.now < one.membership.offers.until
        and one.membership.offers.heard
        and not observe.settled(turn, one.record)
    ]
    if not waiting:
        return []
    line = f"no other node has offered room for a new copy of {len(waiting)} of the databases here"
    why = f"{_needs(waiting)}, and torpor status on those nodes shows other causes"
    return [f"{line}: {why}; make room there, or let another machine join"]


def _too_large(turn: Turn) -> list[str]:
    """Copies that this node does not begin (F329)."""
    lacked = [turn.state.replicas[one] for one in turn.state.lacking]
    waiting = [one for one in lacked if join.too_large(turn, one)]
    if not waiting:
        return []
    line = f"{len(waiting)} of the copies that this node lacks wait for room on its disk"
    return [f"{line}: {_needs(waiting)}; make room, or let another machine join"]


def _needs(waiting: list[Replica]) -> str:
    largest = max(waiting, key=lambda one: (one.membership.copy_size, one.internal))
    creation, size = largest.record.creation, max(1, largest.membership.copy_size >> 20)
    return f"a copy of {creation.app}/{creation.name} needs {size} MiB beyond node.disk_reserve"


def _displaced(turn: Turn) -> list[str]:
    """Databases whose members know this node by an earlier address (F333)."""
    replica = turn.state.replicas
    groups = [
        keys
        for group in turn.state.catalog.groups()
        if observe.displaced(turn, group.example)
        and (keys := group.records.keys() & replica.keys())
    ]
    if not groups:
        return []
    first = max((replica[min(keys)].record for keys in groups), key=lambda one: len(one.joined) > 2)
    total = sum(map(len, groups))
    old = next(one.host for one in first.members if one.peer == turn.me)
    name = f"{first.creation.app}/{first.creation.name}"
    line = f"{total} of the databases look for this node at {old}, its earlier address"
    then = f"or have the copy here made anew, unless it happens to lead: torpor wake {name}"
    if len(first.joined) == 2:
        then = f"since the two members of {name} cannot make a copy anew"
    return [f"{line}; if that does not lead here any more, give it back, {then}"]


def _damaged(state: NodeState) -> list[str]:
    """With one or two members, no copy is given up by itself, since no majority is left (F330)."""
    for one in _troubled(state):
        dies = "crashed: " in one.error and one.process.failures > 1 and len(one.record.joined) <= 2
        lost = one.membership.lost == "missing" or one.incarnation in state.vanished
        if dies or (lost and len(one.record.members) == 1):
            name = f"{one.record.creation.app}/{one.record.creation.name}"
            then = (
                f"keep the data directory's {one.internal}/{one.incarnation}/rqlite/db.sqlite* "
                f"elsewhere, torpor drop {name}, and import that db.sqlite or a backup"
            )
            for other in {member.peer for member in one.record.joined} - {state.config.peer}:
                then = (
                    f"move {one.internal} out of this node's data directory, and run on {other}: "
                    f"torpor recover {name}"
                )
            return [f"{name} cannot start here; if its files are damaged or gone: {then}"]
    return []


def _uncompared(record: Record) -> str:
    return (
        f"the copies of {record.creation.app}/{record.creation.name} may differ: "
        "their bytes do, which "
        "can be harmless, and their rows could not be compared. That needs free disk of twice its "
        "size on each member, and is tried again at its next sleep. If it is too large for that, "
        "export it and import it under a new name"
    )


def _short(turn: Turn, missing: set[Peer]) -> list[str]:
    """How many databases have fewer copies than they should have, and what becomes of
    them (R44)."""
    state = turn.state

    def lacks(one: Record) -> bool:
        return (
            any(not member.raft or member.peer not in state.known for member in one.members)
            or len(one.joined) < one.wanted
            or not missing.isdisjoint(one.peers)
        ) and not known_nodes.beyond_agreement(state, one)

    groups = [one for one in state.catalog.groups("active", "hibernating") if lacks(one.example)]
    short = [group.example for group in groups]
    if not short:
        return []
    few = [
        one
        for one in short
        if len(one.joined) < 3 and any(member.peer in missing for member in one.joined)
    ]
    largest = max(max(len(one.members), one.wanted) for one in short)
    awaited = sorted(
        peer
        for peer in missing
        if not observe.is_dead(turn, peer) and any(one.member(peer) for one in short)
    )
    if len(few) == len(short):
        then = "with one or two members they cannot replace one: start its node again"
        if left := next((one.creation for one in few if len(one.joined) == 2), None):
            then += (
                "; if it never comes back: torpor node retire PEER, and then, on the machine that "
                f"is left, torpor recover {left.app}/{left.name}"
            )
    elif len(state.known) - len(missing) < largest:
        start = "start the silent one, or " if missing else ""
        then = f"they wait for a machine: {start}let another one join"
    elif not any(enough(epochs.live(turn, one.peers), one) for one in short):
        then = "most members are silent, so no copy can be made: start them, or retire them"
    elif missing and len(replacement.able(turn)) < majority(len(state.known)):
        then = "nothing is repaired while so many nodes are silent: start them, or retire them"
    elif not awaited:
        then = "new copies are made, of the awake databases first"
    elif not state.config.replace_after:
        then = "start the silent node again, or let others take its place: torpor node retire PEER"
    else:
        then = "; ".join(_countdown(turn, peer) for peer in awaited)
    total = "1 database lacks" if size_of(groups) == 1 else f"{size_of(groups)} databases lack"
    return [f"{total} a copy; {then}"]


def _countdown(turn: Turn, peer: Peer) -> str:
    state = turn.state
    silent_enough = state.silent.get(peer, turn.now) + state.config.replace_after
    left = max(silent_enough, state.away.get(peer, 0)) - turn.now
    return f"unless {peer} is back in {roughly(left)}, other nodes take its place"


def _drained(turn: Turn, peer: Peer, databases: int) -> str:
    """What is left to do until a node is out of service (R68)."""
    state = turn.state
    if not databases:
        then = f"{'stop it, then ' if is_live(turn, peer) else ''}torpor node retire {peer}"
        return f"{peer} has no databases any more: {then}"
    left = f"{peer} is taken out of service, and is a member of {databases} databases"
    having = [group.example for group in state.catalog.groups() if peer in group.example.peers]
    staying = sum(
        is_live(turn, one) and not maintenance.is_decommissioning(turn, one) for one in state.known
    )
    if staying < max(record.wanted for record in having):
        return f"{left}; they wait for another machine that could take its place"
    return f"{left}; they move to others, a few at a time"


def _lost(state: NodeState) -> list[str]:
    """Databases that nobody can bring back but an operator (F67)."""
    groups = state.catalog.groups()
    beyond = [group for group in groups if known_nodes.beyond_agreement(state, group.example)]
    lost = [group for group in beyond if group.example.phase != "creating"]
    if not lost:
        return [
            f"the creation of {name} has lost most machines for good: torpor drop {name}"
            for group in beyond
            for name in (
                f"{one.creation.app}/{one.creation.name}" for one in group.records.values()
            )
        ]
    examples = [group.example for group in lost]
    first = max(examples, key=lambda one: not state.retired.issuperset(one.peers))
    name, left = (
        f"{first.creation.app}/{first.creation.name}",
        sorted({*first.peers} - state.retired),
    )
    total = "1 database has" if size_of(lost) == 1 else f"{size_of(lost)} databases have"
    if not left:
        then = f"torpor drop {name} frees its name, for the import of a backup"
        return [f"{total} lost all machines for good; {then}"]
    command = f"torpor recover {name}, on {' or '.join(left)}"
    return [f"{total} lost most machines for good; to go on with what is left: {command}"]


def _leftover(state: NodeState) -> list[str]:
    """Data on this node of which no node knows the database. Only a person can say whether somebody
    needs it (F80)."""
    unknown = [] if state.syncing else orphans.unknown(state)
    if not unknown:
        return []
    incarnation = min(unknown)
    internal = state.leftovers[incarnation].internal
    try:
        one = DatabaseName.of_internal(internal)
    except InvalidName:
        return [f"{internal}/{incarnation} in the data directory is data of no database"]
    count = "1 database lies" if len(unknown) == 1 else f"{len(unknown)} databases lies"
    name = f"{one.app}/{one.name}"
    then = f"torpor drop {name} --incarnation {incarnation} moves it to the trash of this node"
    back = f"from there torpor undrop {name} brings it back"
    return [f"data of {count} here that no node knows, perhaps the last copy; {then}, and {back}"]


def parted(record: Record) -> str:
    creation, incarnation = record.creation, record.incarnation
    name = f"{creation.app}/{creation.name}"
    return (
        f"CONFLICT: the name {name} had two databases; {incarnation} is quarantined: nobody "
        f"serves, changes or deletes it; its data is in "
        f"<data_dir>/{creation.internal}/{incarnation} "
        f"on {' or '.join(record.peers)}; torpor drop {name} --incarnation {incarnation} moves it "
        f"to their trash; there, torpor undrop {name} gives you its rows with --file, or puts them "
        "in place of the other one's with --replace"
    )


def _differing(record: Record) -> str:
    return (
        f"CONFLICT: the copies of {record.creation.internal} on {', '.join(record.peers)} "
        "differ, and no majority of them is alike; strong reads show that of "
        "whoever leads. Export it now, look what is missing, and import what is right "
        "into a new database"
    )
