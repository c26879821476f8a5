"""Limits how many of a node's replicas a monitor checks at a time.

A round that began all its checks together would fill the event loop and the threads, and the
engine would wait behind it. Here a busy node takes longer for a round instead."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

AT_ONCE: Final = 8
"""How many checks run concurrently by default. It is more than one, so that an rqlited that hangs
does not delay the checks of the others."""
_SLICE_S: Final = 0.001
"""A series of checks that never block yields to other tasks after this many seconds. Yielding after
each check would cost more than most checks do."""


async def visit[T](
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
