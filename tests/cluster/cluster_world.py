"""A cluster of real nodes on loopback, each in a process of its own: one founds, the others join
it, exactly as an operator would do it: a copy of the secret, and the address that the first one
prints. When the story is over, what each node's flight recorder kept replays byte for byte, and no
secret is in it."""

from __future__ import annotations

import base64
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import trio
from attrs import frozen

from protocol.limits import REPLICA_COUNTS
from runtime.node.recorder import DIRECTORY as RECORDINGS
from runtime.rqlited.binary import find_binary
from runtime.spawned_cluster import node_rpc
from runtime.transport import identity
from runtime.transport.identity import DIRECTORY, SECRET
from sim.replay import Replay, files
from tests.node.node_world import APP, LOOK, Line, World, inspected, until_one, world
from tests.ports import free_port

T = TypeVar("T")

HEALTH = "1s"
"""Between two heartbeats of a node."""
RAFT = "2s"
"""The timeout of rqlite's heartbeats. Its lease is 0.8 s, so a busy machine does not depose a healthy
leader, which would roll back open transactions and leave a sleep without its seal. Nothing waits
for the timeout after a start or a kill, because the nodes call those elections (F361)."""
WAKE = "20s"
"""How long a query waits for a leader. On a busy machine a node's call may come too late, and then
Raft's own timer starts the election."""


def merged(line: Line) -> bool:
    """The line that ends a node's listening."""
    return line.get("event") == "reconciliation results" and line.get("because", "").endswith(
        "other nodes are merged"
    )


def joining(first: World, *others: World) -> dict[str, Any]:
    """The settings with which a node joins."""
    addresses = [address for one in (first, *others) for address in one.node.status()["addresses"]]
    return {
        "discovery": {
            "bootstrap_peers": addresses,
            "health_check_interval": HEALTH,
            "discovery_interval": "2s",
        },
        "security": {"cluster_secret_file": str(first.data / DIRECTORY / SECRET)},
    }


@asynccontextmanager
async def cluster(
    directory: Path,
    size: int = 3,
    *,
    hibernation_timeout: str = "60s",
    roomy: bool = False,
    founded: bool = False,
    replayed: bool = True,
    each: Sequence[dict[str, Any]] = (),
    **overrides: dict[str, Any],
) -> AsyncGenerator[list[World]]:
    """``size`` nodes that see each other as live, and whose listening is over (P61). ``roomy``: the
    first one has the most room, and so founds every database. ``each``: more settings, node by node.
    ``founded``: ``torpor init`` has run on ``node0/data``. ``replayed``: False if nodes run another
    release, whose recordings this one cannot replay."""
    replicas = max(one for one in REPLICA_COUNTS if one <= size)
    database = {"replication_factor": replicas} | overrides.pop("database", {})
    async with AsyncExitStack() as stack:
        nodes: list[World | None] = [None] * size

        async def start(number: int, **settings: dict[str, Any]) -> None:
            place = directory / f"node{number}"
            place.mkdir(exist_ok=founded)
            # The same port at every start, as in a real configuration.
            settings["node"] = {"listen_addresses": [f"/ip4/127.0.0.1/tcp/{free_port()}"]}
            settings["rqlite"] = {"heartbeat_timeout": RAFT}
            room = {"max_databases": 48} if roomy and not number else {}
            settings = settings | overrides | {"database": database | room}
            settings["gateway"] = {"wake_timeout": WAKE} | settings.get("gateway", {})
            for section, values in (each[number] if each else {}).items():
                settings[section] = settings.get(section, {}) | values
            one = world(
                place,
                found=not (number or founded),
                hibernation_timeout=hibernation_timeout,
                **settings,
            )
            nodes[number] = await stack.enter_async_context(one)

        await start(0, discovery={"health_check_interval": HEALTH})
        assert nodes[0] is not None
        for number in range(1, size):
            await start(number, **joining(nodes[0]))
        running = [node for node in nodes if node is not None]
        for one in running:
            await one.until(is_live(*(other for other in running if other is not one)))
        for joiner in running[1:]:
            await joiner.until(merged)
        await until_eligible(running)
        yield running
    for node in running if replayed else ():
        replays(node)


@frozen
class SharedCluster:
    """A cluster that outlives one test. Its event loop runs in a thread of its own."""

    nodes: list[World]
    _loop: trio.lowlevel.TrioToken

    def run(self, function: Callable[..., Awaitable[T]], *arguments: Any, **named: Any) -> T:
        """Call an asynchronous function in the cluster's event loop, and wait for its result."""
        return trio.from_thread.run(partial(function, *arguments, **named), trio_token=self._loop)


@contextmanager
def shared_cluster(directory: Path, size: int = 3, **options: Any) -> Generator[SharedCluster]:
    """:func:`cluster` for a fixture of module scope, which pytest-trio does not allow to be
    asynchronous. Its tests are synchronous."""
    started: Future[SharedCluster] = Future()
    finished = trio.Event()

    async def serve() -> None:
        async with cluster(directory, size, **options) as nodes:
            started.set_result(SharedCluster(nodes, trio.lowlevel.current_trio_token()))
            await finished.wait()

    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(trio.run, serve)
        wait((started, serving), return_when=FIRST_COMPLETED)
        try:
            if started.done():
                yield started.result()
        finally:
            if not serving.done():
                started.result()._loop.run_sync_soon(finished.set)
            serving.result()


def is_live(*others: World) -> Callable[[Line], bool]:
    """Whether the node sees all of these as live; for one :meth:`World.until`."""
    left = {other.peer for other in others}

    def seen(line: Line) -> bool:
        if line.get("event") == "node live":
            left.discard(line["peer"])
        return not left

    return seen


def replays(node: World) -> None:
    """All that the node has recorded leads to the same effects again, byte for byte, and names
    nothing that is secret."""
    recordings = node.data / RECORDINGS
    Replay(lambda _line: None).run(recordings)
    who = identity.load(node.data)
    secrets = [key.encode() for key in node.keys.values()]
    for key in (who.key, who.secret):
        secrets += [key, key.hex().encode(), base64.b64encode(key)[:40]]
    for pem in node.data.rglob("*.pem"):
        secrets += pem.read_bytes().splitlines()[1:3]
    kept = b"".join(path.read_bytes() for path in files(recordings))
    assert kept
    assert [secret for secret in secrets if secret in kept] == []


def members(nodes: list[World], view: dict[str, Any]) -> tuple[list[World], list[World]]:
    """The nodes that are members of what :func:`inspected` listed, and those that are not."""
    peers = {member["peer"] for member in view["members"]}
    return [node for node in nodes if node.peer in peers], [
        node for node in nodes if node.peer not in peers
    ]


async def die(*nodes: World) -> None:
    """SIGKILL to these nodes at once, and so to their rqlited: as if their machines had lost power,
    but for the disks."""
    for node in nodes:
        node.kill()
    for node in nodes:
        await node.ended()


def holdable(directory: Path) -> dict[str, Any]:
    """The section ``rqlite`` for the nodes of a :func:`cluster` that uses :func:`starts_held`."""
    script = directory / "rqlited"
    script.write_text(
        "#!/bin/bash\n"
        f'for held in {directory}/*.held; do while [[ -e $held && "$*" == *${{held%.held}}/* ]]\n'
        f'do sleep 0.05; done; done; exec -a "$0" {find_binary().path} "$@"\n'
    )
    script.chmod(0o755)
    return {
        "binary": str(script),
        "allow_untested": True,
        "confine": "off",
        "heartbeat_timeout": RAFT,
    }


@contextmanager
def starts_held(*nodes: World) -> Generator[None]:
    """Meanwhile, each rqlited that these nodes start hangs before it has done anything."""
    marks = [node.directory.with_suffix(".held") for node in nodes]
    for mark in marks:
        mark.touch()
    try:
        yield
    finally:
        for mark in marks:
            mark.unlink()


async def two_replicas(nodes: list[World]) -> None:
    """Give the database ``users`` a replica on both nodes, as earlier versions allowed."""
    await node_rpc(nodes[0].node, "resize", app=APP, name="users", replicas=2)
    for node in nodes:
        await until_one(node, lambda one: sum(bool(it["raft"]) for it in one["members"]) == 2)
    for node in nodes:  # the record lists the new one a moment before it has its vote
        await until_one(node, lambda one: one["state"] in ("active", "idle"))


def lose_disk(node: World) -> None:
    """All but its identity is lost."""
    for path in node.data.iterdir():
        if path.name != "identity":
            shutil.rmtree(path) if path.is_dir() else path.unlink()


async def write_on(node: World, written: list[int]) -> None:
    """Insert the next number into the table ``t`` again and again, until cancelled. The numbers are
    shared with other writers. Each write has a key, and none is cut off, so all of ``written`` has
    to be there in the end."""
    while True:
        await trio.lowlevel.checkpoint()  # the only one that ends it
        number = len(written)
        written.append(number)
        with trio.CancelScope(shield=True):
            await node.execute("users", "INSERT INTO t VALUES (?)", [number], key=f"row-{number}")


async def answer(node: World, sql: str, **members: object) -> dict[str, object]:
    """The whole answer to a read of ``users``, which need not wake it."""
    async with node.client() as client:
        asked = {"database": "users", "sql": sql, "format": "rows"} | members
        reply = await client.post("/v1/database/query", json=asked)
    assert reply.status_code == 200, reply.text
    return reply.json()


async def own_rows(node: World) -> list[int]:
    """What this member's own replica holds, whatever the others have."""
    async with node.client() as client:
        asked = {"database": "users", "sql": "SELECT n FROM t ORDER BY n", "consistency": "none"}
        reply = await client.post("/v1/database/query", json=asked)
        if "no such table" in reply.text:  # a follower that has not applied its creation yet
            return []
        assert reply.status_code == 200, reply.text
        return [row["n"] for row in reply.json()["items"]]


async def until_rows(node: World, rows: Iterable[int]) -> None:
    """This member's own replica holds them. A follower learns of the last commits with the leader's
    next heartbeat."""
    missing = set(rows)
    with trio.fail_after(20):
        while missing:
            missing -= set(await own_rows(node))
            await trio.sleep(LOOK)


async def until_leader(nodes: list[World], database: str = "users") -> World:
    """The node whose rqlited leads the group, as it says itself, once it serves. Other members may
    answer clients before the leader's node has learnt that the creation or the wake is over."""
    with trio.fail_after(20):
        while True:
            for node in nodes:
                view = await inspected(node, database)
                if view.get("leader") and view["state"] in ("active", "idle"):
                    return node
            await trio.sleep(LOOK)


async def until_no_heartbeat(node: World, other: World, seconds: float) -> None:
    """``node`` has had no heartbeat of ``other`` for so long."""

    def silent(views: list[dict[str, Any]]) -> bool:
        (seen,) = [one for one in views if one["peer"] == other.peer]
        return seen["last_seen_s"] is None or seen["last_seen_s"] > seconds

    await _until_nodes(node, silent)


async def until_down(node: World, other: World) -> None:
    """``node`` does not count ``other`` as live."""

    def down(views: list[dict[str, Any]]) -> bool:
        (seen,) = [one for one in views if one["peer"] == other.peer]
        return not seen["live"]

    await _until_nodes(node, down)


async def until_heard(nodes: list[World]) -> None:
    """Each of them has heartbeats of all nodes that it knows."""
    for node in nodes:
        await _until_nodes(node, lambda views: all(one["live"] for one in views))


async def until_eligible(nodes: list[World]) -> None:
    """Each of them knows that all nodes have synced, so they agree on who coordinates."""
    for node in nodes:
        await _until_nodes(node, lambda views: all(one["eligible"] for one in views))


async def until_named(node: World, *names: str) -> None:
    """``node`` calls the nodes so."""
    await _until_nodes(node, lambda views: {one["name"] for one in views} == {*names})


async def _until_nodes(node: World, seen: Callable[[list[dict[str, Any]]], bool]) -> None:
    """What ``torpor nodes`` would show there is so."""
    with trio.fail_after(20):
        while not seen(await node_rpc(node.node, "nodes")):  # noqa: ASYNC110 (another process)
            await trio.sleep(LOOK)
