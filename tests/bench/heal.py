"""``python -m tests.bench heal``: how long databases stay under-replicated after a machine is lost.
Four nodes, three replicas of each database.

A node is killed. Once the others see it as down, it is retired and counts as dead. Three things are
measured from then on: the third replica of an awake database, against a member that joins a plain
rqlite cluster; the third replicas of many hibernating databases; and the wakes of one of them
meanwhile, against its wakes before the loss.

rqlited sends a new member either its whole log or a snapshot, which takes about three times as
long. The baseline's member gets its data in the same way as ours did.
"""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import trio
from attrs import frozen
from rich.console import Console

from protocol.ids import DatabaseName
from runtime.demo.baseline import (
    CREATE,
    baseline_create,
    baseline_join,
    baseline_snapshot,
    baseline_stop,
    baseline_write,
)
from runtime.machine.directories import Directories
from runtime.machine.ports import Ports
from runtime.rqlited.binary import find_binary
from runtime.rqlited.preparation import Timers
from runtime.rqlited.snapshot_files import snapshot_index
from runtime.settings.load import load
from runtime.spawned import port_blocks
from runtime.spawned_cluster import node_rpc
from tests.bench.cluster import APP, Measured, eventually, measured
from tests.bench.figures import Figure, Objective

NODES: Final = 4
REPLICAS: Final = 3
HIBERNATION: Final = "8s"
WAKES: Final = 9
"""Wakes before the machine is lost."""
HEALED_WITHIN: Final = 900.0
ASLEEP_WITHIN: Final = 60.0
_POLL_INTERVAL: Final = 0.02
AT_ONCE: Final = 2
ROW_BYTES: Final = 50_000

JOIN: Final = Objective(most=1.5, of="ratio")
SLEEPING: Final = Objective(most=30)
WAKE: Final = Objective(most=2, of="ratio")
"""What is accepted, of the figures for 1,000 databases."""


@frozen
class Healed:
    """What was measured after the loss of the machine."""

    one: float
    """Seconds until the database that is awake had three replicas again."""
    by_snapshot: bool
    """Its new member was sent a snapshot."""
    many: float
    """Seconds until all databases had."""
    wakes: list[float]
    """Milliseconds of each wake meanwhile."""


async def heal(directory: Path, databases: int, megabytes: int, console: Console) -> list[Figure]:
    """``megabytes``: the size of the database that is awake. Raises :class:`BenchFailed`."""
    rows = megabytes * 10**6 // ROW_BYTES
    timers = Timers(load(None).rqlite.heartbeat_timeout)
    *blocks, raw = port_blocks(NODES + 1, raft=databases + 64)
    async with measured(
        directory, NODES, replicas=REPLICAS, hibernation_timeout=HIBERNATION, blocks=blocks
    ) as ours:
        with console.status(f"creating {databases} databases"):
            await _create(ours, databases, console)
        quiet = [await _wake(ours) for _ in range(WAKES)]
        busy = "busy"
        await ours.timed(0, "exec", busy, CREATE)
        for sql in _inserts(rows):
            await ours.timed(0, "exec", busy, sql)
        lost = await _member_elsewhere(ours, busy)
        with console.status("a machine is lost"):
            healed = await _lose(ours, lost, busy)
    baseline, _ = await baseline_create(
        find_binary(), directory / "raw", timers, Ports(raw.http, raw.raft), n=REPLICAS - 1
    )
    try:
        for sql in _inserts(rows):
            await baseline_write(baseline, sql)
        if healed.by_snapshot:
            await baseline_snapshot(baseline)
        joined = await baseline_join(baseline, Ports(raw.http, raw.raft), rows)
    finally:
        await baseline_stop(baseline)
    way = f"{megabytes} MB, {'as a snapshot' if healed.by_snapshot else 'from the log'}"
    return [
        Figure("third_replica_of_one_awake", healed.one * 1e3, "ms", joined * 1e3, JOIN, way),
        Figure(
            "replicas_of_all_that_sleep",
            healed.many,
            "s",
            objective=SLEEPING,
            note=f"{databases} databases",
        ),
        Figure(
            "wake_meanwhile",
            statistics.median(healed.wakes),
            "ms",
            statistics.median(quiet),
            WAKE,
            f"{len(healed.wakes)} wakes, {max(healed.wakes):.0f} ms at most",
        ),
    ]


def _inserts(rows: int) -> Iterator[str]:
    """The same rows each time. Their text is random, since Raft's log is compressed."""
    chance = random.Random(0)
    for row in range(1, rows + 1):
        text = chance.randbytes(ROW_BYTES // 2).hex()
        yield f"INSERT OR IGNORE INTO bench VALUES ({row}, '{text}')"


async def _create(ours: Measured, databases: int, console: Console) -> None:
    numbers = iter(range(databases))

    async def create() -> None:
        for number in numbers:
            await ours.created(number, console)

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(create)
    await ours.asleep(HEALED_WITHIN)


async def _wake(ours: Measured) -> float:
    """Milliseconds until a database that sleeps has answered. It is put to sleep again."""
    took = await ours.timed(0, "query", "d0", "SELECT 1")
    await ours.put_to_sleep("d0", ASLEEP_WITHIN)
    return took


async def _member_elsewhere(ours: Measured, database: str) -> int:
    """The number of a node that has a replica of the database, and is not the first one."""
    (view,) = await node_rpc(ours.nodes[0], "inspect", app=APP, name=database)
    members = {member["peer"] for member in view["members"]}
    peers = [node.status()["node_id"] for node in ours.nodes]
    return next(number for number in range(NODES - 1, 0, -1) if peers[number] in members)


async def _lose(ours: Measured, number: int, busy: str) -> Healed:
    """Kill this node, and wait until the busy database, and then all others, are whole again."""
    node = ours.nodes.pop(number)
    peer = node.status()["node_id"]
    wakes: list[float] = []
    async with trio.open_nursery() as nursery:

        async def use() -> None:
            while True:
                await ours.timed(0, "query", busy, "SELECT 1")
                await trio.sleep(_POLL_INTERVAL)

        async def wake() -> None:
            while True:
                wakes.append(await _wake(ours))

        nursery.start_soon(use)
        node.process.kill()
        await _until_missed(ours)
        began = time.perf_counter()
        await node_rpc(ours.nodes[0], "retire", peer=peer)
        await _until_whole(ours, peer, busy)
        one = time.perf_counter() - began
        by_snapshot = _all_have_a_snapshot(ours, busy)
        nursery.start_soon(wake)
        await _until_whole(ours, peer, "")
        many = time.perf_counter() - began
        while not wakes:  # noqa: ASYNC110 (a client of its own, which calls nobody back)
            await trio.sleep(_POLL_INTERVAL)
        nursery.cancel_scope.cancel()
    return Healed(one, by_snapshot, many, wakes)


def _all_have_a_snapshot(ours: Measured, database: str) -> bool:
    """A member that has only just joined has one after the bootstrap's if it was sent one."""
    name = DatabaseName.internal_of(APP, database)
    places = [place for node in ours.nodes for place in Directories(node.data).replicas()]
    return all(snapshot_index(place) > 2 for place in places if place.name == name)


async def _until_missed(ours: Measured) -> None:
    async def missed() -> bool:
        live = [
            sum(peer["eligible"] for peer in one["peers"]) for one in await ours.rpc_all("status")
        ]
        return max(live) == len(ours.nodes)

    await eventually(missed, HEALED_WITHIN, "the dead node still counts as live", 0.5)


async def _until_whole(ours: Measured, lost: str, database: str) -> None:
    """Wait until this database, or each one, has its replicas on live nodes."""

    def whole(one: dict[str, Any]) -> bool:
        members = one["members"]
        there = all(member["raft"] and member["peer"] != lost for member in members)
        return there and len(members) == REPLICAS

    async def healed() -> bool:
        if not database:
            return all(whole(one) for one in await node_rpc(ours.nodes[0], "databases", app=APP))
        views = [one for (one,) in await ours.rpc_all("inspect", app=APP, name=database)]
        serving = sum(one["state"] in ("active", "idle") for one in views)
        return whole(views[0]) and serving == REPLICAS

    # A list of all databases takes a node some time, which its clients would miss.
    otherwise = f"{database or 'a database'} lacks a replica"
    await eventually(healed, HEALED_WITHIN, otherwise, _POLL_INTERVAL if database else 1)
