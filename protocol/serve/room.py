"""Queues the requests that need a slot of ``max_databases`` while all are in use.

A database can be evicted a second after its last query, so a slot is usually free in a moment. Many
clients never retry, so the request waits here, for at most ``Config.room_deadline``. Until its turn
it starts nothing and evicts nothing, so a long queue adds no load
(``specs/design/overload.md#admission-control``)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from protocol import limits
from protocol.effects import ExtendWake
from protocol.ids import derived
from protocol.state.node import NodeState, RoomWait
from protocol.state.replica import Replica
from protocol.turn import Turn


def full(waiting: Sequence[str], app: str, most: int) -> bool:
    """Return whether a queue has no place for ``app``. ``waiting`` lists the application of each
    entry. The queue has ``most`` places, and as many again for applications that have no entry
    yet."""
    return len(waiting) >= most * (1 if app in waiting or not app else 2)


def wait(
    turn: Turn, app: str, name: str, requests: Sequence[int], detail: str, *, back_off: bool = False
) -> None:
    """Queue requests that have found no slot, or reject them. A request that has waited before
    keeps its place and its deadline. ``detail`` is the cause, as the client sees it. ``back_off``
    adds a pause before the retry, for cases in which only an attempt shows whether other nodes have
    room. The pause has jitter, because two creations can each take the last slot of one node, and
    both fail."""
    state, waits = turn.state, turn.state.room_waits
    pause = 0
    if back_off:
        jitter = int(derived(state.entropy, "room", name, turn.now, size=4), 16)
        pause = limits.ROOM_POLL + jitter % limits.CREATION_RETRY
    for request in requests:
        entry = waits.get(request) or RoomWait(app, name, turn.now + state.config.room_deadline)
        apps = [other.app for other in waits.values() if other.queued]
        if expired(turn, entry):
            turn.answer(request, "max-databases", detail)
        elif request not in waits and full(apps, app, limits.ROOM_WAITING):
            turn.answer(request, "busy", f"{len(apps)} requests wait for a slot already: {detail}")
        else:
            if request not in waits:
                turn.act(ExtendWake(app, name, detail[: limits.DETAIL]))
            entry.queued, entry.detail, entry.not_before = True, detail, turn.now + pause
            waits[request] = entry
            if not state.timers.is_set("slot", ""):
                turn.after("slot", "", limits.ROOM_POLL)


def take_waiters(turn: Turn, replica: Replica, detail: str) -> None:
    """Move the requests that wait for this replica to the queue."""
    waiters, replica.waiters = replica.waiters, []
    wait(turn, replica.record.creation.app, replica.record.creation.name, waiters, detail)


def expired(turn: Turn, wait: RoomWait) -> bool:
    """Return whether a request that gets no slot now is rejected. Waiting is useless if databases
    that never hibernate have all slots (R4)."""
    state = turn.state
    if turn.now >= wait.deadline:
        return True
    limit = state.config.max_databases
    return sum(not state.replicas[key].sleeps_after(state.config) for key in state.awake) >= limit


def queue(state: NodeState) -> list[tuple[int, RoomWait]]:
    """Return the queued requests in order of arrival, beginning with the application that has the
    fewest."""
    queued = [(request, wait) for request, wait in state.room_waits.items() if wait.queued]
    of_app = Counter(wait.app for _, wait in queued)
    return sorted(queued, key=lambda entry: (of_app[entry[1].app], entry[1].deadline, entry[0]))
