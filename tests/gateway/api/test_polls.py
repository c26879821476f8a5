"""Long polls end before a proxy gives up on them, and a rate limit does not end their consumers."""

from __future__ import annotations

import json

import pytest

from runtime.common.channel.frames import Operate
from tests.cli.command import answer
from tests.gateway.gateway_world import gateway
from tests.launcher import Node, blocking
from tests.waits import until
from torpor import Client, Refused

pytestmark = pytest.mark.real


async def test_node_waits_for_at_most_25_s_whatever_the_client_asks_for() -> None:
    async with gateway() as world, world.client() as client:
        for wait in (3, 300):
            await client.get("/v1/admin/database/changed", params={"since": "token", "wait": wait})
        assert [json.loads(poll.arguments)["wait"] for poll in world.engine.of(Operate)] == [3, 25]


def test_rate_limit_only_slows_down_follow_and_live(three: list[Node]) -> None:
    node = three[0]
    # Without retries, the client reports each rejection to the iteration.
    with Client(node.app, [node.gateway], node.key, retry_timeout=0) as client:
        database = client.database("users")

        def use_up_the_rate() -> bool:
            try:
                for _ in range(20):
                    database.query("SELECT 1")
            except Refused as error:
                return error.type == "rate-limited"
            return False

        database.execute("CREATE TABLE t AS SELECT 7 AS n")
        blocking(answer, node, "app", "set", node.app, "--max-rate", "4")
        until(use_up_the_rate)
        assert next(database.live("SELECT n FROM t")).rows == ((7,),)
        until(use_up_the_rate)
        assert [page.database for page in client.follow(forever=False)] == ["users"]
        blocking(answer, node, "app", "set", node.app, "--max-rate", "none")
