"""Finds the origin of a fork, which is the history and position that the new database begins with.
A real node does this before its engine gets ``CreateFrom``.

A *fork* is a new database that begins as a copy of another.
"""

from __future__ import annotations

from protocol.wire.records import Origin, Position, Record
from sim.world import wire
from sim.world.machine import Machine
from sim.world.world import World


def now(world: World, record: Record) -> Origin | None:
    """Return a fork origin at the database's newest position, which includes every acknowledged
    write, and archive the log up to there on one member. Return None if no responding member has
    reached that position, or if the record's generation is outdated or not stored yet."""
    incarnation = record.incarnation
    generation = record.generation
    machines = list(world.machines.values())
    if any(_knows_later_generation(machine, record) for machine in machines):
        return None
    if not any(_has_stored(machine, record) for machine in machines):
        return None
    ledger = world.groups.ledger(incarnation, generation.number)
    if not ledger:
        return Origin(incarnation, generation.start)
    for machine in machines:
        directory = machine.disk.directory(incarnation)
        if directory is None or directory.generation != generation.number:
            continue
        if machine.responds and record.counts(machine.peer) and directory.index >= max(ledger):
            machine.disk.archive(directory, directory.index)
            return Origin(incarnation, Position(generation.number, directory.index))
    return None


def _knows_later_generation(machine: Machine, record: Record) -> bool:
    """Return whether this machine's node knows a later generation of the database than ``record``
    has."""
    known = machine.node.engine.state.records.get(record.incarnation) if machine.node else None
    return known is not None and known.generation.number > record.generation.number


def _has_stored(machine: Machine, record: Record) -> bool:
    """Return whether this machine's store has a durable record with the generation of
    ``record``."""
    row = machine.disk.rows.get(f"record/{record.incarnation}")
    return row is not None and wire.decode_row(row).generation == record.generation


def in_bucket(world: World, incarnation: str) -> Origin | None:
    """Return the newest position of this incarnation that can be restored from the bucket, as an
    origin, or None if there is none."""
    history = world.bucket.history(incarnation)
    ends = [
        Position(number, index)
        for number, log in history.logs.items()
        for index in (*log.writes, *log.checkpoints)
    ]
    newest = max(filter(history.holds, ends), default=None)
    return None if newest is None else Origin(incarnation, newest)
