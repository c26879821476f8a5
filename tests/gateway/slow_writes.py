"""Writes that take long, and how many of them are under way."""

from __future__ import annotations

import httpx
import trio

from runtime.gateway.frames import Used
from tests.gateway.gateway_world import (
    Rqlited,
    World,
)

SLOW_WRITE = "INSERT INTO big SELECT a.n FROM small a, small b WHERE hex(a.n * b.n) LIKE '%3737'"


async def counted(rqlited: Rqlited, beyond: int = -1) -> int:
    """Executions that rqlited has begun, once they are more than ``beyond``."""
    count = -1
    async with httpx.AsyncClient() as client:
        with trio.fail_after(15):
            while count <= beyond:
                answer = await client.get(f"{rqlited.url}/debug/vars")
                count = int(answer.json()["http"]["executions"])
    return count


async def in_flight(world: World) -> Used:
    """The first report that a query has passed a door."""
    return await world.keeper.until(
        lambda: next((u for u in world.keeper.of(Used) if u.in_flight), None)
    )


async def slow_write_tables(rqlited: Rqlited) -> None:
    """``small`` has so many rows that :data:`SLOW_WRITE` takes a second or more for their pairs."""
    async with httpx.AsyncClient(base_url=rqlited.url, timeout=30) as raw:
        rows = ", ".join(f"({n})" for n in range(2_500))
        for sql in (
            "CREATE TABLE small (n)",
            "CREATE TABLE big (n)",
            f"INSERT INTO small VALUES {rows}",
        ):
            answer = await raw.post("/db/execute", json=[[sql]])
            assert "error" not in answer.text
