"""Tests of hibernation under traffic on a real node: which requests keep a database awake, and what
happens when many queries wait at its gate."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.launcher import DEBUG, Line, Node, Seen, action, event, outcome, single_node
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.long]


@pytest.mark.parametrize("wake", [None, pytest.param(True, marks=pytest.mark.long)])
async def test_thousand_queries_to_a_hibernating_database_cause_one_wake(
    tmp_path: Path, wake: bool | None
) -> None:
    async with single_node(tmp_path, hibernation_timeout="300ms") as w:
        await w.execute("orders", "CREATE TABLE t (n INT)")
        await w.execute("orders", "INSERT INTO t VALUES (1)")
        await until_asleep([w], "orders")
        at = len(w.lines)
        answers = Counter[str]()

        async def run_queries() -> None:
            answer = await _query_on_own_connection(w, "orders", "SELECT n FROM t", wake)
            answers[str(answer.get("items") or answer["detail"])] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(1000):
                nursery.start_soon(run_queries)
        assert answers == {"[{'n': 1}]": 1000}
        await w.until(event("woken"), since=at)
        sleeps = w.count(event("hibernated"), since=at)
        assert w.count(event("instance started"), since=at) <= 1 + sleeps
        assert w.count(event("wakeup request received"), since=at) <= 1 + sleeps


async def _query_on_own_connection(w: Node, database: str, sql: str, wake: bool | None) -> Any:
    """The answer to a query on a connection of its own. A client of httpx goes through all its
    connections for each request, which takes half a minute with a thousand of them."""
    host, port = w.gateway.removeprefix("http://").split(":")
    body = json.dumps({"database": database, "sql": sql, "wake": wake})
    head = (
        f"POST /v1/database/query HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {w.key}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    async with await trio.open_tcp_stream(host, int(port)) as stream:
        await stream.send_all((head + body).encode())
        answer = b"".join([part async for part in stream])
    assert answer.endswith(b"}"), answer
    return json.loads(answer.partition(b"\r\n\r\n")[2])


async def test_queries_at_each_step_of_hibernation_are_answered(tmp_path: Path) -> None:
    """At each step of falling asleep a query comes in; every one is answered, and no acknowledged
    write is lost."""
    closing = action("Gate", open=False)
    steps = {
        "ack": outcome("GateAck", in_flight=0),
        "seal": action("Probe", strong=True),
        "snapshot": action("Snapshot"),
        "snapshotted": outcome("Snapshotted"),
        "terminate": action("Terminate"),
        "exited": outcome("ProcessExited"),
        "hibernated": event("hibernated"),
    }
    moments = {"gate": closing} | {moment: _after(closing, step) for moment, step in steps.items()}
    async with single_node(tmp_path, hibernation_timeout="300ms", logging=DEBUG) as w:
        await w.execute("orders", "CREATE TABLE t (moment TEXT)")
        for moment, seen in moments.items():
            await _write_at(w, moment, seen)
        rows = await w.rows("orders", "SELECT moment, count(*) AS n FROM t GROUP BY moment")
        assert {row["moment"]: row["n"] for row in rows} == dict.fromkeys(moments, 1)
        assert w.count(event("hibernated")) >= 1


def _after(first: Seen, then: Seen) -> Seen:
    """A line of the second kind, once there was one of the first: a gate's opening and a wake have
    some steps of a sleep as well."""
    begun = False

    def seen(line: Line) -> bool:
        nonlocal begun
        found = begun and then(line)
        begun = begun or first(line)
        return found

    return seen


async def _write_at(w: Node, moment: str, seen: Seen) -> None:
    reached = trio.Event()
    w.trap(seen, reached.set)
    # The trap is set: from here it falls asleep past it, also when it slept already while this
    # process had to wait for its turn.
    await w.rows("orders", "SELECT 1")
    with trio.fail_after(30):
        await reached.wait()
    await w.execute("orders", "INSERT INTO t VALUES (?)", [moment])


async def test_number_of_awake_databases_stays_within_max_databases(tmp_path: Path) -> None:
    async with single_node(tmp_path, database={"max_databases": 2}) as w:
        await w.execute("a", "CREATE TABLE t (n INT)")
        await w.execute("b", "CREATE TABLE t (n INT)")
        for name in "cab":  # each waits until another one can be evicted
            await w.execute(name, "CREATE TABLE u (n INT)")
        assert len(w.rqliteds()) == 2
