"""In which order the bytes of waiting connections are parsed (F287)."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

from attrs import frozen

from runtime.gateway.edge.intake import SLICE, Intake, Turns


@frozen
class Reader:
    name: str
    parsed: list[str]
    costly: bool = False
    stranger: bool = False

    def appetite(self) -> int:
        return SLICE

    def parse(self, data: bytes) -> None:
        self.parsed.append(self.name)


def test_F287_connections_with_a_key_come_first_and_costly_ones_last() -> None:
    parsed: list[str] = []

    async def crowd() -> None:
        turns, transport = Turns(), Mock(is_closing=lambda: False)
        while turns.left():
            pass  # others have used this turn
        for reader in (
            Reader("costly", parsed, costly=True),
            Reader("stranger", parsed, stranger=True),
            Reader("key", parsed),
        ):
            Intake(transport, reader, turns).receive(b"GET")
        assert not parsed
        await asyncio.sleep(0)

    asyncio.run(crowd())
    assert parsed == ["key", "stranger", "costly"]
