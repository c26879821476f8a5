"""Puts hibernating databases on the disks before a scenario begins.

Creating thousands through clients would take minutes, so this writes the stored rows and rqlited
directories that such a cluster would have.
"""

from __future__ import annotations

from typing import Any, Final

from protocol.effects import Write
from protocol.ids import Dot, incarnation_id
from protocol.wire import codec
from protocol.wire.records import Attempt, Creation, Member, Record, Stamp, Version
from protocol.wire.rows import EpochPromise, ReplicaDirectory, Seen
from sim.rqlite.raft import Group
from sim.world.machine import Machine
from sim.world.world import World

APP: Final = "old"
"""The application of the preloaded databases. Their names are ``old/d0``, ``old/d1``, and so on."""
STORE: Final = "0" * 16
"""The id of the made-up store that created the preloaded databases. No node of the scenario has
this store."""
SLEEP_EPOCH: Final = 2
"""The epoch (the Paxos ballot number for changes of a database's state) in which the preloaded
databases hibernated. It is the first one after their creation."""
LOG_LENGTH: Final = 3
"""The number of entries in each preloaded database's Raft log. None of the entries has rows."""


def put(world: World, cluster: list[Machine], count: int) -> None:
    """Put ``count`` sleeping databases on the disks of a cluster that has not started yet. The
    members are assigned round-robin, so each machine in turn is the first member."""
    replicas = cluster[0].settings.config.replication_factor
    for number in range(count):
        hosts = [cluster[(number + place) % len(cluster)] for place in range(replicas)]
        record = _record(number, hosts)
        world.client(hosts[0], APP, record.creation.name)
        for machine in cluster:
            _write(machine, f"record/{record.incarnation}", record)
        _store_replicas(world, hosts, record)
    for machine in cluster if count else ():
        _write(machine, f"seen/{STORE}", Seen(STORE, count, ()))


def _record(number: int, hosts: list[Machine]) -> Record:
    members = tuple(Member(machine.peer, machine.name, machine.host.port) for machine in hosts)
    incarnation = incarnation_id(Dot(STORE, number + 1), "0" * 8)
    attempt = Attempt(1, hosts[0].peer)
    creation = Creation(incarnation, APP, f"d{number}", len(hosts), members, attempt)
    return Record(
        creation, Version(1, SLEEP_EPOCH, 0, STORE), "hibernating", members, Stamp(1, 0, 0)
    )


def _store_replicas(world: World, hosts: list[Machine], record: Record) -> None:
    incarnation = record.incarnation
    internal = record.creation.internal
    group = Group(world.groups, len(world.groups.all), index=LOG_LENGTH)
    world.groups.all.append(group)
    for machine, member in zip(hosts, record.members, strict=True):
        _write(machine, f"promise/{incarnation}", EpochPromise(incarnation, SLEEP_EPOCH, ""))
        _write(machine, f"instance/{incarnation}", ReplicaDirectory(incarnation, internal))
        node_id = record.node_id(member)
        group.voters[node_id] = member.address
        directory = machine.disk.make(internal, incarnation)
        directory.marker = node_id
        directory.raft = True
        directory.group = group.number
        directory.index = LOG_LENGTH


def _write(machine: Machine, key: str, row: Any) -> None:
    machine.disk.rows[key] = data = codec.encode(row)
    machine.checks.durable(machine, (Write(key, data),))
