"""A directory of many hibernating databases, without an engine that would change it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from attrs import evolve

from protocol.state.node import NodeState
from protocol.wire.records import Attempt, Creation, Member, Record, initial_record

APP = "shop"


def add(state: NodeState, names: Iterable[str], app: str = APP, **changes: Any) -> list[Record]:
    """Put a record for each name into the directory, with this node as the first of three members."""
    peer = state.config.peer
    peers = (peer, "b" * 52, "c" * 52)
    records: list[Record] = []
    for name in names:
        number = len(state.records) + 1
        members = tuple(Member(member, "localhost", 1) for member in peers)
        creation = Creation(
            f"{0:016x}-{number}-{number:08x}", app, name, 3, members, Attempt(1, peer)
        )
        record = evolve(initial_record(creation), **{"phase": "hibernating", **changes})
        state.records[record.incarnation] = record
        state.by_name.setdefault(creation.internal, []).append(record.incarnation)
        state.catalog.put(record)
        records.append(record)
    return records
