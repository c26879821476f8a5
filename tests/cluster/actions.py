"""Actions of tests on real nodes: faults, and the requests that several tests send."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.gateway.routing.sealed import FREQUENT_READS
from runtime.node.rqlited.binary import find_binary
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node
from tests.waits import until_one


async def die(*nodes: Node) -> None:
    """Kill these nodes at once, and so their rqlited. Unlike in a power cut, the page cache stays."""
    for node in nodes:
        node.kill()
    for node in nodes:
        await node.ended()


def lose_disk(node: Node) -> None:
    """Delete all of a stopped node's data except its identity."""
    for path in node.data.iterdir():
        if path.name != "identity":
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def holdable(directory: Path) -> dict[str, Any]:
    """The section ``rqlite`` for the nodes of a cluster that uses :func:`starts_held`."""
    script = directory / "rqlited"
    script.write_text(
        "#!/bin/bash\n"
        f'for held in {directory}/*.held; do while [[ -e $held && "$*" == *${{held%.held}}/* ]]\n'
        f'do sleep 0.05; done; done; exec -a "$0" {find_binary().path} "$@"\n'
    )
    script.chmod(0o755)
    return {"binary": str(script), "allow_untested": True, "confine": "off"}


@contextmanager
def starts_held(*nodes: Node) -> Generator[None]:
    """Within the block, each rqlited that these nodes start hangs before it has done anything."""
    marks = [node.directory.with_suffix(".held") for node in nodes]
    for mark in marks:
        mark.touch()
    try:
        yield
    finally:
        for mark in marks:
            mark.unlink()


async def two_replicas(nodes: list[Node]) -> None:
    """Give the database ``users`` a replica on both nodes, as earlier versions allowed."""
    await node_rpc(nodes[0], "resize", app=nodes[0].app, name="users", replicas=2)
    for node in nodes:
        await until_one(
            node, lambda view: sum(bool(member["raft"]) for member in view["members"]) == 2
        )
    for node in nodes:  # The record lists the new member a moment before it has its vote.
        await until_one(node, lambda view: view["state"] in ("active", "idle"))


async def write_on(node: Node, written: list[int]) -> None:
    """Insert the next number into the table ``t`` again and again, until cancelled. The numbers are
    shared with other writers. No write is cut off, so all of ``written`` has to be there in the end."""
    while True:
        await trio.lowlevel.checkpoint()
        number = len(written)
        written.append(number)
        with trio.CancelScope(shield=True):
            await node.execute("users", "INSERT INTO t VALUES (?)", [number])


async def until_written(written: list[int], more: int) -> None:
    """Wait until the tasks of :func:`write_on` have begun so many further writes."""
    goal = len(written) + more
    with trio.fail_after(WAIT_TIMEOUT):
        while len(written) < goal:  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)


async def answer(node: Node, sql: str, **members: object) -> dict[str, Any]:
    """The whole response to a read of ``users``, which need not wake it."""
    async with node.client() as client:
        body = {"database": "users", "sql": sql, "format": "rows"} | members
        reply = await client.post("/v1/database/query", json=body)
    assert reply.status_code == 200, reply.text
    return reply.json()


async def import_file(node: Node, path: Path, within: float) -> None:
    """Import a file of any size as ``users``, within so many seconds."""

    async def pieces() -> AsyncIterator[bytes]:
        async with await trio.open_file(path, "rb") as file:
            while piece := await file.read(1 << 20):
                yield piece

    async with node.client(timeout=within) as client:
        reply = await client.post("/v1/database/import?database=users", content=pieces())
    assert reply.status_code == 200, reply.text


async def messages_sent(nodes: list[Node], kind: str) -> int:
    """How many direct messages of this kind the nodes have sent since they started."""
    return sum([(await node_rpc(node, "status"))["sent"]["direct"].get(kind, 0) for node in nodes])


async def read_often(node: Node, database: str) -> None:
    """Send enough reads to wake a hibernating database (R39). Each node counts those that it
    serves, and this one may forward some to the last leader."""
    body = {"database": database, "sql": "SELECT 1"}
    async with node.client() as client:
        for _ in range(3 * FREQUENT_READS):
            (await client.post("/v1/database/query", json=body)).raise_for_status()
