"""How the outcome of each effect reaches the phase that it concerns.

An outcome names the run, ticket or token of its effect. One of an older run changes nothing (F22,
F45)."""

from __future__ import annotations

from protocol import limits
from protocol.create import offers
from protocol.drop import dropping
from protocol.effects import ReleasePorts
from protocol.hibernate import seal, stopping, voting, wake
from protocol.inputs import (
    ContentsRead,
    PortsRefused,
    PortsReserved,
    Probed,
    ProcessExited,
    ProcessReady,
    SealedAck,
    Snapshotted,
    VotersRemoved,
)
from protocol.membership import intake, join, observe, replacement, schedule, surplus
from protocol.replica import process
from protocol.replica.transitions import Subject, complain, fire
from protocol.serve import requests, sealed
from protocol.state.node import Replica
from protocol.turn import Turn


def on_ports_reserved(turn: Turn, reserved: PortsReserved) -> None:
    lease = turn.state.leases.get(reserved.ticket)
    if lease is not None:
        offers.on_ports(turn, lease, reserved.http, reserved.raft)
        return
    replica = turn.state.replicas.get(turn.state.by_ticket.get(reserved.ticket, ""))
    if replica is None:
        # Its lease ended while the ports were being reserved (F2).
        turn.act(ReleasePorts(reserved.ticket))
    elif reserved.asked == replica.reserving and replica.requests_copy:
        join.on_ports(turn, replica, reserved.http, reserved.raft)
    elif reserved.asked == replica.reserving:
        process.on_ports(turn, replica, reserved.http, reserved.raft)


def on_ports_refused(turn: Turn, refused: PortsRefused) -> None:
    lease = turn.state.leases.get(refused.ticket)
    if lease is not None:
        offers.on_no_ports(turn, lease, refused.detail)
        return
    replica = turn.state.replicas.get(turn.state.by_ticket.get(refused.ticket, ""))
    if (
        replica is not None
        and replica.process == "reserving"
        and refused.asked == replica.reserving
    ):
        turn.state.turn_to(replica, process="none")
        complain(turn, replica, "no-ports", refused.detail)
        if replica.record.phase == "hibernating":
            wake.give_up(turn, replica)
        else:
            replica.failures += 1
            process.again_later(turn, replica)


def _current(
    turn: Turn,
    outcome: ProcessReady | ProcessExited | Probed | Snapshotted | ContentsRead | VotersRemoved,
) -> Replica | None:
    replica = turn.state.replicas.get(outcome.incarnation)
    return (
        replica
        if replica is not None and replica.run == outcome.run and replica.process != "none"
        else None
    )


def on_ready(turn: Turn, ready: ProcessReady) -> None:
    replica = _current(turn, ready)
    if replica is None or replica.process != "starting":
        return
    sealed.revoke(turn, replica)
    turn.state.turn_to(replica, process="ready")
    replica.ready_at, replica.looks = turn.now, 0
    replica.voters, replica.leader, replica.counter = ready.voters, ready.leader, ready.counter
    replica.hung = replica.overdue = 0
    because = "a strong read passed for the first time"
    turn.decide(
        "instance started", replica, because, http_port=replica.http, raft_port=replica.raft
    )
    if not join.complete(turn, replica, ready.applied):
        return
    process.settled(turn, replica)
    if replica.state == "waking":
        wake.on_ready(turn, replica)
        schedule.on_awake(turn, replica)
    elif replica.state == "creating":
        _check_voters(turn, replica)


def _check_voters(turn: Turn, replica: Replica) -> None:
    """Look again until the Raft configuration equals the chosen voters, then report it (P13). The
    configuration only grows while a database is born. So as long as it differs from the chosen
    voters, it has never been complete."""
    replica.joined = True
    replica.complete = Subject(turn, replica).voters_match
    if replica.complete:
        offers.report_ready(turn, replica, replica.attempt)
    else:
        replica.looks += 1
        pause = limits.REPROBE << min(2, replica.looks // limits.REPROBES)
        turn.after("reprobe", replica.incarnation, pause)


def on_reprobe(turn: Turn, replica: Replica) -> None:
    purpose = "voters" if replica.state == "creating" else "rebuild" if replica.joining else "serve"
    process.probe(turn, replica, purpose)


def on_probed(turn: Turn, probed: Probed) -> None:
    replica = _current(turn, probed)
    if replica is None or replica.process != "ready" or replica.probe[0] != probed.token:
        return
    elected = probed.ok and probed.leader and not replica.leader
    if probed.ok:
        replica.voters, replica.leader = probed.voters, probed.leader
        replica.size = probed.file_bytes
        if probed.leader:
            replica.repair.size = probed.size
        observe.note_votes(replica)
    match replica.probe[1]:
        case "idle":
            if replica.state in ("active", "idle") and not replica.closing:
                voting.on_idle_sample(turn, replica, probed)
        case "vote":
            if replica.closing:
                voting.on_vote_sample(turn, replica, probed)
        case "seal":
            seal.on_strong_read(turn, replica, probed)
        case "reach":
            seal.on_reach_sample(turn, replica, probed)
        case "rebuild":
            (join if replica.joining else intake).on_sample(turn, replica, probed)
        case "replace":
            replacement.on_sample(turn, replica, probed)
        case "voters" | "serve":
            if not probed.ok:
                turn.after("reprobe", replica.incarnation, limits.REPROBE)
            elif replica.state == "creating":
                _check_voters(turn, replica)
            else:
                replica.counter = probed.counter
                wake.on_ready(turn, replica)
    replacement.tidy(turn, replica)
    if elected:
        schedule.on_awake(turn, replica)


def on_snapshotted(turn: Turn, taken: Snapshotted) -> None:
    replica = _current(turn, taken)
    if replica is not None:
        stopping.on_snapshot(turn, replica, taken)


def on_contents(turn: Turn, read: ContentsRead) -> None:
    replica = _current(turn, read)
    if replica is not None:
        seal.on_contents(turn, replica, read)


def on_removed(turn: Turn, removed: VotersRemoved) -> None:
    replica = _current(turn, removed)
    if replica is not None:
        intake.on_removed(turn, replica, removed)
        surplus.on_removed(turn, replica, removed)


def on_exited(turn: Turn, exited: ProcessExited) -> None:
    """A process is gone, whether this node has ended it or not. What follows depends on what the
    database was doing (F60)."""
    replica = _current(turn, exited)
    if replica is None:
        return
    lived = turn.now - replica.ready_at if replica.process != "starting" else 0
    asked, starting = replica.process == "stopping", replica.process == "starting"
    sealed.revoke(turn, replica)  # it may have taken part in a write, even if it was never ready
    turn.state.turn_to(replica, process="none")
    replica.voters, replica.leader = (), False
    join.on_exit(turn, replica, exited, starting=starting)
    replica.overdue = 0
    turn.cancel("reprobe", replica.incarnation)
    replica.in_flight.clear()
    requests.reroute_waiters(turn, replica)
    if replica.discard:
        process.bury(turn, replica)
        return
    if replica.spoiled:
        join.set_aside(turn, replica)
    match replica.state:
        case "creating":
            offers.report_failed(turn, replica, exited.cause, exited.detail)
        case "waking":
            wake.on_exit(turn, replica, exited, asked)
        case "hibernating":
            stopping.on_exit(turn, replica, exited)
        case "withdrawn" | "quarantined" if replica.withdrawn:
            dropping.on_exit(turn, replica)
        case "active" | "idle" | "replacing":
            _crashed(turn, replica, exited, lived)
        case _:
            process.free_port(turn, replica)


def on_sealed_ack(turn: Turn, ack: SealedAck) -> None:
    """A worker has no reader of the sealed copy any more. A start may have waited only for that
    (P34)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if replica is not None:
        replica.readers.acknowledge(ack.worker, ack.generation, ack.in_flight)


def _crashed(turn: Turn, replica: Replica, exited: ProcessExited, lived: int) -> None:
    """Restart at once. If the process ends soon after its start again, wait longer each time, as
    after a start that failed."""
    turn.decide(
        "instance died", replica, f"{exited.cause}: {exited.detail}", "F60", http_port=replica.http
    )
    replica.failures = replica.failures + 1 if lived < limits.YOUNG else 1
    fire(turn, replica, "exited")
