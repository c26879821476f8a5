"""The parse budget decides in which order the bytes of waiting connections are parsed."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

from attrs import frozen

from runtime.gateway.edge.parse_budget import SLICE, InputBuffer, ParseBudget


@frozen
class Reader:
    name: str
    parsed: list[str]
    costly: bool = False
    anonymous: bool = False

    def parse_size(self) -> int:
        return SLICE

    def parse(self, data: bytes) -> None:
        self.parsed.append(self.name)


def test_authenticated_connections_are_parsed_first_and_costly_ones_last() -> None:
    parsed: list[str] = []

    async def crowd() -> None:
        budget, transport = ParseBudget(), Mock(is_closing=lambda: False)
        while budget.left():
            pass  # others have used this budget
        for reader in (
            Reader("costly", parsed, costly=True),
            Reader("anonymous", parsed, anonymous=True),
            Reader("key", parsed),
        ):
            InputBuffer(transport, reader, budget).receive(b"GET")
        assert not parsed
        await asyncio.sleep(0)

    asyncio.run(crowd())
    assert parsed == ["key", "anonymous", "costly"]
