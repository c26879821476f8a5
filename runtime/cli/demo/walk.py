"""The steps of ``make run``: create, write, read, hibernate and wake one database.

It writes through one node and reads through another. Hibernation is checked from outside, by
processes, sockets and open files, so that a wrong status cannot pass. The first failed check ends
the walk.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import httpx
import psutil
import trio
from attrs import define
from rich.console import Console  # noqa: TID251 (it prints only its own data)

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import SpawnedNode
from runtime.common.machine.ports import can_bind

APP: Final = "demo"
DATABASE: Final = "notes"
HIBERNATION: Final = "2s"
ASLEEP_WITHIN: Final = 20.0
_POLL_INTERVAL: Final = 0.02

CREATE: Final = "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)"
INSERT: Final = "INSERT INTO notes (text) VALUES (?)"
SELECT: Final = "SELECT text FROM notes ORDER BY id"
_TEXTS: Final = ("created on first access", "asleep when idle", "awake with the next write")

View = dict[str, Any]
"""A node's response to ``inspect`` for one database."""


class CheckFailed(Exception):
    """A step of the demo did not have the expected outcome."""


@define(eq=False)
class Walk:
    """Runs, times and prints the steps of the demo. ``nodes`` must be running, and there must be as
    many of them as the demo's database has replicas."""

    console: Console
    nodes: list[SpawnedNode]
    client: httpx.AsyncClient

    async def run(self) -> None:
        """Run all steps. Raises :class:`CheckFailed` at the first step whose check fails."""
        took, _ = await self._request(0, "creating", "exec", CREATE)
        await self._check_members()
        self._show("create", took, "The first statement creates it, with a replica on each node.")

        for text in _TEXTS:
            took = await self._insert(0, text)
        self._show("write", took, f"Node 1 inserts the last of {len(_TEXTS)} rows.")

        took, reply = await self._request(1, "reading", "query", SELECT)
        self._check_rows(reply)
        self._show("read", took, "Node 2 returns all of them.")

        await self._check_hibernation()
        # A read needs no wake only once the database is sealed, which happens when the last member
        # has reported where it stopped (P34).
        await self._until_all(_is_sealed, "the members did not agree on their last state")
        took, reply = await self._request(1, "reading", "query", SELECT)
        self._check_rows(reply)
        _check(reply.get("asleep") is True, f"the read has woken the database: {reply}")
        self._show("read again", took, "Node 2 returns the rows without waking the database.")

        took = await self._insert(2, "awake again")
        self._show("wake", took, "A write through node 3 wakes it.")

    async def _insert(self, node: int, text: str) -> float:
        """Insert a row through the node with this index, and return the milliseconds it took."""
        took, reply = await self._request(node, "writing", "exec", INSERT, [text])
        _check(reply.get("rows_affected") == 1, f"insert: {reply}")
        return took

    async def _until_all(self, holds: Callable[[View], bool], otherwise: str) -> View:
        """Poll ``inspect`` on every node until ``holds`` is true for all responses, and return the
        first response. Raises :class:`CheckFailed` with the message ``otherwise`` after
        :data:`ASLEEP_WITHIN` seconds."""
        with trio.move_on_after(ASLEEP_WITHIN):
            while True:
                views = [
                    view
                    for node in self.nodes
                    for view in await node_rpc(node, "inspect", app=APP, name=DATABASE)
                ]
                if all(map(holds, views)):
                    return views[0]
                await trio.sleep(_POLL_INTERVAL)
        raise CheckFailed(otherwise)

    async def _check_members(self) -> None:
        # Two members are a quorum, so the third may still be starting when the first statement
        # returns.
        first_view = await self._until_all(lambda view: view["open"], "a member does not serve")
        members = [member["peer"] for member in first_view["members"]]
        _check(len(members) == len(self.nodes), f"{len(members)} members: {members}")
        _check(
            all(len(node.rqliteds()) == 1 for node in self.nodes), "not one rqlited on each node"
        )

    async def _check_hibernation(self) -> None:
        """Wait until the database hibernates, and check that it leaves no process, socket or open
        file behind."""
        began = time.perf_counter()
        running = [process for node in self.nodes for process in node.rqliteds()]
        ports = [
            int(text.rpartition(":")[2])
            for process in running
            for text in process.cmdline()
            if text.startswith(("-http-addr=", "-raft-addr="))
        ]
        with self.console.status(f"idle: it goes to sleep after {HIBERNATION} without a query"):
            with trio.move_on_after(ASLEEP_WITHIN):
                while self._is_awake():  # noqa: ASYNC110 (only a parent is notified when a process exits)
                    await trio.sleep(_POLL_INTERVAL)
        _check(not self._is_awake(), f"not asleep after {ASLEEP_WITHIN:g} s")
        _check(
            all(can_bind("127.0.0.1", port) for port in ports),
            f"a socket is left on one of {ports}",
        )
        nodes = [psutil.Process(node.pid) for node in self.nodes]
        still_open: list[str] = []
        with trio.move_on_after(ASLEEP_WITHIN):
            while still_open := _open_files(nodes):  # noqa: ASYNC110 (each node still writes a checkpoint)
                await trio.sleep(_POLL_INTERVAL)
        _check(not still_open, f"open files are left: {still_open}")
        took = (time.perf_counter() - began) * 1e3
        files = [
            path
            for node in self.nodes
            for path in node.data.glob(f"{APP}_{DATABASE}/*/rqlite/**/*")
        ]
        size = sum(path.stat().st_size for path in files if path.is_file())
        remains = f"no process, no socket, no open file, {size // 1024} KiB on disk"
        self._show("hibernate", took, f"After {HIBERNATION} idle: {remains}.")

    def _is_awake(self) -> bool:
        return any(node.rqliteds() for node in self.nodes)

    def _check_rows(self, reply: dict[str, Any]) -> None:
        _check(
            [row.get("text") for row in reply.get("items", [])] == list(_TEXTS),
            f"rows are missing: {reply}",
        )

    async def _request(
        self, node: int, activity: str, endpoint: str, sql: str, args: Sequence[Any] = ()
    ) -> tuple[float, dict[str, Any]]:
        """Send a statement through the node with this index. Returns the milliseconds that it took,
        and the response. ``activity`` is shown meanwhile."""
        body = {"database": DATABASE, "sql": sql, "args": list(args)}
        with self.console.status(f"{activity} …"):
            return await _timed_post(
                self.client, f"{self.nodes[node].gateway}/v1/database/{endpoint}", body
            )

    def _show(self, step: str, took_ms: float, note: str) -> None:
        self.console.print(f"  [bold]{step:10}[/] {_duration(took_ms):>9}  {note}")


async def _timed_post(
    client: httpx.AsyncClient, url: str, body: Any
) -> tuple[float, dict[str, Any]]:
    began = time.perf_counter()
    reply = await client.post(url, json=body)
    took = (time.perf_counter() - began) * 1e3
    _check(
        reply.status_code == 200 and '"error"' not in reply.text,
        f"{url}: HTTP {reply.status_code} {reply.text[:300]}",
    )
    return took, reply.json()


def _open_files(nodes: list[psutil.Process]) -> list[str]:
    """Return the paths of the demo database's files that these node processes have open."""
    return [file.path for node in nodes for file in node.open_files() if DATABASE in file.path]


def _is_sealed(view: View) -> bool:
    return view["seal"] is not None and view["seal"]["epoch"] == view["epoch"]


def _check(holds: bool, otherwise: str) -> None:
    if not holds:
        raise CheckFailed(otherwise)


def _duration(milliseconds: float) -> str:
    """Format a duration that is given in milliseconds, as ``12.3 ms`` or, from one second on, as
    ``1.23 s``."""
    return f"{milliseconds / 1e3:.2f} s" if milliseconds >= 1000 else f"{milliseconds:.1f} ms"
