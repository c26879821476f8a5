"""The histories of three nodes in one process, with segments that a test makes itself."""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from attrs import define, evolve, field

from protocol.node import Config, Node
from protocol.state.replica import Replica
from protocol.wire.records import (
    Attempt,
    Creation,
    Member,
    Position,
    Record,
    initial_record,
)
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve, Reservation
from runtime.common.sql import batch
from runtime.node.history import segment as segments
from runtime.node.history.directory import History
from runtime.node.history.segment import Segment, Write
from runtime.node.history.service import Histories
from runtime.node.network import bounds
from runtime.node.network.rpc import Handler, PeerUnreachable

ID, FORK = "s1-1-aa", "s1-2-bb"
PEERS = ("a", "b", "c")
HOUR = 3600 * 10**9
START = time.time_ns() - 100 * HOUR
"""The write with index n happens n hours after this."""


def logged(index: int, statements: list[batch.Sql]) -> Write:
    """A transaction as rqlited writes it to its log."""
    return Write(index, START + index * HOUR, batch.encoded(statements))


def write(index: int) -> Write:
    """A batch that inserts its own index. History replays any SQL, so a table in the outer file
    stands for the pages."""
    origins = json.dumps([{"request": f"r{index}", "key": "k", "sql": [f"INSERT number {index};"]}])
    insert = f"CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES ({index})"
    fence = f"SELECT ? -- , epoch = 1, batches = max(batches, {index}) + 1 "
    return logged(index, [[fence, origins], [insert]])


def any_room(directory: Path) -> Reservation:
    return Reservation(DiskReserve(directory, 0), "required")


def upto(last: int, more: Iterable[int] = ()) -> list[int]:
    return [*range(2, last + 1), *more]


def damage(file: Path) -> None:
    with file.open("r+b") as opened:
        opened.seek(40)
        opened.write(b"damage")


@define
class Place:
    """One node, and its end of the network."""

    peer: str
    cluster: Cluster
    handlers: dict[str, Handler] = field(factory=dict[str, Handler])
    histories: Histories = field(init=False)
    engine: Node = field(init=False)

    def serve(self, kind: str, handler: Handler) -> None:
        self.handlers[kind] = handler

    async def request(self, peer: str, kind: str, payload: bytes, within: float) -> bytes:
        if peer in self.cluster.down:
            raise PeerUnreachable(f"{peer} is down")
        response = await self.cluster.places[peer].handlers[kind](self.peer, payload)
        assert len(response) <= bounds.REQUEST_BYTES
        return response

    @property
    def own(self) -> History:
        return self.histories.history(ID)

    def archive(self, *cuts: int, term: int = 0, generation: int = 1) -> list[Segment]:
        """A segment between each two of these indexes."""
        self.own.create()
        if generation == 1:
            self.own.file(Segment(ID, 1, 1, 1, "link", START + HOUR)).touch()
        return [
            segments.write_entries(
                self.own.path, ID, generation, a, b, map(write, range(a + 1, b + 1)), term
            )
            for a, b in zip(cuts, cuts[1:], strict=False)  # noqa: RUF007
        ]

    async def rows(self, index: int, generation: int = 1, history: str = ID) -> list[int]:
        file = self.cluster.directory / "materialized"
        await self.histories.materialize(history, Position(generation, index), file)
        with closing(sqlite3.connect(file)) as db:
            return [n for (n,) in db.execute("SELECT n FROM t")]


@define
class Cluster:
    """``a`` and ``b`` are the members of one database. ``c`` only has its record."""

    directory: Path
    places: dict[str, Place] = field(factory=dict[str, Place])
    down: set[str] = field(factory=set[str])
    limit: int = 0

    def publish(self, **changes: Any) -> Record:
        members = tuple(Member(peer, "localhost", 1) for peer in PEERS[:2])
        creation = Creation(ID, "shop", "users", 2, members, Attempt(1, "a"))
        record = evolve(initial_record(creation), **changes)
        for peer, place in self.places.items():
            place.engine.state.records[ID] = record
            if record.member(peer):
                place.engine.state.replicas[ID] = Replica(
                    record, "hibernating", 0, cast("Any", None)
                )
        return record


@pytest.fixture
async def cluster(tmp_path: Path, nursery: trio.Nursery) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    for peer in PEERS:
        place = made.places[peer] = Place(peer, made)
        place.engine = Node(Config(peer=peer, host="localhost", known=PEERS))
        place.histories = Histories(
            place.engine.state,
            Directories(tmp_path / peer),
            place,
            DiskReserve(tmp_path, 0),
            run_of=lambda _: None,
            tasks=nursery,
            live=lambda: {*PEERS},
            keep_s=80 * 3600.0,
            limit=lambda _: made.limit,
        )
    made.publish()
    yield made  # noqa: PT022
