"""Writes to a database until its limit refuses them, or until there is room again."""

from __future__ import annotations

import trio

from tests.gateway.gateway_world import kind_of
from tests.launcher import POLL_INTERVAL, Node

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, b)"
INSERT = "INSERT INTO t(b) VALUES (zeroblob(100000))"


async def until(w: Node, database: str, sql: str, outcome: str) -> int:
    """Write again and again until this is the outcome; how often it was another one. What is
    written shows in the sizes only at the next check. So the writes have pauses: otherwise a fast
    machine would write much more than the limit, and dropping one table would not make room."""
    for n in range(1000):
        reply = await w.post("exec", database, sql)
        if outcome == ("done" if reply.status_code == 200 else kind_of(reply)):
            return n
        await trio.sleep(POLL_INTERVAL)
    raise AssertionError(f"never {outcome}")
