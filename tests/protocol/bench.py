"""Runs the node p1 alone, on a store that the test has written.

The test sends the messages of all other nodes, so it can produce situations that are rare in a
whole run.
"""

from __future__ import annotations

from typing import Any, Self

from attrs import evolve

from protocol import inputs as ip
from protocol import recording
from protocol.node import Config, Node
from protocol.state import durable
from protocol.turn import Turn
from protocol.wire import codec, rows
from protocol.wire import messages as ms
from protocol.wire.records import ApiKey, Attempt, Creation, Member, Record, Stamp, Version
from protocol.wire.versions import ClusterVersion
from tests.protocol.circumstances import HOUR
from tests.protocol.moments import Change, Trial

ID, NAME = "s2-1-00", "myapp_users"
EPOCH = 5
"""The epoch of the default record, and of the member's promise."""
ALL = ("p1", "p2", "p3", "p4", "p5")
CONFIG = Config("p1", "hp1", 7001)
IDENTITY = rows.Identity("p1", "s1", 4, 1, "before", 7, (), whole=True, decommissioning=False)
JOINING = evolve(IDENTITY, whole=False)
BOOTED = 2 * HOUR
KEYS = {
    rows.Identity: "identity",
    rows.Known: "known/{0.peer}",
    rows.Retired: "retired/{0.peer}",
    rows.NamePromise: "name/{0.internal}",
    rows.Seen: "seen/{0.store}",
    rows.EpochPromise: "promise/{0.incarnation}",
    rows.ReplicaDirectory: "instance/{0.incarnation}",
    rows.PreparedDrop: "withdrawn/{0.incarnation}",
    ApiKey: "key/{0.digest}",
    ClusterVersion: "version",
}
"""The store key of each kind of row. Other rows are stored under their kind and incarnation."""


def peers(digits: str) -> tuple[str, ...]:
    return tuple(f"p{n}" for n in digits)


def members(digits: str) -> tuple[Member, ...]:
    """Parse a member list. In ``12+4``, p1 and p2 have joined, and p4 is a candidate."""
    joined = digits.partition("+")[0]
    return tuple(
        Member(f"p{n}", f"hp{n}", 7001 if n in joined else 0) for n in digits.replace("+", "")
    )


def record(digits: str = "123", incarnation: str = ID, **fields: Any) -> Record:
    """Return the record of a sleeping database. ``fields`` may also name fields of its creation."""
    creation = Creation(incarnation, "myapp", "users", 3, members("123"), Attempt(2, "p2"))
    creation = evolve(
        creation, **{key: fields.pop(key) for key in [*fields] if hasattr(creation, key)}
    )
    version, stamp = Version(1, EPOCH, 0, "s2"), Stamp(1, 3, 1)
    return evolve(Record(creation, version, "hibernating", members(digits), stamp), **fields)


def replica_rows(digits: str = "123", incarnation: str = ID, **fields: Any) -> tuple[Any, ...]:
    """Return the rows that a member stores for the database of ``record()``."""
    stored = record(digits, incarnation, **fields)
    promise = rows.EpochPromise(incarnation, stored.version.epoch, "p2")
    return stored, promise, rows.ReplicaDirectory(incarnation, stored.creation.internal)


def promise_request(epoch: int) -> ms.PromiseRequest:
    return ms.PromiseRequest(ID, epoch, "wake", record().stamp)


def sync_request(**fields: Any) -> ms.SyncRequest:
    """Return a sync request of p2, whose directory is empty."""
    return evolve(ms.SyncRequest(8, b"", b"", "s2", 1, "first", 3, (), whole=True), **fields)


def known(name: str, **fields: Any) -> rows.Known:
    return evolve(rows.Known(name, True, f"s{name[1:]}", 1, "first", 3), **fields)


class Bench(Trial):
    """The node p1 just after its start. It knows the nodes in ``others``.

    If two of the ``stored`` rows have the same key, the later one wins. After each step, the bench
    asserts that the disk has everything that a restart needs.
    """

    def __init__(self, *stored: Any, others: str = "2345", **settings: Any) -> None:
        self.disk: dict[str, bytes] = {}
        for row in (IDENTITY, *map(known, peers(others)), *stored):
            key = KEYS.get(type(row), type(row).__name__.lower() + "/{0.incarnation}")
            self.disk[key.format(row)] = codec.encode(row)
        self.config, self.starts = evolve(CONFIG, **settings), 0
        self.restarted()

    def restarted(self) -> Self:
        self.starts += 1
        boot = ip.Boot(BOOTED, bytes([self.starts]) * 32, tuple(self.disk.items()))
        super().__init__(recording.checkpoint(Node(self.config)), boot)
        return self.take()

    def take(self, *changes: Change) -> Self:
        super().take(*changes)
        for write in self.effects.writes:
            if write.value is None:
                self.disk.pop(write.key, None)
            else:
                self.disk[write.key] = write.value
        assert not [*durable.violations(self.state, self.disk, codec.decode_row)]
        return self

    def having(self, *changes: Change) -> Self:
        for change in changes:
            change(self)
        return self

    def does(self, kind: type, *values: Any, after: int = 0) -> Self:
        """Advance the clock by ``after`` microseconds, and give the node an input of this kind."""
        self.given = kind(self.now + after, *values)
        return self.take()

    def waits(self, time: int) -> Self:
        return self.does(ip.Tick, after=time)

    def gets(self, message: Any, sender: str = "p2") -> Self:
        return self.does(ip.Received, sender, message)

    def heartbeats(self, digits: str, **fields: Any) -> Self:
        """Deliver heartbeats of these nodes, which reach every node and have a different
        directory."""
        for n in digits:
            beat = ms.Heartbeat("", f"s{n}", 0, (), ALL, 9, b"", False, process="first", promised=3)
            self.gets(evolve(beat, **fields), f"p{n}")
        return self

    def merges(self, digits: str, **fields: Any) -> Self:
        """Complete a sync with each of these nodes, which respond that they have nothing to
        list."""
        for n in digits:
            number = self.heartbeats(n).state.exchanges[f"p{n}"].number
            self.gets(evolve(ms.SyncDone(number, 0, True, f"s{n}"), **fields), f"p{n}")
        return self

    def synced(self) -> Self:
        return self.merges("".join(name[1:] for name in self.state.nodes)).waits(0)

    def sent(self, kind: type) -> list[Any]:
        return [send.message for send in self.effects.sends if isinstance(send.message, kind)]

    def beat(self) -> ms.Heartbeat:
        """Return the heartbeat that the node sends to a peer that connects."""
        return self.does(ip.PeerConnected, "p2").sent(ms.Heartbeat)[-1]

    @property
    def turn(self) -> Turn:
        return Turn(self.state, self.now)
