"""Decides which replica of a database has the newest data, for commands that keep only that one.

Only the Raft logs show that: a member that was cut off may still believe that it leads. The
module imports nothing of the engine, so that the ``torpor`` command loads it quickly.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence


def newest[K](ends: Mapping[K, Sequence[int]]) -> list[K]:
    """Return the replicas with the most up-to-date log (Raft, section 5.4.1), in the given order.

    ``ends`` has the (term, index) of each replica's last entry, or (0, 0) if it has no log. Such a
    replica is never the newest, so the result is empty if none has a log.
    """
    last = max(map(tuple, ends.values()), default=())
    return [key for key, end in ends.items() if tuple(end) == last and any(end)]
