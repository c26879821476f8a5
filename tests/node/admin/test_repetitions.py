"""A repeated operation shares the outcome of the first, unless that has failed or is too old."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from protocol.cluster import keys
from protocol.wire.records import ApiKey
from runtime.common.channel.frames import Operate
from runtime.common.operations.declaration import Rejected
from runtime.node.admin import repetitions
from runtime.node.admin.repetitions import Repetitions
from tests.protocol.solo import Solo


def request(key: str = "once") -> Operate:
    caller = ("0123abcd", "shop", "admin", "*")
    return Operate(0, 1, "key create", b"{}", caller, "", 0.0, "", key, "credential")


async def secret() -> bytes:
    return b"secret"


async def failing() -> bytes:
    await trio.sleep(0.01)
    raise Rejected("it has failed")


async def test_failure_is_shared_with_a_running_repetition_but_not_kept() -> None:
    service = Repetitions(Solo().node.state)

    async def first() -> None:
        with pytest.raises(Rejected, match="it has failed"):
            await service.once(request(), failing)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(first)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(Rejected, match="it has failed"):
            await service.once(request(), secret)
    assert await service.once(request(), secret) == b"secret"


async def test_result_is_withheld_from_a_caller_whose_key_was_revoked() -> None:
    state = Solo().node.state
    service = Repetitions(state)
    await service.once(request(), secret)
    assert await service.once(request(), failing) == b"secret"
    keys.load(state, [ApiKey("0123abcd", bytes(32), "shop", "admin", 0, "", "aa", revoked=True)])
    with pytest.raises(Rejected, match="was revoked"):
        await service.once(request(), failing)


@pytest.mark.parametrize(("limit", "value"), [("RESULTS", 1), ("KEPT_S", 0)])
async def test_results_are_bounded_in_number_and_time(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(repetitions, limit, value)
    service = Repetitions(Solo().node.state)
    await service.once(request(), secret)
    await service.once(request("next"), secret)
    with pytest.raises(Rejected, match="it has failed"):
        await service.once(request(), failing)
