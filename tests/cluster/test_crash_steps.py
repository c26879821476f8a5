"""These tests kill rqlited, the gateway worker or the node with SIGKILL at each step of a creation,
a hibernation and a wake. Afterwards every acknowledged write exists exactly once, and no process or
replica exists twice.

A step is a line of the node's log: the victim is killed the moment that it is read. The client
behaves as a careful one does: a write whose outcome it does not know is never repeated, it writes
the next row instead."""

from __future__ import annotations

import contextlib
import signal
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import httpx
import psutil
import pytest
import trio
from attrs import define, field

from tests.launcher import APP, DEBUG, Line, Node, Seen, action, event, outcome, single_node
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.long]

HIBERNATION = "600ms"
RECOVERS_WITHIN = 40.0

CREATE: dict[str, Seen] = {
    "asked": outcome("DatabaseRequest"),
    "offer": event("create request received"),
    "creation": event("database created"),
    "process": lambda line: (
        line.get("event") == "rqlited" and "launch command" in line.get("line", "")
    ),
    "leader": lambda line: (
        line.get("event") == "rqlited" and "is now Leader" in line.get("line", "")
    ),
    "ready": outcome("ProcessReady"),
    "answered": action("Answer"),
}
SLEEP: dict[str, Seen] = {
    "idle": event("database idle"),
    "closing": action("Gate", open=False),
    "seal": action("Probe", strong=True),
    "commit": event("sleep committed"),
    "snapshot": outcome("Snapshotted"),
    "terminate": action("Terminate"),
    "exited": outcome("ProcessExited"),
    "hibernated": event("hibernated"),
}
WAKE: dict[str, Seen] = {
    "asked": outcome("DatabaseRequest"),
    "intent": event("wakeup request received"),
    "process": CREATE["process"],
    "leader": CREATE["leader"],
    "ready": outcome("ProcessReady"),
    "answered": action("Answer"),
}


@define(eq=False)
class Client:
    """A client of one database, and what was acknowledged."""

    world: Node
    database: str
    acknowledged: list[int] = field(factory=list)
    tried: int = 0

    async def write(self) -> bool:
        """One try of one new row, in a table that is made when it is not there; whether it was
        acknowledged."""
        self.tried += 1
        made = await self._try("CREATE TABLE IF NOT EXISTS t (n INT)")
        if not made or not await self._try("INSERT INTO t VALUES (?)", self.tried):
            return False
        self.acknowledged.append(self.tried)
        return True

    async def _try(self, sql: str, *args: int) -> bool:
        try:
            return (
                await self.world.post("exec", self.database, sql, list(args))
            ).status_code == 200
        except httpx.HTTPError:
            return False

    async def write_until_acknowledged(self) -> None:
        with trio.fail_after(RECOVERS_WITHIN):
            while not await self.write():  # noqa: ASYNC110 (a client of another process has no event to wait for)
                await trio.sleep(0.1)

    async def check(self) -> None:
        """Every acknowledged row is there, no row is there twice, and none that was never tried."""
        rows = await self.world.rows(self.database, "SELECT n FROM t")
        found = Counter(row["n"] for row in rows)
        assert set(self.acknowledged) <= found.keys() <= set(range(1, self.tried + 1))
        assert set(found.values()) == {1}
        internal = f"{APP}_{self.database}"
        assert len(self.world.rqliteds(internal)) == 1
        assert (
            len(list((self.world.data / internal).iterdir())) == 1
        )  # one incarnation: nothing was created twice


def rqlited_of(w: Node, database: str) -> Callable[[], None]:
    def kill() -> None:
        for process in w.rqliteds(f"{APP}_{database}"):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()

    return kill


def victim_of(w: Node, victim: str, database: str) -> Callable[[], object]:
    def worker() -> None:
        for process in w.workers():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGKILL)

    return {"rqlited": rqlited_of(w, database), "worker": worker, "node": w.kill}[victim]


async def story(
    w: Node, victim: str, steps: dict[str, Seen], prepare: Callable[[Client], Awaitable[object]]
) -> None:
    for number, (step, seen) in enumerate(steps.items()):
        client = Client(w, f"{step}{number}")
        if (
            steps is SLEEP
        ):  # set before the first write: a busy machine may fall asleep between two statements of it
            struck = strike(client, victim, seen)
            meanwhile = prepare
        else:
            await prepare(client)
            struck = strike(client, victim, seen)
            meanwhile = Client.write
        async with trio.open_nursery() as nursery:
            nursery.start_soon(meanwhile, client)
            with trio.fail_after(RECOVERS_WITHIN):
                await struck.wait()
            if (
                steps is SLEEP
            ):  # the step may have come too early for it, and a dead node answers nobody
                nursery.cancel_scope.cancel()
        if victim == "node":  # as an operator's init system does
            await w.process.wait()
            await w.start()
        await client.write_until_acknowledged()
        await client.check()
    assert await w.stop() == 0
    assert w.leftovers() == []


def concerns(node: Node, line: Line, database: str) -> bool:
    """Whether a line is about this database, or names none."""
    names = {
        start["incarnation"]: start["internal"] for start in node.lines if action("Start")(start)
    }
    named = {line.get("database"), line.get("internal"), names.get(line.get("incarnation"))}
    if line.get("kind") == "DatabaseRequest":
        named = {f"{line['app']}_{line['name']}"}
    return named <= {None, f"{APP}/{database}", f"{APP}_{database}"}


def strike(client: Client, victim: str, seen: Seen) -> trio.Event:
    """Kill the victim the moment that the step is seen; the event reports it."""
    w, struck = client.world, trio.Event()
    kill = victim_of(w, victim, client.database)

    def now() -> None:
        kill()
        struck.set()

    w.trap(lambda line: seen(line) and concerns(w, line, client.database), now)
    return struck


async def nothing(_client: Client) -> None:
    pass


async def one_row(client: Client) -> None:
    await client.write_until_acknowledged()


async def asleep(client: Client) -> None:
    await client.write_until_acknowledged()
    await until_asleep([client.world], client.database)


@pytest.mark.parametrize("victim", ["rqlited", "worker", "node"])
async def test_acknowledged_writes_survive_a_kill_at_each_step_of_a_creation(
    tmp_path: Path, victim: str
) -> None:
    async with single_node(tmp_path, logging=DEBUG) as w:
        await story(w, victim, CREATE, nothing)


@pytest.mark.parametrize("victim", ["rqlited", "worker", "node"])
async def test_acknowledged_writes_survive_a_kill_at_each_step_of_hibernation(
    tmp_path: Path, victim: str
) -> None:
    async with single_node(tmp_path, hibernation_timeout=HIBERNATION, logging=DEBUG) as w:
        await story(w, victim, SLEEP, one_row)


@pytest.mark.parametrize("victim", ["rqlited", "worker", "node"])
async def test_acknowledged_writes_survive_a_kill_at_each_step_of_a_wake(
    tmp_path: Path, victim: str
) -> None:
    async with single_node(tmp_path, hibernation_timeout=HIBERNATION, logging=DEBUG) as w:
        await story(w, victim, WAKE, asleep)
