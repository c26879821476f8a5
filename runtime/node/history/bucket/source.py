"""The bucket as one more source of histories, tried after the members."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio
from cachetools import FIFOCache

from runtime.common.machine import threads
from runtime.node.history.bucket.objects import Missing
from runtime.node.history.bucket.prefix import Listing, Prefix
from runtime.node.history.segment import Segment

_LISTINGS: Final = 64
_THREADS: Final = 32
_limiter = trio.lowlevel.RunVar[trio.CapacityLimiter]("bucket threads")


async def thread[T](work: Callable[..., T], *arguments: object) -> T:
    """Run a blocking call to the bucket in a thread, and return its result. The threads have their
    own pool, so a hanging bucket cannot take those that supervise rqlited. On cancellation the
    thread is abandoned, so it cannot delay the node's shutdown."""
    try:
        limiter = _limiter.get()
    except LookupError:
        _limiter.set(limiter := trio.CapacityLimiter(_THREADS))
    return await threads.run(work, *arguments, limiter=limiter, abandon_on_cancel=True)


class BucketSource:
    """Lists and downloads the segments of histories in the bucket. It implements
    :class:`runtime.node.history.peers.Source`."""

    def __init__(self, prefix: Prefix) -> None:
        self.prefix = prefix
        self._listings = FIFOCache[str, Listing](_LISTINGS)

    async def segments(self, history: str) -> list[Segment]:
        return [*await self._list(history)]

    async def download(self, history: str, segment: Segment, path: Path) -> None:
        copies = self._listings.get(history, {}).get(segment)
        if not (copies := copies or (await self._list(history)).get(segment)):
            raise Missing(f"the bucket no longer has the segment {segment.name}")
        await thread(self.prefix.get, copies, path)

    async def _list(self, history: str) -> Listing:
        # Include objects that were unreadable before, because such an object may be the only copy,
        # and an operator may have repaired it.
        listing = self._listings[history] = await thread(self.prefix.listing, history, True)
        return listing
