"""What a worker sends to the audit log during a flood."""

from __future__ import annotations

import asyncio

from runtime.common.channel.frames import Audited
from runtime.common.requests.calls import Access, Call, Caller
from runtime.gateway.api.auditing import DETAILED, Auditor


def test_R70_flood_is_counted_in_few_entries_and_hides_no_database_or_user() -> None:
    sent: list[Audited] = []

    async def flood() -> None:
        auditor = Auditor(0, sent.append)
        for number in range(5_000):
            auditor.rejected(f"10.0.{number % 50}.{number % 49}")
            caller = Caller("shop", audited_claims=(("sub", "eve" if number == 4_000 else "ada"),))
            call = Call(caller, str(number), "export", b"", 1, 1)
            name = "victim" if number == 4_000 else "own"
            call.accesses.append(Access("export", {"name": name, "at": f"1.{number}"}))
            auditor.ended(call, None)
        auditor.flush()

    asyncio.run(flood())
    for operation in ("authenticate", "export"):
        counts = [entry.count for entry in sent if entry.operation == operation]
        assert sum(counts) == 5_000
        assert len(counts) <= 2 * DETAILED + 2
    assert any(b"victim" in entry.arguments and b"eve" in entry.arguments for entry in sent)
