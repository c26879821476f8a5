"""What must be true of every node after every step.

The simulator checks this while it runs, and the explorer checks it in every state. The checks are
cheap enough to run always. Each names the law that it checks, and a violation is a sentence. Checks
that need more than one node's state (processes, acknowledged writes) are in
``sim.checks.invariants``.
"""

from __future__ import annotations

from collections.abc import Iterator

from protocol import deadlines
from protocol.lifecycle import admission
from protocol.state import Hosted, State


def violations(state: State) -> Iterator[str]:
    """All violations in one node's state. There are none when the state is sound."""
    for hosted in state.hosted.values():
        for law in _of_hosted(state, hosted):
            yield f"{hosted.internal} ({hosted.state}): {law}"
    for incarnation, seeking in state.seeking.items():
        if incarnation not in state.records or not seeking.waiters:
            yield (
                f"{len(seeking.waiters)} clients wait for {incarnation} elsewhere, and "
                "nothing will come of it (R38)"
            )
    if back := state.retired & {*state.nodes, *state.peers, *state.exchanges}:
        yield f"{', '.join(sorted(back))} was retired, and is dealt with again (P64)"
    if state.forwarded:
        waiting = [one.waiters for one in state.hosted.values()]
        waiting += [one.waiters for one in (*state.pending.values(), *state.seeking.values())]
        if answered := state.forwarded.difference(*waiting):
            yield f"requests {sorted(answered)} are answered, and still held to be forwarded (F93)"
    if not state.awake <= state.hosted.keys():
        yield "a database that is not hosted counts against max_databases (F49)"
    for internal, living in state.by_name.items():
        if (
            len(living) > 1
            and sum(state.records[one].phase not in ("creating", "quarantined") for one in living)
            > 1
        ):
            yield f"{internal} has more than one database: {', '.join(living)} (P15)"
    tickets = [hosted.ticket for hosted in state.hosted.values()] + list(state.leases)
    if len(tickets) != len(set(tickets)):
        yield "two owners of one port ticket (F83)"
    yield from deadlines.violations(state)


def of_database(state: State, incarnation: str) -> Iterator[str]:
    """The same for one database only. A simulator checks this after each step that concerned the
    database."""
    hosted = state.hosted.get(incarnation)
    if hosted is not None:
        for law in _of_hosted(state, hosted):
            yield f"{hosted.internal} ({hosted.state}): {law}"


def _reads_retained_copy(hosted: Hosted) -> bool:
    """Whether its readers were admitted after the start began, so that they do not read the file
    that rqlited has open. They are closed once it is ready (F392)."""
    if hosted.readers.closing:
        return hosted.process != "starting"
    return hosted.process in ("starting", "stopping")


def _of_hosted(state: State, hosted: Hosted) -> Iterator[str]:
    if hosted.open and (
        hosted.state not in ("active", "idle", "replacing") or hosted.process != "ready"
    ):
        yield f"its door is open although its process is {hosted.process} (F12)"
    if hosted.vote and (hosted.open or hosted.vote != hosted.promise.epoch):
        yield (
            f"voted for {hosted.vote} with the door open or {hosted.promise.epoch} "
            "promised (P30, P32)"
        )
    if hosted.process in ("snapshotting", "stopping") and hosted.open:
        yield "stopping with an open door (P30)"
    version = hosted.record.version
    # A listening node may be about to find that its store was rolled back (P62).
    if (
        version.epoch > hosted.promise.epoch
        and version.writer == state.store
        and not state.listening
    ):
        yield f"wrote epoch {version.epoch} with only {hosted.promise.epoch} promised (P5)"
    # If an active member stops its process to start it again, clients wait for that start.
    serves = hosted.state in ("active", "idle") and hosted.process != "stopping"
    if hosted.waiters and (serves or hosted.state in ("failed", "dropped")):
        yield f"{len(hosted.waiters)} clients wait for nothing (R38)"
    if (
        hosted.state == "hibernating"
        and hosted.process == "none"
        and hosted.waiters
        and not hosted.wanted
    ):
        yield f"{len(hosted.waiters)} clients wait, and no wake is under way (F51)"
    if hosted.deciding is not None and hosted.record.phase != "creating":
        yield "the fate of a birth is being decided that is over (P12)"
    if hosted.withdrawn and (hosted.open or hosted.process not in ("none", "stopping")):
        yield f"an operator drops it, and its process is {hosted.process} (R8)"
    if hosted.state == "idle" and hosted.closing and hosted.open:
        yield "a sleep is being prepared behind an open door (P30)"
    incarnation = hosted.record.birth.incarnation
    if (
        hosted.readers.workers
        and hosted.held is None
        and hosted.process not in ("none", "reserving")
        and not _reads_retained_copy(hosted)
    ):
        yield (
            f"{len(hosted.readers.workers)} workers may read its copy although its process is "
            f"{hosted.process} (P34)"
        )
    if (hosted.held is not None) != (incarnation in state.held):
        yield "its start is held back, and nobody will begin it, or the other way round (F129)"
    full = len(state.starting) >= state.config.starts
    full = full or admission.running(state) >= state.config.max_databases
    if hosted.held is not None and not hosted.readers.workers and not full:
        if not admission.has_its_share(state, hosted.record.birth.app):
            yield "a start is held back that nothing stands against (P34, F129)"
    if hosted.awake != (incarnation in state.awake):
        yield (
            f"counted as {'asleep' if hosted.awake else 'awake'} against max_databases, "
            "wrongly (F49)"
        )
    if (hosted.lost != "") != (incarnation in state.lacking):
        yield "it is counted wrongly whether its copy can be used (F159)"
    if hosted.troubled and not hosted.awake and incarnation not in state.troubled:
        yield "something is wrong with it, and the status would not look at it (F159)"
    if incarnation not in state.alike.get(hosted.record.membership, ()):
        yield "it is not found among the databases with its members (F159)"
    if state.records.get(incarnation) not in (hosted.record, None):
        yield "its record is not the directory's"
