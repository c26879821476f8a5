"""Starts, probes and stops the rqlited of one replica.

- A start fences an epoch, durably. It follows the observed exit of the previous process (P41), and
  the end of every reader of the sealed copy (P34).
- A new Raft address needs a promised epoch, and only a minority of the members may move (P42). It
  takes effect once a majority has stored it (P6).
- A directory without Raft state never starts alone: on ``restart`` the runtime checks a marker
  (P54)."""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol import limits
from protocol.charts.process import PROCESS
from protocol.cluster import epochs, maintenance, promises
from protocol.effects import (
    Mode,
    Probe,
    ReleasePorts,
    RemoveReplica,
    ReservePorts,
    Start,
    Terminate,
)
from protocol.history import archive
from protocol.ids import Peer
from protocol.replica import bootstrap, endings
from protocol.serve import sealed
from protocol.state.replica import ProbeFor, Replica
from protocol.state.rounds import Election, MembersRound, PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import MembersStored, RecordUpdate, StoreMembers
from protocol.wire.records import EMPTY, Member, Phase, Record, Seal, enough
from protocol.wire.rows import Moved, ReplicaPorts

TIMERS = (
    *("backoff", "idle", "wake", "quorum", "drain", "votes", "stops", "reach", "doubt", "promise"),
    *("members", "reprobe", "resolve", "origin", "activate", "rebuild", "change", "start"),
    *("current", "behind", "prepared"),
)
"""All deadlines that a database can have on this node."""
_WHILE_SERVED: Final = "only while a majority of the members serves the database without it"


def fire(turn: Turn, replica: Replica, event: str) -> None:
    """Send an event to :mod:`protocol.charts.process`, and end what belonged to the old state."""
    state, incarnation = turn.state, replica.incarnation
    before = replica.process.state
    replica.process.state = turn.advance(PROCESS, before, event)
    if before == "none":
        archive.on_process_started(turn, replica)
    if replica.process.state != "none":
        state.vanished.discard(incarnation)
    else:
        replica.process.election = None
        turn.cancel("election", incarnation)
        turn.cancel("transfer", incarnation)
        archive.on_process_ended(turn, replica)
    if replica.process.state != "starting":
        replica.process.queued = None
        state.queued_starts.discard(incarnation)
        state.starting.discard(incarnation)
        turn.cancel("start", incarnation)
    state.reindex(replica)


def set_ports(replica: Replica, http: int, raft: int) -> None:
    replica.process.http, replica.process.raft = http, raft


def reset_backoff(replica: Replica) -> None:
    replica.process.failures = 0


def note_request(replica: Replica) -> None:
    """A client waits for the next start, which therefore has priority and no backoff."""
    replica.process.failures, replica.process.requested = 0, True


def note_creation(replica: Replica, at: int) -> None:
    replica.process.created_at = at


def note_start(turn: Turn, replica: Replica) -> None:
    replica.process.woken_at = turn.now


def note_progress(turn: Turn, replica: Replica) -> None:
    replica.process.progressed_at = turn.now


def spawn(turn: Turn, replica: Replica) -> None:
    """The queued start is admitted."""
    assert replica.process.queued is not None
    turn.act(replica.process.queued)
    note_progress(turn, replica)
    replica.process.queued = None
    turn.state.queued_starts.discard(replica.incarnation)
    turn.state.starting.add(replica.incarnation)
    turn.after("start", replica.incarnation, limits.START_SHARE)


def _own(turn: Turn, replica: Replica) -> Member:
    """This node's entry in the record. It has replicas only where it is a member."""
    member = replica.record.member(turn.me)
    assert member is not None
    return member


def others(turn: Turn, replica: Replica) -> tuple[str, ...]:
    """The Raft addresses of the other members."""
    return tuple(one.address for one in replica.record.joined if one.peer != turn.me)


def begin(turn: Turn, replica: Replica) -> None:
    """Restart on the existing data. First reserve ports, the old ones if they are free (R43,
    R47). A member that has no data yet bootstraps before that (P12)."""
    sealed.suspend(turn, replica)  # now, so that readers end while the ports are reserved
    turn.cancel("backoff", replica.incarnation)  # this start replaces the one that it was for
    if not bootstrap.pending(replica):
        fire(turn, replica, "reserve")
        reserve(turn, replica)
    elif turn.state.syncing:  # its permission may be that of a store that was put back (P62)
        retry_later(turn, replica)
    else:
        launch(turn, replica, "bootstrap")


def reserve(turn: Turn, replica: Replica) -> None:
    """Reserve ports for a start: first try those of its record and of its last start."""
    turn.state.reserves += 1
    replica.process.reservation = turn.state.reserves
    raft = replica.process.moved_from if replica.process.back else _own(turn, replica).raft
    turn.act(ReservePorts(replica.ticket, replica.process.http, raft, replica.process.reservation))


def fence_and_begin(turn: Turn, replica: Replica) -> None:
    """Fence an epoch, then start (P3, P41). A wake fences the one after its sleep, once; any other
    start fences the next one."""
    asleep = replica.stopping or replica.record.phase == "hibernating"
    promises.fence(
        turn, replica, (replica.sleep_epoch if asleep else replica.epochs.promise.epoch) + 1
    )
    begin(turn, replica)


def on_ports(turn: Turn, replica: Replica, http: int, raft: int) -> None:
    """Launch if the Raft address is unchanged, which is safe. A new one needs an epoch (P42)."""
    # The start was cancelled while its ports were being reserved.
    if replica.process.state != "reserving":
        free_port(turn, replica)
        return
    member = _own(turn, replica)
    changed = (http, raft) != (replica.process.http, replica.process.raft)
    replica.process.http, replica.process.raft = http, raft
    if member.raft == raft and not replica.process.moved_from:
        if changed:
            write_ports(turn, replica)
        # While its copy is new, its group may not know it yet.
        join = others(turn, replica) if replica.membership.joining else ()
        launch(turn, replica, "restart", join=join)
    elif len(replica.record.joined) == 2:
        try_again(
            turn,
            replica,
            f"its Raft port {member.raft} is taken, and one of two members cannot get another",
        )
    else:
        because = f"its Raft port {member.raft} is taken by another process"
        if replica.process.moved_from:
            because = "its group may not know yet where it is"
        if replica.process.moved_from == raft:
            because = "back to where its group knew it: no majority serves the database without it"
        turn.decide("port replaced", replica, because, "P42", raft_port=raft)
        epochs.request_epoch(turn, replica, "address")


def remember_move(turn: Turn, replica: Replica, before: Record) -> None:
    """The record has a Raft port for this member that it does not know, so its store was rolled
    back after a move (P62). The group may not have learnt the new port: keep the old one (P42)."""
    was, own = before.member(turn.me), replica.record.member(turn.me)
    if was is None or own is None or was.raft == own.raft:
        return
    if replica.process.moved_from or len(replica.record.joined) == 1:
        return
    if was.join != own.join or not was.raft:
        return  # it did not move, it joins
    replica.process.moved_from = was.raft
    turn.write(f"moved/{replica.incarnation}", Moved(replica.incarnation, was.raft))


def write_ports(turn: Turn, replica: Replica) -> None:
    """Keep the database's ports over a restart of the node."""
    ports = ReplicaPorts(
        replica.incarnation, replica.internal, replica.process.http, replica.process.raft
    )
    turn.write(f"instance/{replica.incarnation}", ports)


def start_elsewhere(turn: Turn, replica: Replica, ballot: PromiseRound) -> None:
    """Propose the new Raft address under the promised epoch. A majority must store it (P6).

    An only voter starts with the address in ``peers.json``. One of several moves only while the
    others are a quorum without it, because Raft must commit the change. So two never move at once,
    and only a minority changes its addresses (P42). If the others are no quorum, the member returns
    to the address that they know: without it they might never be a quorum again."""
    if replica.process.state != "reserving":
        return
    count = len(replica.record.joined)
    back, replica.process.back = replica.process.raft == replica.process.moved_from, False
    if count > 1 and (back or not replica.process.moved_from):
        replica.process.moved_from = _own(turn, replica).raft
        turn.write(
            f"moved/{replica.incarnation}", Moved(replica.incarnation, replica.process.moved_from)
        )
    phase: Phase = "active" if count > 1 else replica.record.phase
    seal: Seal | None = None if count > 1 else replica.record.seal
    record = promises.next_record(turn, replica, ballot.epoch, phase, seal)
    assert record is not None
    moved = evolve(_own(turn, replica), raft=replica.process.raft)
    members = tuple(moved if one.peer == turn.me else one for one in replica.record.members)
    replica.process.moving = MembersRound(record.of(members), back)
    turn.after("members", replica.incarnation, limits.PROMISE_WINDOW)
    for peer in replica.record.peers:
        turn.send(peer, StoreMembers(replica.process.moving.record))


def on_members_stored(turn: Turn, sender: Peer, message: MembersStored) -> None:
    """A majority of the members has stored the new address: start there (P6)."""
    replica = turn.state.replicas.get(message.incarnation)
    moving = replica.process.moving if replica is not None else None
    if replica is None or moving is None or moving.record.version.epoch != message.epoch:
        return
    if replica.record.member(sender) is None:
        return
    if message.stored:
        moving.stored.add(sender)
    if not enough(moving.stored, moving.record) or replica.process.state != "reserving":
        return
    endings.end_move(turn, replica)
    turn.broadcast(RecordUpdate(moving.record))
    write_ports(turn, replica)
    if len(moving.record.joined) == 1:
        (only,) = moving.record.joined
        launch(turn, replica, "restart", peers=((moving.record.node_id(only), only.address),))
        return
    if moving.back:
        launch(turn, replica, "restart")
        return
    launch(turn, replica, "restart", join=others(turn, replica))


def on_members_deadline(turn: Turn, replica: Replica) -> None:
    try_again(turn, replica, "no majority of its members stored the new Raft address in time")


def on_address_lost(turn: Turn, replica: Replica) -> None:
    if replica.process.state != "reserving":
        return
    if replica.process.moved_from:
        _turn_back(replica)
        because = f"it has a new Raft port, which its group can learn {_WHILE_SERVED}"
    else:
        port = _own(turn, replica).raft
        because = f"its Raft port {port} is taken, and it can move to another {_WHILE_SERVED}"
    try_again(turn, replica, because)


def _turn_back(replica: Replica) -> None:
    """The group may or may not know the new address, so alternate between the old and the new one.
    To the others this is just a late start."""
    replica.process.back = not replica.process.back


def try_again(turn: Turn, replica: Replica, because: str) -> None:
    """It cannot start on these ports: try again later, beginning with the old ones."""
    endings.end_move(turn, replica)
    fire(turn, replica, "cancel")
    replica.process.failures += 1
    replica.problem, replica.error = "instance-failed", because[: limits.DETAIL]
    turn.state.troubled.add(replica.incarnation)
    turn.decide("start postponed", replica, because, "P42", attempt=replica.process.failures)
    retry_later(turn, replica)


def confirm_address(turn: Turn, replica: Replica) -> None:
    """A strong read has passed, so its group knows its address."""
    replica.process.back = False
    if replica.process.moved_from:
        replica.process.moved_from = 0
        turn.erase(f"moved/{replica.incarnation}")


def launch(
    turn: Turn,
    replica: Replica,
    mode: Mode,
    join: tuple[str, ...] = (),
    peers: tuple[tuple[str, str], ...] | None = None,
) -> None:
    turn.state.runs += 1
    replica.process.run = turn.state.runs
    fire(turn, replica, "launch")
    own = _own(turn, replica)
    record, creation = replica.record, replica.record.creation
    node_id, replica.process.runs_as = record.node_id(own), own.join
    replica.process.runs_in = record.generation.number
    sources = tuple(peer for peer in record.peers if peer != turn.me)
    first = replica.process.unstarted if mode == "bootstrap" else None
    ports = replica.process.http, replica.process.raft
    who = creation.internal, creation.incarnation, replica.process.run
    yields = maintenance.yields(turn)
    votes, incomplete = own.raft != 0, replica.membership.joining != 0
    start = Start(
        *who,
        mode,
        node_id,
        *ports,
        join,
        peers,
        sources,
        yields,
        votes,
        incomplete,
        record.generation,
        tuple((record.node_id(one), one.address) for one in first.voters) if first else (),
    )
    replica.process.election = Election(bool(join) or incomplete) if votes else None
    if mode == "bootstrap" and record.generation.origin == EMPTY:
        turn.act(start)  # it takes milliseconds, and a client should not queue twice
        return
    replica.process.queued = start
    turn.state.queued_starts.add(replica.incarnation)
    if not sealed.revoked(replica):
        turn.decide(
            "start waits",
            replica,
            "the sealed copy may still be read",
            "P34",
            readers=len(replica.gate.readers.workers),
        )


WEAK: Final = ("idle", "vote", "reach", "rebuild", "replace")
"""Purposes for which counters and indexes are enough."""


def probe(turn: Turn, replica: Replica, purpose: ProbeFor) -> None:
    """Probe rqlited. Whatever must be current takes a strong read; counters and indexes do not."""
    turn.state.probes += 1
    replica.process.probe = (turn.state.probes, purpose)
    reads = "status" if purpose in ("seal", "reach") else "all"
    turn.act(
        Probe(
            replica.incarnation, replica.process.run, turn.state.probes, purpose not in WEAK, reads
        )
    )


def stop(turn: Turn, replica: Replica) -> None:
    """Send SIGTERM, and SIGKILL after the stop timeout, whatever the process is doing."""
    end_join_requests(turn, replica)
    if replica.process.queued is not None:
        fire(turn, replica, "cancel")
    elif replica.process.state in ("starting", "ready", "snapshotting"):
        fire(turn, replica, "terminate")
        turn.cancel("reprobe", replica.incarnation)
        turn.act(
            Terminate(replica.incarnation, replica.process.run, turn.state.config.stop_timeout)
        )
    elif replica.process.state == "reserving":
        fire(turn, replica, "cancel")
        promises.end_round(turn, replica)
        endings.end_move(turn, replica)
        turn.cancel("rebuild", replica.incarnation)


def end_join_requests(turn: Turn, replica: Replica) -> None:
    """A member that has started alone sends join requests only during that start (F305)."""
    if replica.membership.joining:
        turn.cancel("rebuild", replica.incarnation)


def start_over(turn: Turn, replica: Replica) -> None:
    """End the process, or the start that still waits, so that another start follows."""
    waited = replica.process.queued is not None
    stop(turn, replica)
    if waited:  # no exit will come
        retry_later(turn, replica)


def kill_soon(turn: Turn, replica: Replica) -> None:
    """Shorten the stop timeout, because a client waits for the exit. A clean stop takes
    milliseconds, but rqlited may hang on a member whose machine is down. Killing it loses nothing:
    all that it has acknowledged is on disk (F132)."""
    if replica.process.state == "stopping":
        turn.act(Terminate(replica.incarnation, replica.process.run, limits.HURRY))


def free_port(turn: Turn, replica: Replica) -> None:
    """Release the ports for other databases, unless a process runs or is about to start (R42)."""
    if replica.process.state == "none":
        turn.act(ReleasePorts(replica.ticket, raft=False))


def retry_later(turn: Turn, replica: Replica) -> None:
    """Restart after a backoff that doubles with each failure (F60)."""
    delay = min(
        limits.RESTART_BACKOFF << min(replica.process.failures, 16), limits.RESTART_BACKOFF_MAX
    )
    turn.after("backoff", replica.incarnation, delay)


def on_backoff(turn: Turn, replica: Replica) -> None:
    fence_and_begin(turn, replica)


def remove(turn: Turn, replica: Replica) -> None:
    """Delete a discarded replica's rows, ports and directory. Its process must have exited."""
    incarnation, own = replica.incarnation, replica.membership
    log = "partial" if own.lost or (own.joining and not own.copied) else "complete"
    log = "unstarted" if bootstrap.pending(replica) else log
    sealed.revoke(turn, replica)
    for kind in TIMERS:
        turn.cancel(kind, incarnation)
    archive.forget(turn, incarnation)
    turn.erase(f"promise/{incarnation}")
    turn.erase(f"instance/{incarnation}")
    if replica.process.moved_from:
        turn.erase(f"moved/{incarnation}")
    if replica.membership.joining:
        turn.erase(f"joining/{incarnation}")
    bootstrap.forbid(turn, replica)
    if replica.fence.accepted is not None:
        turn.erase(f"accepted/{incarnation}")
    if replica.membership.rolled_back is not None:
        turn.erase(f"rolledback/{incarnation}")
    if replica.drop.epoch:
        turn.erase(f"withdrawn/{incarnation}")
    turn.act(ReleasePorts(replica.ticket))
    del turn.state.by_ticket[replica.ticket]
    turn.act(RemoveReplica(replica.internal, incarnation, replica.record, log))
    turn.state.remove_replica(incarnation)
