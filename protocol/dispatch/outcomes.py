"""Dispatches the outcome of each effect to the operation that waits for it.

Each outcome names the run of rqlited that it is about. The outcome of an earlier run is ignored."""

from __future__ import annotations

from protocol import limits
from protocol.dispatch import requests, schedule
from protocol.drop import dropping
from protocol.hibernate import seal, stopping, voting, wake
from protocol.inputs import (
    ContentsRead,
    Probed,
    ProcessExited,
    ProcessReady,
    Snapshotted,
    VotersRemoved,
)
from protocol.local import bootstrap, gates
from protocol.membership import change, join, startup
from protocol.planner import observe
from protocol.reconfigure import fence
from protocol.replica import election, process
from protocol.replica.transitions import fire
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.turn import Turn


def _current(
    turn: Turn,
    outcome: ProcessReady | ProcessExited | Probed | Snapshotted | ContentsRead | VotersRemoved,
) -> Replica | None:
    """Return the replica that an outcome is about, or None if the outcome is stale because that run
    of its rqlited has ended."""
    replica = turn.state.replicas.get(outcome.incarnation)
    # The replica has no process, so the run that the outcome names has exited.
    if replica is None or replica.process.state in ("none", "requesting"):
        return None
    return replica if replica.process.run == outcome.run else None


def on_ready(turn: Turn, ready: ProcessReady) -> None:
    replica = _current(turn, ready)
    if replica is None or replica.process.state != "starting":
        return
    sealed.revoke(turn, replica)
    process.fire(turn, replica, "started")
    replica.process.ready_at = turn.now
    replica.process.http = ready.http
    replica.process.voters = ready.voters
    replica.process.leader = ready.leader
    replica.process.size = ready.file_bytes
    replica.process.voters_current = True
    replica.process.hung = replica.process.overdue = 0
    because = "its Raft group has a leader"
    raft = turn.state.config.raft
    turn.decide("instance started", replica, because, http_port=ready.http, raft_port=raft)
    if not join.complete(turn, replica, ready.applied):
        return
    if replica.starting:
        wake.on_ready(turn, replica)
        schedule.on_awake(turn, replica)


def on_reprobe(turn: Turn, replica: Replica) -> None:
    process.probe(turn, replica, "rebuild" if replica.membership.joining else "serve")


def on_probed(turn: Turn, probed: Probed) -> None:
    replica = _current(turn, probed)
    if replica is None or not replica.process.ready or replica.process.probe[0] != probed.token:
        return
    purpose = replica.process.probe[1]
    # Clear the token, so that a repeated response cannot make this member vote twice.
    replica.process.probe = (0, purpose)
    elected = probed.ok and probed.leader and not replica.process.leader
    applied_before = replica.process.applied
    if probed.ok:
        replica.process.voters = probed.voters
        replica.process.leader = probed.leader
        replica.process.voters_current = True
        replica.process.size = probed.file_bytes
        replica.process.applied = probed.applied
        observe.note_probe(replica, probed)
    else:
        election.suspect(turn, replica)
    schedule.update_state(turn, replica)
    match purpose:
        case "idle":
            if replica.serving and not replica.closing:
                voting.on_idle_sample(turn, replica, probed)
        case "vote":
            if replica.closing:
                voting.on_vote_sample(turn, replica, probed)
        case "seal":
            seal.on_strong_read(turn, replica, probed)
        case "reach":
            seal.on_reach_sample(turn, replica, probed)
        case "rebuild" if replica.membership.joining:
            join.on_sample(turn, replica, probed, applied_before)
        case "rebuild" | "replace":
            change.on_probe(turn, replica, probed)
            # Only the result of the latest probe is handled, so this one may have displaced the
            # probe of an idle check. It therefore serves as an idle check too.
            if replica.serving and not replica.closing:
                voting.on_idle_sample(turn, replica, probed)
        case "serve":
            if not probed.ok:
                turn.timeout("reprobe", replica.incarnation, limits.REPROBE)
            else:
                wake.on_ready(turn, replica)
    change.purge(turn, replica)

    if elected:
        schedule.on_awake(turn, replica)


def on_snapshotted(turn: Turn, taken: Snapshotted) -> None:
    replica = _current(turn, taken)
    if replica is not None:
        stopping.on_snapshot(turn, replica, taken)


def on_contents(turn: Turn, contents: ContentsRead) -> None:
    replica = _current(turn, contents)
    if replica is not None:
        seal.on_contents(turn, replica, contents)


def on_removed(turn: Turn, removed: VotersRemoved) -> None:
    replica = _current(turn, removed)
    if replica is not None:
        # Even a removal that has failed may have taken effect.
        replica.process.voters_current = False
        change.on_removed(turn, replica, removed)


def on_exited(turn: Turn, exited: ProcessExited) -> None:
    """Handle the exit of an rqlited, whether it was requested or not. What follows depends on the
    replica's state."""
    replica = _current(turn, exited)
    if replica is None:
        return
    lived = turn.now - replica.process.ready_at if replica.process.state != "starting" else 0
    stopped = replica.process.state == "stopping"
    starting = replica.process.state == "starting"
    if exited.cause == "bootstrapped":
        bootstrap.on_written(turn, replica)
    elif exited.cause == "origin_missing":
        bootstrap.on_origin_missing(turn, replica)
    if replica.leads:
        election.step_aside(turn, replica)
    # The sealed file may no longer be read, because the process may have taken part in a write,
    # even if it was never ready.
    sealed.revoke(turn, replica)
    process.fire(turn, replica, "exited")
    replica.process.voters = ()
    replica.process.leader = False
    join.on_exit(turn, replica, exited, starting=starting)
    replica.process.overdue = 0
    turn.cancel("reprobe", replica.incarnation)
    gates.on_exit(replica)
    requests.reroute_waiters(turn, replica)
    if replica.discard:
        process.remove(turn, replica)
        return
    if replica.sleep.diverged:
        join.set_aside(turn, replica)
    match replica.state:
        case "creating" | "waking" if exited.cause == "bootstrapped":
            process.begin(turn, replica)
        case "creating" | "waking":
            startup.on_exit(turn, replica, exited, stopped)
        case "hibernating":
            stopping.on_exit(turn, replica, exited)
        case "dropping" | "quarantined" if replica.drop.epoch:
            dropping.on_exit(turn, replica)
        case "active" | "idle" | "replacing":
            _crashed(turn, replica, exited, lived)
        case _:
            pass
    fence.follow(turn, replica)


def _crashed(turn: Turn, replica: Replica, exited: ProcessExited, lived: int) -> None:
    """Restart an rqlited that has crashed after serving for ``lived`` µs. That happens at once,
    unless it keeps dying soon after its start, in which case there is a backoff as after a failed
    start."""
    turn.decide("rqlited died", replica, f"{exited.cause}: {exited.detail}")
    replica.process.failures = (
        replica.process.failures + 1 if lived < limits.MIN_HEALTHY_UPTIME else 1
    )
    fire(turn, replica, "exited")
