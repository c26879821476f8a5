"""Finds the origin of a fork, as a real node does before its engine gets ``CreateFrom``."""

from __future__ import annotations

from protocol.wire.records import Origin, Position, Record
from sim.world import wire
from sim.world.machine import Machine
from sim.world.world import World


def now(world: World, record: Record) -> Origin | None:
    """Return an origin that includes every acknowledged write, after archiving it on a member that
    has reached its position. Return None if no such member responds, or if the record's generation
    is outdated or not stored yet."""
    incarnation = record.incarnation
    generation = record.generation
    machines = list(world.machines.values())
    if any(_is_later(machine, record) for machine in machines):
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


def _is_later(machine: Machine, record: Record) -> bool:
    known = machine.node.engine.state.records.get(record.incarnation) if machine.node else None
    return known is not None and known.generation.number > record.generation.number


def _has_stored(machine: Machine, record: Record) -> bool:
    row = machine.disk.rows.get(f"record/{record.incarnation}")
    return row is not None and wire.decode_row(row).generation == record.generation


def in_bucket(world: World, incarnation: str) -> Origin | None:
    """Return the newest origin that the bucket can restore, or None if there is none."""
    history = world.bucket.history(incarnation)
    ends = [
        Position(number, index)
        for number, log in history.logs.items()
        for index in (*log.writes, *log.checkpoints)
    ]
    newest = max(filter(history.holds, ends), default=None)
    return None if newest is None else Origin(incarnation, newest)
