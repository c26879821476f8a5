"""A worker's cache of past states."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import msgspec

from runtime.common.operations import history as operations
from runtime.common.requests.calls import Call, Caller
from runtime.gateway.api.past import Past


class Node:
    """Responds to a worker with files whose text is their incarnation and position."""

    def __init__(self, directory: Path) -> None:
        self.incarnations = {"t-1": "first", "t-2": "second"}
        self.built = 0
        self._file = directory / "past"

    async def on_database(self, operation: Any, call: Call, given: Any, *_: str) -> bytes:
        incarnation = self.incarnations[given.database]
        if operation is operations.RESOLVE:
            return msgspec.json.encode(operations.Resolved(incarnation, given.at))
        self.built += 1
        self._file.write_text(f"{incarnation} at {given.at}")
        return msgspec.json.encode(operations.PastFile(str(self._file)))


def test_cached_past_is_never_served_for_another_database_or_position(tmp_path: Path) -> None:
    """Positions are small numbers, so the tenants of an application have the same ones."""
    node = Node(tmp_path)
    past = Past(node)
    call = Call(Caller("shop"), "id", "query", b"", 60, 1e12)
    with asyncio.Runner() as runner:

        def read(name: str, at: str) -> str:
            source = runner.run(past.source(call, name, at))
            return Path(source.paths[0]).read_text()

        assert read("t-1", "1.5") == read("t-1", "1.5") == "first at 1.5"
        assert node.built == 1
        assert read("t-2", "1.5") == "second at 1.5"
        assert read("t-2", "1.6") == "second at 1.6"
        node.incarnations["t-2"] = "recreated"
        assert read("t-2", "1.6") == "recreated at 1.6"
