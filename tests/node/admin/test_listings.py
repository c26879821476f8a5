"""Every way to list databases has pages, and gives all of them to a caller that asks for none."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.operations.declaration import PAGE
from runtime.node import execute
from tests.cli.command import answer, torpor
from tests.console.console_world import add_sleepers
from tests.launcher import Node, single_node
from torpor import AsyncClient, Client

NAMES = sorted(f"d{number}" for number in range(execute.NAMES_PAGE + 10))
D10 = [name for name in NAMES if name.startswith("d10")]
assert len(NAMES) > 2 * PAGE


async def over_http(w: Node) -> None:
    async with w.client(app="old") as client:

        async def listed(**parameters: str | int) -> dict[str, object]:
            return (await client.get("/v1/database/list", params=parameters)).json()

        assert await listed() == await listed(limit=len(NAMES)) == {"databases": NAMES}
        assert await listed(limit=1005) == {"databases": NAMES[:1005], "next_cursor": NAMES[1004]}
        assert await listed(cursor=NAMES[1004], limit=1005) == {"databases": NAMES[1005:]}
        assert await listed(prefix="d10", cursor=D10[1]) == {"databases": D10[2:]}
        assert await listed(prefix="../") == {"databases": []}
        for wrong in ({"limit": 0}, {"limit": "x"}, {"limits": 1}, {"cursor": "old/d10"}):
            assert (await listed(**wrong))["status"] == 400
    async with w.client(app="narrow") as client:
        reply = await client.get("/v1/database/list?limit=1")
        assert reply.json() == {"databases": ["d199"], "next_cursor": "d199"}
        reply = await client.get("/v1/database/list?limit=1&cursor=d899")
        assert reply.json() == {"databases": ["d99"], "next_cursor": "d99"}


async def with_the_clients(w: Node) -> None:
    def blocking() -> None:
        with Client("old", [w.gateway], w.keys["old"]) as client:
            assert client.list() == tuple(NAMES)
            assert client.list(prefix="d10", cursor=D10[0], limit=2) == tuple(D10[1:3])

    await trio.to_thread.run_sync(blocking)
    async with AsyncClient("old", [w.gateway], w.keys["old"]) as client:
        assert await client.list(prefix="d10", cursor=D10[0], limit=2) == tuple(D10[1:3])


async def as_an_operator(w: Node) -> None:
    async def listed(*options: str) -> list[str]:
        return [database["name"] for database in await answer(w, "databases", *options)]

    assert await listed() == NAMES
    assert await listed("--cursor", f"old/{NAMES[9]}", "--limit", "300") == NAMES[10:310]
    assert await listed("--app", "old", "--prefix", "d10") == D10
    for cursor in (D10[1], f"old/{D10[1]}"):
        assert await listed("--app", "old", "--prefix", "d10", "--cursor", cursor) == D10[2:]
    assert "write it as APP/NAME" in str(await torpor(w, "databases", "--cursor", "d10"))
    text = (await torpor(w, "databases", "--prefix", "old/d10", "--limit", "2"))[1]
    assert f"next page: --cursor old/{D10[1]}" in text


@pytest.mark.real
@pytest.mark.slow
async def test_R35_R64_listings_take_a_prefix_a_cursor_and_a_limit(tmp_path: Path) -> None:
    async with single_node(tmp_path) as w:
        for name, pattern in (("old", "*"), ("narrow", "*99")):
            made = await answer(w, "key", "create", "--app", "old", "--database", pattern)
            w.keys[name] = made["key"]
        await add_sleepers(w, len(NAMES))
        await over_http(w)
        await with_the_clients(w)
        await as_an_operator(w)
