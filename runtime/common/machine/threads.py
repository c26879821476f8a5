"""Runs blocking work beside the node's event loop.

Like the clocks (:mod:`runtime.common.machine.clock`), the threads are a parameter of the task that
uses them, so a simulation can decide when each piece of work runs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

import trio


class Threads(NamedTuple):
    """An implementation of :func:`run` and :func:`check_cancelled`."""

    run: Callable[..., Awaitable[Any]]
    check_cancelled: Callable[[], None]


_OF_TRIO: Final = Threads(trio.to_thread.run_sync, trio.from_thread.check_cancelled)
CURRENT: Final = ContextVar("threads", default=_OF_TRIO)


async def run[*Arguments, T](
    work: Callable[[*Arguments], T],
    *arguments: *Arguments,
    limiter: trio.CapacityLimiter | None = None,
    abandon_on_cancel: bool = False,
) -> T:
    """Call ``work`` in a thread, and return its result. The options are those of
    :func:`trio.to_thread.run_sync`."""
    return await CURRENT.get().run(
        work, *arguments, limiter=limiter, abandon_on_cancel=abandon_on_cancel
    )


def check_cancelled() -> None:
    """Raise :class:`trio.Cancelled` if the task that has called :func:`run` was cancelled. Call
    this from the function that runs in the thread."""
    CURRENT.get().check_cancelled()
