"""The operations at which ``make power`` aims its cuts.

Each function gets the run and an unused name for a database, and calls ``run.cut`` once. If the
operation had finished by then, its effect has to last. Otherwise it is repeated, which has to work.
The run then checks all databases that the function has added to ``run.expected``.
"""

from __future__ import annotations

import os
import secrets
import sqlite3
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from copy import deepcopy
from functools import partial
from typing import Final

import trio

from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages import boltdb
from runtime.common.pages.snapshot_files import SNAPSHOTS, snapshot_file, snapshot_index
from runtime.common.trust.key_ring import new_key
from runtime.node.rqlited import raft_log
from tests.harness import network
from tests.harness.faults import decay
from tests.harness.machines import Machine
from tests.harness.power.run import TABLE, TIMEOUT, Rows, Run, Step, wait_for
from tests.launcher import APP, POLL_INTERVAL, Node, event
from tests.waits import until_all, until_leader

_JOIN_PORT: Final = 9345


async def _fill(run: Run, name: str) -> None:
    size = run.chance.choice((10, 50_000))
    for _ in range(3):
        await run.write(name, size)


async def _hibernate(run: Run, name: str) -> None:
    await run.request("admin/database/sleep", {"name": name})
    await until_all(
        run.nodes,
        lambda view: view["phase"] == "hibernating" and view["process"] in ("", "none"),
        database=name,
    )


async def _files(machine: Machine, name: str) -> ReplicaFiles:
    (view,) = await until_all([machine.node], bool, database=name)
    internal = f"{APP}_{name}"
    path = machine.node.data / internal / view["incarnation"]
    return ReplicaFiles(internal, view["incarnation"], path)


def _logged(machine: Machine, text: str, **fields: str) -> Callable[[], int]:
    """Return a function that counts the node's lines of this event from now on."""
    return partial(machine.node.count, event(text, **fields), since=len(machine.node.lines))


def _new_snapshot(files: ReplicaFiles) -> Callable[[], bool]:
    """Return a function that tells whether the replica has begun a snapshot since this call."""
    folder = files.rqlite / SNAPSHOTS
    earlier = set(folder.glob("*-*-*"))
    return lambda: not earlier.issuperset(folder.glob("*-*-*"))


# Operations that a client requests.


async def creation(run: Run, name: str) -> None:
    await run.cut(partial(run.write, name, 9000))


async def import_(run: Run, name: str) -> None:
    numbers = range(-20, 0)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as file:
        file.execute(TABLE)
        file.executemany("INSERT INTO t VALUES (?, randomblob(20000))", zip(numbers))
        request = partial(run.request, f"database/import?database={name}", file.serialize())
    if not await run.cut(request):
        await request(accept="not-empty")
    run.expected[name] = Rows(set(numbers))


async def fork(run: Run, name: str) -> None:
    await _fill(run, name)
    request = partial(run.request, "database/fork", {"database": name, "name": f"{name}-new"})
    if not await run.cut(request):
        await request(accept="exists")
    run.expected[f"{name}-new"] = deepcopy(run.expected[name])


async def restore(run: Run, name: str) -> None:
    await _fill(run, name)
    point = await run.request(f"database/resolve?database={name}&at=now")
    undone = await run.write(name)
    body = {"database": name, "at": point["position"]}
    request = partial(run.request, "database/restore", body, key=name)
    if not await run.cut(request):
        await request()
    run.expected[name].acknowledged.remove(undone)


async def origin_file(run: Run, name: str) -> None:
    """The members of a restored database keep their sealed files, or build others for a read."""
    await _fill(run, name)
    point = await run.request(f"database/resolve?database={name}&at=now")
    undone = await run.write(name)
    await _hibernate(run, name)
    is_kept = run.chance.random() < 0.5
    if is_kept:
        point = await run.request(f"database/resolve?database={name}&at=now")
    else:
        run.expected[name].acknowledged.remove(undone)

    async def restore_and_read() -> None:
        await run.request("database/restore", {"database": name, "at": point["position"]}, key=name)
        for machine in run.machines.present:
            run.expected[name].check(name, await run.read(name, "strong", through=machine))

    await run.cut(restore_and_read)
    await restore_and_read()


async def wake(run: Run, name: str) -> None:
    await _fill(run, name)
    await _hibernate(run, name)
    await run.cut(partial(run.write, name))


async def hibernation(run: Run, name: str) -> None:
    await _fill(run, name)
    if run.chance.random() < 0.5:  # A later snapshot changes the file of the first one.
        await _hibernate(run, name)
        await _fill(run, name)
    target = run.chance.choice(run.machines.present)
    files = await _files(target, name)
    has_snapshot = _new_snapshot(files)
    committed = _logged(target, "sleep committed", database=f"{APP}/{name}")
    begin = partial(wait_for, "a hibernation begins", lambda: has_snapshot() or committed())
    await run.cut(partial(_hibernate, run, name), begin=begin, target=target)


async def drop(run: Run, name: str) -> None:
    """The database stays dropped, and its history can still bring it back under another name."""
    await _fill(run, name)
    info = await run.request(f"database/info?database={name}")
    request = partial(run.request, "database/drop", {"database": name, "id": info["id"]})
    if not await run.cut(request):
        await request()
    await run.request("admin/database/undrop", {"name": name, "into": f"{name}-back"})
    run.expected[f"{name}-back"] = run.expected.pop(name)


async def undrop(run: Run, name: str) -> None:
    await _fill(run, name)
    await run.request("database/drop", {"database": name})
    request = partial(run.request, "admin/database/undrop", {"name": name})
    if not await run.cut(request):
        await request(accept="not-empty")


# Operations that a node starts by itself.


def _next_snapshot(files: ReplicaFiles) -> tuple[Step, Step]:
    """Return the steps that wait for the beginning and for the end of a replica's next snapshot."""
    index = snapshot_index(files)

    def has_ended() -> bool:
        with suppress(FileNotFoundError):  # rqlited is deleting the previous snapshot.
            is_complete = snapshot_index(files) > index and snapshot_file(files) is not None
            return is_complete and not files.suspect.exists() and not files.unsynced.exists()
        return False

    begin = partial(wait_for, "a snapshot begins", _new_snapshot(files))
    return begin, partial(wait_for, "the snapshot ends", has_ended)


async def snapshot(run: Run, name: str) -> None:
    """A snapshot under load."""
    target = run.chance.choice(run.machines.present)
    await run.write(name)
    begin, finish = _next_snapshot(await _files(target, name))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run.write_on, name, 20_000)
        await run.cut(finish, begin=begin, target=target)
        nursery.cancel_scope.cancel()


async def sent_snapshot(run: Run, name: str) -> None:
    """A follower misses entries that the others then delete, so the leader sends its snapshot."""
    await run.write(name)
    await until_all(run.nodes, lambda view: view["state"] in ("active", "idle"), database=name)
    leader = await until_leader(run.nodes, name)
    machines = run.machines.present
    target = run.chance.choice([machine for machine in machines if machine.node is not leader])
    others = [machine for machine in machines if machine is not target]
    files = await _files(target, name)
    logs = [(await _files(machine, name)).raft_log for machine in others]

    def is_too_far_behind() -> bool:
        with suppress(boltdb.Unreadable):  # rqlited is writing the log.
            oldest = min(entry.index for log in logs for entry in boltdb.backwards(log))
            return oldest > raft_log.end_of(files)[1] + 10  # Some entries are on their way.
        return False

    with (
        network.cut("raft", target.cable, [machine.cable for machine in others]),
        trio.fail_after(TIMEOUT),
    ):
        while not is_too_far_behind():
            for _ in range(10):
                await run.write(name, 5000, through=others[0])
        begin, finish = _next_snapshot(files)
    await run.cut(finish, begin=begin, target=target)


async def compaction(run: Run, name: str) -> None:
    """A node rewrites a large Raft log soon after the hibernation."""
    target = run.chance.choice(run.machines.present)
    await run.write(name, 500_000)
    files = await _files(target, name)
    compacted = _logged(target, "log compacted", incarnation=files.incarnation)
    draft = files.raft_log.with_suffix(".db.new")

    async def begin() -> None:
        await run.request("admin/database/sleep", {"name": name})
        await wait_for("a compaction begins", lambda: draft.exists() or compacted())

    await run.cut(partial(wait_for, "the log is compacted", compacted), begin=begin, target=target)


async def eviction(run: Run, name: str) -> None:
    await _fill(run, name)
    await _hibernate(run, name)
    evicted = [
        _logged(each, "files evicted", database=f"{APP}/{name}") for each in run.machines.present
    ]
    fenced = [_logged(each, "fenced", database=f"{APP}/{name}") for each in run.machines.present]
    begin = partial(wait_for, "an eviction begins", lambda: any(each() for each in fenced))
    finish = partial(wait_for, "a node deletes its files", lambda: any(each() for each in evicted))
    await run.cut(finish, begin=begin)


async def repair(run: Run, name: str) -> None:
    """One replica's schema is damaged, also in its snapshot, which history then replaces."""
    target = run.chance.choice(run.machines.present)
    await _fill(run, name)
    await until_all(run.nodes, lambda view: view["state"] in ("active", "idle"), database=name)
    await _hibernate(run, name)
    files = await _files(target, name)
    noticed = _logged(target, "replica damaged", database=f"{APP}/{name}")
    replaced = _logged(target, "snapshot replaced", database=f"{APP}/{name}")
    for path in (files.database, *files.rqlite.glob(f"{SNAPSHOTS}/*.db")):
        with path.open("r+b", buffering=0) as file:
            decay(file.fileno(), file.read().replace(b"filler BLOB", b"fuller BLOB"), 0)
            os.fsync(file.fileno())

    async def read_on() -> None:
        while True:
            await run.read(name, "none", through=target)
            await trio.sleep(POLL_INTERVAL)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read_on)
        begin = partial(wait_for, "the damage is noticed", lambda: noticed() or replaced())
        finish = partial(wait_for, "the snapshot is replaced", replaced)
        await run.cut(finish, begin=begin, target=target)
        nursery.cancel_scope.cancel()


async def upload(run: Run, name: str) -> None:
    """Once the status shows no lag, the bucket alone has to have the writes."""

    async def check_bucket(finished: bool) -> None:
        if finished:
            await run.check_bucket(name)

    await _fill(run, name)
    await run.fall_behind(name)
    await run.cut(run.until_backed_up, while_off=check_bucket, quiet=True)


# The commands that set a machine up. They make a second cluster, on the spare machines.


@asynccontextmanager
async def _spare_nodes(run: Run, name: str) -> AsyncGenerator[list[Node]]:
    keys = {APP: new_key()}
    nodes: list[Node] = []
    for cable, disk in run.spares:
        directory = run.machines.directory / f"{name}-{cable.number}"
        node = Node.of(directory, keys, network.settings(cable.host))
        node.cable = cable
        node.install(disk, name)
        node.configure(node={"join_listen": f"{cable.host}:{_JOIN_PORT}"})
        nodes.append(node)
    try:
        yield nodes
    finally:
        for node in nodes:
            await node.close()


async def _torpor(node: Node, *arguments: str) -> None:
    assert node.cable is not None
    torpor = [*node.cable.inside, sys.executable, "-m", "torpor", "--config", str(node.config)]
    done = await trio.run_process(
        [*torpor, *arguments], capture_stdout=True, stderr=subprocess.STDOUT, check=False
    )
    assert not done.returncode, f"torpor {arguments[0]} fails: {done.stdout.decode()}"


async def _cut_command(run: Run, node: Node, *arguments: str) -> None:
    """Aim at a command from the moment when it creates the data directory, and start its node."""
    finished = await run.cut(
        partial(_torpor, node, *arguments),
        begin=partial(wait_for, "the data directory exists", node.data.exists),
        others=[node],
    )
    if not finished:
        await _torpor(node, *arguments)
    await node.start()


async def init(run: Run, name: str) -> None:
    async with _spare_nodes(run, name) as (founder, _):
        secret = founder.data.with_suffix(".secret")
        url = run.bucket.path / name
        url.mkdir()
        run.bucket.sync()
        await _cut_command(run, founder, "init", f"--bucket={url}", f"--secret-file={secret}")
        await founder.execute("users", TABLE)
        assert secret.read_text().strip(), "init has lost the secret of the bucket"
        assert (await node_rpc(founder, "status"))["bucket"], "init has lost its settings"


async def join(run: Run, name: str) -> None:
    token = f"--token={secrets.token_hex(24)}"
    async with _spare_nodes(run, name) as (founder, joiner):
        await _torpor(founder, "init", "--no-backup", token)
        await founder.start()
        url = f"https://{founder.settings['node']['join_listen']}"
        await _cut_command(run, joiner, "join", url, token)
        await formed([founder, joiner])
        await joiner.execute("users", TABLE)


OPERATIONS: Final[dict[str, Callable[[Run, str], Awaitable[None]]]] = {
    "creation": creation,
    "import": import_,
    "fork": fork,
    "restore": restore,
    "origin-file": origin_file,
    "wake": wake,
    "hibernation": hibernation,
    "drop": drop,
    "undrop": undrop,
    "snapshot": snapshot,
    "sent-snapshot": sent_snapshot,
    "compaction": compaction,
    "eviction": eviction,
    "repair": repair,
    "upload": upload,
    "init": init,
    "join": join,
}
