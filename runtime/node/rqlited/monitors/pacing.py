"""Paces a monitor's round over the replicas of its node.

A round that began all its checks together would fill the event loop and the threads, and the
engine would wait behind it. Here a busy node takes longer for a round instead."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

T = TypeVar("T")

AT_ONCE: Final = 8
"""Several checks run concurrently, so that an rqlited that hangs does not delay the others."""
_SLICE_S: Final = 0.001
"""Checks that do not wait for anything yield to other tasks after this long. To yield after each
would cost more than most of them do."""


async def visit(
    items: Sequence[T], check: Callable[[T], Awaitable[None]], *, at_once: int = AT_ONCE
) -> None:
    """Call ``check`` for each item, with at most ``at_once`` calls in progress."""
    queue = iter(items)

    async def work() -> None:
        yielded_at = trio.current_time()
        for item in queue:
            await check(item)
            if trio.current_time() - yielded_at >= _SLICE_S:
                await trio.lowlevel.checkpoint()
                yielded_at = trio.current_time()

    async with trio.open_nursery() as nursery:
        for _ in range(min(at_once, len(items))):
            nursery.start_soon(work)
