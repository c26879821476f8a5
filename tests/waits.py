"""Waits for states of real nodes, so that no test has to guess how long they take.

These functions poll what an operator could see. A node's log would not do: it shows what the node
does about other nodes, and not all that it learns of them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.directories import Directories
from runtime.common.machine.ports import LOOPBACK, can_bind
from runtime.node.rqlited import raft_log
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node
from torpor.cli.rpc import Rejected

type View = dict[str, Any]
"""One database as ``torpor inspect`` shows it, or one node as ``torpor nodes`` shows it."""


def until[T](holds: Callable[[], T]) -> T:
    """Block until ``holds`` returns something true, and return that."""
    deadline = time.monotonic() + WAIT_TIMEOUT
    while not (result := holds()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(POLL_INTERVAL)
    return result


# Databases.


async def inspected(node: Node, database: str = "users", app: str = "") -> View:
    """The node's view of a database; empty if it knows of none by that name."""
    try:
        (view,) = await node_rpc(node, "inspect", app=app or node.app, name=database)
    except Rejected:
        return {}
    return view


def members(nodes: list[Node], view: View) -> tuple[list[Node], list[Node]]:
    """The nodes that are members in this view, and those that are not."""
    peers = {member["peer"] for member in view["members"]}
    inside = [node for node in nodes if node.peer in peers]
    return inside, [node for node in nodes if node not in inside]


async def until_all(
    nodes: list[Node], holds: Callable[[View], bool], *, database: str = "users", app: str = ""
) -> list[View]:
    """Wait until the condition holds for all these nodes' views in one round, and return them."""
    views: list[View] = []
    with trio.move_on_after(WAIT_TIMEOUT):
        while True:
            views = [await inspected(node, database, app) for node in nodes]
            if all(view and holds(view) for view in views):
                return views
            await trio.sleep(POLL_INTERVAL)
    raise AssertionError(f"timed out; {[node.peer for node in nodes]} say {views}")


async def until_one(node: Node, holds: Callable[[View], bool]) -> View:
    """:func:`until_all` for one node and the database ``users``."""
    (view,) = await until_all([node], holds)
    return view


async def until_asleep(
    nodes: list[Node], database: str = "users", app: str = "", *, sealed: bool = False
) -> View:
    """Wait until the database hibernates on all these nodes, check that no process has its files
    open, and return the first node's view. ``sealed``: also wait for the seal, which follows when
    the last member has reported where it stopped."""

    def asleep(view: View) -> bool:
        stopped = (
            view["phase"] == "hibernating"
            and view["state"] in ("", "hibernating")
            and view["process"] in ("", "none")
        )
        has_seal = view["seal"] is not None and view["seal"]["epoch"] == view["epoch"]
        return stopped and (has_seal or not sealed)

    views = await until_all(nodes, asleep, database=database, app=app)
    for node in nodes:
        internal = f"{app or node.app}_{database}"
        assert node.rqliteds(internal) == []
        # Sandboxes close the files when they are notified that rqlited has stopped.
        with trio.fail_after(5):
            while open_files_below(node.data / internal):  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)
    return views[0]


async def until_leader(nodes: list[Node], database: str = "users") -> Node:
    """Wait until one of these nodes says that it leads and serves the database, and return it."""
    with trio.fail_after(WAIT_TIMEOUT):
        while True:
            for node in nodes:
                view = await inspected(node, database)
                if view.get("leader") and view["state"] in ("active", "idle"):
                    return node
            await trio.sleep(POLL_INTERVAL)


async def until_paused(nodes: list[Node], database: str = "users") -> Node:
    """Wait until the kernel shows that one of these nodes has paused the database's leader, and
    return that node."""
    with trio.fail_after(WAIT_TIMEOUT):
        while True:
            for node in nodes:
                for process in node.rqliteds(f"{node.app}_{database}"):
                    with suppress(psutil.NoSuchProcess):
                        if process.status() == psutil.STATUS_STOPPED:
                            return node
            await trio.sleep(POLL_INTERVAL)


async def log_end(node: Node, database: str = "users") -> tuple[int, int]:
    """The term and the index of the last entry in this member's Raft log. This resumes nothing."""
    incarnation = (await inspected(node, database))["incarnation"]
    return raft_log.end_of(Directories(node.data).replica(f"{node.app}_{database}", incarnation))


async def own_rows(node: Node) -> list[int]:
    """The numbers in the table ``t`` of this member's own replica of ``users``."""
    async with node.client() as client:
        body = {"database": "users", "sql": "SELECT n FROM t ORDER BY n", "consistency": "none"}
        reply = await client.post("/v1/database/query", json=body)
    if "no such table" in reply.text:  # A follower may not have applied its creation yet.
        return []
    assert reply.status_code == 200, reply.text
    return [row["n"] for row in reply.json()["items"]]


async def until_rows(node: Node, rows: Iterable[int]) -> None:
    """Wait until :func:`own_rows` has these. A follower learns of the last commit only with the
    leader's next heartbeat."""
    expected = set(rows)
    with trio.fail_after(WAIT_TIMEOUT):
        while not expected <= set(await own_rows(node)):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)


# Nodes.


async def _until_nodes(node: Node, holds: Callable[[dict[str, View]], bool]) -> None:
    with trio.fail_after(WAIT_TIMEOUT):
        while not holds({view["peer"]: view for view in await node_rpc(node, "nodes")}):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)


async def until_no_heartbeat(node: Node, other: Node, seconds: float) -> None:
    """Wait until ``node`` has had no heartbeat of ``other`` for so long."""

    def overdue(views: dict[str, View]) -> bool:
        age = views[other.peer]["last_seen_s"]
        return age is None or age > seconds

    await _until_nodes(node, overdue)


async def until_down(node: Node, other: Node) -> None:
    """Wait until ``node`` does not count ``other`` as live."""
    await _until_nodes(node, lambda views: not views[other.peer]["live"])


async def until_live(nodes: list[Node]) -> None:
    """Wait until each of these counts all nodes that it knows as live."""
    for node in nodes:
        await _until_nodes(node, lambda views: all(view["live"] for view in views.values()))


async def until_eligible(nodes: list[Node]) -> None:
    """Wait until each of these knows that all nodes have synced, so they agree on coordinators."""
    for node in nodes:
        await _until_nodes(node, lambda views: all(view["eligible"] for view in views.values()))


async def until_named(node: Node, *names: str) -> None:
    """Wait until ``node`` knows the nodes by these names."""
    await _until_nodes(node, lambda views: {view["name"] for view in views.values()} == {*names})


# The machine.


def listening(port: int) -> bool:
    """Whether a process listens on this port of the loopback address."""
    return not can_bind(LOOPBACK, port)


def open_files_below(directory: Path) -> list[str]:
    """The files below a directory that any process has open."""
    found: list[str] = []
    for pid in psutil.pids():
        with suppress(OSError):  # The process has exited.
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):  # The process has closed this file.
                    target = str(descriptor.readlink())
                    if target.startswith(f"{directory}/") and Path(target).is_file():
                        found.append(target)
    return found
