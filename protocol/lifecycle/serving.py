"""How a node answers its gateway workers.

The first write to a name creates its database (R1), a query wakes it (R5), and traffic keeps it
awake (R41)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import Ask, DoorAck, Used
from protocol.lifecycle import (
    asking,
    forsaken,
    leftovers,
    lookup,
    rebuild,
    routing,
    sleep,
    stopping,
    wake,
)
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.records import Record


def on_ask(turn: Turn, ask: Ask) -> None:
    try:
        internal = DatabaseName.internal_of(ask.app, ask.name)
    except InvalidName as error:
        turn.answer(ask.request, "invalid-name", str(error))
        return
    if ask.forwarded:
        turn.state.forwarded.add(ask.request)
    if not ask.creates:
        turn.state.lookups.add(ask.request)
    living = forsaken.living(turn.state, internal)
    if not living and ask.forwarded:
        turn.answer(ask.request, "not-a-member", f"this node knows of no {internal}")
        return
    if not living and ask.request in turn.state.lookups and internal not in turn.state.pending:
        lookup.begin(turn, ask, internal)
        return
    if not living:
        asking.ask(turn, ask.app, ask.name, ask.request)
        return
    record = directory.chosen(turn.state, internal)
    if record is None:
        where = ", ".join(f"{one.incarnation} on {', '.join(one.peers)}" for one in living)
        turn.answer(
            ask.request,
            "instance-failed",
            f"{internal} is quarantined until an operator decides: {where}",
        )
        return
    hosted = turn.state.hosted.get(record.incarnation)
    if record.phase == "creating" and (hosted is not None or not ask.forwarded):
        asking.wait(turn, record, ask.request)
    elif hosted is None or _lost(hosted) or (ask.elsewhere and routing.serves(turn, record)):
        routing.ask(turn, record, ask.request)
    elif hosted.state in ("active", "idle") and hosted.process == "ready":
        sleep.used(turn, hosted, "a query arrived")
        turn.answer(ask.request)
    elif hosted.state in ("active", "idle", "waking", "replacing", "hibernating", "withdrawn"):
        _wait(turn, hosted, ask.request)
    else:
        turn.answer(ask.request, "instance-failed", f"{internal} is {hosted.state}: {hosted.error}")


def resume(turn: Turn, internal: str) -> None:
    """The name exists after all: ask again for the clients that wait for it."""
    pending = asking.end_wait(turn, internal)
    if pending is not None:
        _ask_again(turn, pending.app, pending.name, pending.waiters)


def on_record(turn: Turn, record: Record) -> None:
    """News of a database. Clients may have waited until another node serves it: ask again for
    them."""
    ask_again(turn, record, lookup.found(turn, record.birth.internal))
    quarantined = record.phase == "quarantined"
    ask_again(
        turn,
        record,
        routing.end_wait(turn, record.incarnation)
        if quarantined
        else routing.on_record(turn, record),
    )


def on_dropped(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Clients that waited for this incarnation want the name, so ask again for them (R1)."""
    ask_again(turn, record, waiters + routing.end_wait(turn, record.incarnation))


def ask_again(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Clients that waited for one incarnation of a name want the name: ask again for them."""
    _ask_again(turn, record.birth.app, record.birth.name, waiters)


def _ask_again(turn: Turn, app: str, name: str, waiters: list[int]) -> None:
    for request in waiters:
        on_ask(turn, Ask(turn.now, request, app, name, forwarded=request in turn.state.forwarded))


def _lost(hosted: Hosted) -> bool:
    """This node has lost its data, but other members have theirs (P54). Or it was replaced, and its
    copy is about to go (P53). So its clients are sent to the members, as from a node that is
    none."""
    return hosted.discard or (hosted.lost != "" and len(hosted.record.members) > 1)


def look_elsewhere(turn: Turn, hosted: Hosted) -> None:
    """Clients wait here, but this member has lost its data. If there are other members, they serve
    these clients (F54)."""
    if _lost(hosted):
        waiters, hosted.waiters = hosted.waiters, []
        for request in waiters:
            routing.ask(turn, hosted.record, request)


def on_listened(turn: Turn, _key: str) -> None:
    """This node no longer listens. What its clients wait for and nobody knows is created now."""
    asking.begin_next(turn)
    rebuild.on_listened(turn)
    stopping.on_listened(turn)
    leftovers.ask(turn)


def _wait(turn: Turn, hosted: Hosted, request: int) -> None:
    if len(hosted.waiters) >= limits.WAITERS:
        turn.answer(
            request, "busy", f"{limits.WAITERS} requests are waiting for {hosted.internal} already"
        )
        return
    hosted.waiters.append(request)
    if hosted.state == "hibernating" and not hosted.wanted:
        wake.want(turn, hosted)


def on_used(turn: Turn, report: Used) -> None:
    hosted = turn.state.hosted.get(report.incarnation)
    if hosted is None or report.worker not in turn.state.workers:
        return
    hosted.in_flight[report.worker] = report.in_flight
    if report.count or report.in_flight:
        hosted.used_since_sample = True
        sleep.used(turn, hosted, "a query passed the door")


def on_door_ack(turn: Turn, ack: DoorAck) -> None:
    """Only an acknowledgement of the current generation counts (P30, F56)."""
    hosted = turn.state.hosted.get(ack.incarnation)
    if (
        hosted is None
        or ack.generation != hosted.generation
        or ack.worker not in turn.state.workers
    ):
        return
    hosted.acks[ack.worker] = hosted.in_flight[ack.worker] = ack.in_flight
    sleep.consider_vote(turn, hosted)
