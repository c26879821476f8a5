"""A database with one table, on the shared cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.launcher import Node
from torpor import Client


class Shop:
    def __init__(self, node: Node, client: Client) -> None:
        self.node = node
        self.client = client
        self.database = client.database("shop")
        self.url = f"torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/shop"

    def rows(self) -> list[Any]:
        """The committed rows, in order."""
        return sorted(self.database.query("SELECT * FROM t", consistency="strong").rows)


@pytest.fixture
def shop(three: list[Node]) -> Iterator[Shop]:
    node = three[0]
    with Client(node.app, [node.gateway], node.key) as client:
        client.database("shop").execute("CREATE TABLE t (job, part)", idempotency_key=True)
        yield Shop(node, client)
