"""What an operator sees of a node.

These are copies, never the state itself. Whatever does not work is shown with its cause, and with
what to do about it (R61).
"""

from __future__ import annotations

from collections import Counter

from attrs import frozen

from protocol import limits
from protocol.cluster import coordination, digest, maintenance, membership
from protocol.cluster.suspicion import eligible, hears, majority
from protocol.ids import DatabaseName, InvalidName, Peer
from protocol.lifecycle import leftovers
from protocol.notes import Decided
from protocol.state import Hosted, State
from protocol.turn import Turn
from protocol.wire.records import ApiKey, Member, Record, Scope, Seal, enough


@frozen
class PeerStatus:
    """One known node, as this node sees it. ``silent`` is the time since its last heartbeat in
    microseconds, or None when this process has never heard it. ``databases``: of how many it is a
    member. ``draining``: an operator takes it out of service. ``awaited``: it was stopped on
    purpose, and nobody replaces it for so many microseconds."""

    peer: Peer
    me: bool
    heard: bool
    silent: int | None
    eligible: bool
    gateway: str
    databases: int
    draining: bool
    awaited: int


@frozen
class NodeView:
    """One node. ``awake`` is the number of databases that count against ``max_databases`` (F49).
    ``lacking``: of so many it is a member without a complete copy. ``advice`` lists what is wrong,
    each with what to do about it (R61, F33)."""

    peer: Peer
    cluster: str
    store: str
    listening: bool
    root: bytes
    databases: int
    hosted: int
    lacking: int
    awake: int
    max_databases: int
    workers: int
    peers: tuple[PeerStatus, ...]
    advice: tuple[str, ...]


@frozen
class DatabaseView:
    """One database: its record, and the state of this node's replica. ``state`` is empty where this
    node has none. ``sleep_after`` is what an operator has set
    (:class:`protocol.wire.records.Preference`). ``decisions`` are the last ones that this node made
    about it, oldest first, each with its time on this node's clock."""

    app: str
    name: str
    internal: str
    incarnation: str
    state: str
    phase: str
    epoch: int
    promised: int
    replication_factor: int
    members: tuple[Member, ...]
    seal: Seal | None
    process: str
    run: int
    http: int
    raft: int
    leader: bool
    open: bool
    waiting: int
    sleep_after: int
    error: str
    decisions: tuple[Decided, ...]


@frozen
class KeyView:
    """One API key. ``expires`` is in Unix seconds, 0 for never. ``store`` is that of the node that
    created the key."""

    id: str
    name: str
    app: str
    scope: Scope
    expires: int
    revoked: bool
    store: str
    databases: str


def keys(state: State) -> tuple[KeyView, ...]:
    """All API keys of the directory, sorted by application, name and id. Keys in a node's settings
    are not among them: they belong to that node alone."""
    views = [_key(one) for one in state.keys.values()]
    return tuple(sorted(views, key=lambda view: (view.app, view.name, view.id)))


def _key(one: ApiKey) -> KeyView:
    return KeyView(
        one.id, one.name, one.app, one.scope, one.expires, one.revoked, one.store, one.databases
    )


def node(state: State, now: int) -> NodeView:
    turn = Turn(state, None, now)
    members = Counter(peer for record in state.records.values() for peer in record.peers)
    peers = tuple(_peer(turn, peer, members[peer]) for peer in state.known)
    return NodeView(
        peer=state.config.peer,
        cluster=state.config.cluster,
        store=state.store,
        listening=state.listening,
        root=digest.root(state),
        databases=len(state.records),
        hosted=len(state.hosted),
        lacking=_lacking(state),
        awake=state.load(),
        max_databases=state.config.max_databases,
        workers=len(state.workers),
        peers=peers,
        advice=tuple(_advice(state, peers)),
    )


def _peer(turn: Turn, peer: Peer, databases: int) -> PeerStatus:
    view = turn.state.peers.get(peer)
    me = peer == turn.me
    return PeerStatus(
        peer=peer,
        me=me,
        heard=hears(turn, peer),
        silent=0 if me else None if view is None else turn.now - view.last_heard,
        eligible=eligible(turn, peer),
        gateway=turn.state.config.gateway if me else "" if view is None else view.gateway,
        databases=databases,
        draining=maintenance.drains(turn, peer),
        awaited=max(0, turn.state.away.get(peer, 0) - turn.now),
    )


def _advice(state: State, peers: tuple[PeerStatus, ...]) -> list[str]:
    known = len(peers)
    missing = [one.peer for one in peers if not one.heard]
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
        f"{one.peer} was stopped on purpose: it is awaited for {one.awaited // limits.SECOND} s"
        for one in peers
        if one.awaited
    ]
    said += _short(state, set(missing))
    said += _lost(state)
    said += [_drained(state, one, peers) for one in peers if one.draining]
    if state.listening and heard >= needed:
        said.append(
            "listens: it serves what it has, and promises nothing until a majority's "
            "directories are merged"
        )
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
    if lacking := _lacking(state):
        said.append(
            f"this node has no complete copy yet of {lacking} of its databases; other nodes count "
            "it as if it had, so let no further machine go until this is over"
        )
    said += troubles(state)
    said += [_parted(one) for one in state.records.values() if one.phase == "quarantined"]
    return said


def _lacking(state: State) -> int:
    return len(state.lacking | state.uncopied.keys())


def troubles(state: State) -> list[str]:
    """What is wrong with the copies on this node. No other node knows it."""
    said = [
        f"{one.internal}: {one.error}"
        for one in state.hosted.values()
        if one.error and one.state != "quarantined"
    ]
    said += _leftover(state)
    return said + [
        _differing(one.record) if one.conflict == "found" else _uncompared(one.record)
        for one in state.hosted.values()
        if one.conflict
    ]


def _uncompared(record: Record) -> str:
    return (
        f"the copies of {record.birth.app}/{record.birth.name} may differ: their bytes do, which "
        "can be harmless, and their rows could not be compared. That needs free disk of twice its "
        "size on each member, and is tried again at its next sleep. If it is too large for that, "
        "export it and import it under a new name"
    )


def _short(state: State, missing: set[Peer]) -> list[str]:
    """How many databases have fewer copies than they should have, and what becomes of
    them (R44)."""
    records = [one for one in state.records.values() if one.phase in ("active", "hibernating")]
    short = [
        one
        for one in records
        if any(not member.raft or member.peer not in state.known for member in one.members)
        or len(one.joined) < one.wanted
        or not missing.isdisjoint(one.peers)
    ]
    if not short:
        return []
    few = [one for one in short if len(one.joined) < 3 and not missing.isdisjoint(one.peers)]
    largest = max(max(len(one.members), one.wanted) for one in short)
    patience = state.config.replace_after
    if len(few) == len(short):
        then = "with one or two members they cannot replace one: start its node again"
        if left := next((one.birth for one in few if len(one.joined) == 2), None):
            then += (
                "; if it never comes back: torpor node retire PEER, and then, on the machine that "
                f"is left, torpor recover {left.app}/{left.name}"
            )
    elif len(state.known) - len(missing) < largest:
        then = "they wait for a machine: start the silent one, or let another one join"
    elif not patience:
        then = "start the silent node again, or let others take its place: torpor node retire PEER"
    else:
        seconds = patience / limits.SECOND
        then = f"a node that is silent for {seconds:g} s is replaced, the awake databases first"
    count = "1 database lacks" if len(short) == 1 else f"{len(short)} databases lack"
    return [f"{count} a copy; {then}"]


def _drained(state: State, one: PeerStatus, peers: tuple[PeerStatus, ...]) -> str:
    """What is left to do until a node is out of service (R68)."""
    if not one.databases:
        then = f"{'stop it, then ' if one.heard else ''}torpor node retire {one.peer}"
        return f"{one.peer} has no databases any more: {then}"
    left = f"{one.peer} is taken out of service, and is a member of {one.databases} databases"
    having = [record for record in state.records.values() if record.member(one.peer) is not None]
    staying = sum(peer.heard and not peer.draining for peer in peers)
    if staying < max(record.wanted for record in having):
        return f"{left}; they wait for another machine that could take its place"
    return f"{left}; they move to others, a few at a time"


def _lost(state: State) -> list[str]:
    """Databases that nobody can bring back but an operator (F67)."""
    lost = [
        one
        for one in state.records.values()
        if one.phase != "creating" and membership.beyond_agreement(state, one)
    ]
    if not lost:
        return []
    birth, left = lost[0].birth, sorted({*lost[0].peers} - state.retired)
    count = "1 database has" if len(lost) == 1 else f"{len(lost)} databases have"
    command = f"torpor recover {birth.app}/{birth.name}, on {' or '.join(left) or 'no node'}"
    return [f"{count} lost most machines for good; to go on with what is left: {command}"]


def _leftover(state: State) -> list[str]:
    """Data on this node of which no node knows the database. Only a person can say whether somebody
    needs it (F80)."""
    unknown = [] if state.listening else leftovers.unknown(state)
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


def scarce(state: State, now: int) -> frozenset[str]:
    """The databases of which no majority of the members is heard. An old copy in the trash may be
    all that is left of them, so it is not deleted yet (F80)."""
    turn = Turn(state, None, now)
    return frozenset(
        incarnation
        for incarnation, record in state.records.items()
        if not enough(coordination.heard(turn, record.peers), record)
    )


def _parted(record: Record) -> str:
    internal, incarnation = record.birth.internal, record.incarnation
    return (
        f"CONFLICT: the name {internal} had two databases; {incarnation} is "
        "quarantined: nobody serves, changes or deletes it; "
        f"its data is in <data_dir>/{internal}/{incarnation} on "
        f"{', '.join(record.peers)}; copy what is needed from there"
    )


def _differing(record: Record) -> str:
    return (
        f"CONFLICT: the copies of {record.birth.internal} on {', '.join(record.peers)} "
        "differ, and no majority of them is alike; strong reads show that of "
        "whoever leads. Export it now, look what is missing, and import what is right "
        "into a new database"
    )


def hosted(state: State) -> tuple[DatabaseView, ...]:
    """The databases that this node hosts, sorted by internal name."""
    views = [_database(one.record, one) for one in state.hosted.values()]
    return tuple(sorted(views, key=lambda view: view.internal))


def directory(state: State, internal: str = "") -> tuple[DatabaseView, ...]:
    """All databases that this node knows of, sorted by internal name, or only those of one name."""
    records = state.living(internal) if internal else state.records.values()
    views = [_database(record, state.hosted.get(record.incarnation)) for record in records]
    return tuple(sorted(views, key=lambda view: (view.internal, view.incarnation)))


def _database(record: Record, here: Hosted | None) -> DatabaseView:
    return DatabaseView(
        app=record.birth.app,
        name=record.birth.name,
        internal=record.birth.internal,
        incarnation=record.incarnation,
        state=here.state if here else "",
        phase=record.phase,
        epoch=record.version.epoch,
        promised=here.promise.epoch if here else 0,
        replication_factor=record.wanted,
        members=record.members,
        seal=record.seal,
        process=here.process if here else "none",
        run=here.run if here else 0,
        http=here.http if here else 0,
        raft=here.raft if here else 0,
        leader=here.leader if here else False,
        open=here.open if here else False,
        waiting=len(here.waiters) if here else 0,
        sleep_after=record.preference.sleep_after,
        error=here.error if here else _parted(record) if record.phase == "quarantined" else "",
        decisions=tuple(here.decisions) if here else (),
    )
