"""The client leases of one database, for which its writer has to wait.

A *client lease* is the promise to a client's page cache that the database will not change for a few
milliseconds. The client counts that time from before it sent its request, and the writer from the
request's arrival, so only the rates of their clocks matter. Nobody is called back, so a client that
hangs delays a write no longer than any other.

See ``specs/design/page-cache.md``.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

from runtime.common.machine import clock

_TIMER_S: Final = 0.001
"""The resolution of the event loop's timers. A shorter sleep would return at once."""


class ClientLeases:
    """The leases that may be running. A writer's last for ``seconds``, and those of a sealed
    replica for ``sealed_seconds``. Create this after the database's wake."""

    def __init__(self, seconds: float, sealed_seconds: float) -> None:
        self.seconds: Final = seconds
        self._ends: dict[int, float] = {}
        """When the lease of each holder ends."""
        # No replica has been read as sealed since the database has had a leader (P35).
        self._inherited_end = clock.monotonic() + sealed_seconds

    def grant(self, holder: int, arrived: float) -> float:
        """Record a lease for the request of ``holder`` that arrived at this time, and return its
        length from then on. It ends ``seconds`` from now, unless the read has taken even longer."""
        self._forget_expired()
        length = self.seconds + min(clock.monotonic() - arrived, self.seconds)
        # The requests of a holder's threads may overtake each other.
        self._ends[holder] = max(self._ends.pop(holder, -math.inf), arrived + length)
        return length

    def release(self, holder: int) -> None:
        """Forget the lease of a holder that has promised never to use it again."""
        self._ends.pop(holder, None)

    def inherit(self) -> None:
        """Assume that an earlier writer grants the longest lease to a read that has just arrived.
        Call this after a takeover, which every later read will see."""
        self._inherited_end = max(self._inherited_end, clock.monotonic() + 2 * self.seconds)

    async def wait(self) -> None:
        """Wait until all leases have ended. The caller must prevent new ones."""
        while True:
            left = max([self._inherited_end, *self._ends.values()]) - clock.monotonic()
            if left <= 0:
                return
            await asyncio.sleep(max(left, _TIMER_S))

    def _forget_expired(self) -> None:
        now = clock.monotonic()
        while self._ends and self._ends[oldest := next(iter(self._ends))] <= now:
            del self._ends[oldest]
