"""Overlaps blocking requests, because a bucket in a cloud takes about 100 ms for each."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context, copy_context
from functools import partial
from itertools import count, takewhile
from queue import SimpleQueue
from threading import Semaphore
from typing import TYPE_CHECKING, Final

from trio.lowlevel import start_thread_soon

if TYPE_CHECKING:
    from outcome import Outcome

AT_ONCE: Final = 32
_AHEAD: Final = 8
"""Results may wait for an earlier call, up to this many for each call that may run."""
_WINDOW_S: Final = 2.0
_WINDOW_BYTES: Final = (16 << 20, 64 << 20)
"""No call starts while those in flight have as many bytes as were transferred in ``_WINDOW_S``,
within these bounds. More would only divide a slow link, so that an interruption loses more."""
_BUFFERED_BYTES: Final = 24 << 20
"""A larger object is streamed, and has no more than this in flight."""


def overlapping[T, R](
    work: Callable[[T], R],
    items: Iterable[T],
    size: Callable[[T], int] = lambda _: 0,
    at_once: int = AT_ONCE,
) -> Iterator[R]:
    """Like :func:`map`, but up to ``at_once`` calls run in threads. ``size`` returns the bytes that
    a call transfers. The error of a call is raised only when no other runs any more, so that none
    writes after the caller has released a lock."""
    started = deque[tuple[int, "SimpleQueue[Outcome[R]]"]]()
    slots = Semaphore(at_once)
    began = time.monotonic()
    transferred = 0

    def is_full() -> bool:
        least, most = _WINDOW_BYTES
        window = min(most, max(least, _WINDOW_S * transferred / (time.monotonic() - began)))
        in_flight = sum(min(item_size, _BUFFERED_BYTES) for item_size, _ in started)
        return in_flight >= window or len(started) >= _AHEAD * at_once

    def run(context: Context, item: T) -> R:
        try:
            return context.run(work, item)
        finally:
            slots.release()

    def next_result() -> R:
        nonlocal transferred
        item_size, result = started.popleft()
        transferred += item_size
        try:
            return result.get().unwrap()
        except Exception:
            for _, other in started:
                other.get()
            raise

    for item in items:
        while started and (not started[0][1].empty() or is_full()):
            yield next_result()
        slots.acquire()
        started.append((size(item), SimpleQueue()))
        # Unlike those of a ThreadPoolExecutor, these threads do not delay the process's exit.
        start_thread_soon(partial(run, copy_context(), item), started[-1][1].put)
    while started:
        yield next_result()


def read_ahead(blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield these blocks, none of which may be empty, and produce the next ones in a thread."""
    return takewhile(bool, overlapping(lambda _: next(blocks, b""), count(), at_once=1))
