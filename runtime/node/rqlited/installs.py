"""Notices, from a leader's log lines, a follower that is sent the same snapshot for ever.

hashicorp/raft 1.7 compares an AppendEntries request with the follower's snapshot only while no
entry follows that. So if the first entries after an InstallSnapshot arrive twice, the follower
rejects the second request, and the leader falls back to the same snapshot again. The duplicate
usually comes from the replicator of a removed voter that had the same address. A newer snapshot
ends the loop."""

from __future__ import annotations

import re
from typing import Final

from attrs import define, field

_REJECTED: Final = re.compile(r'appendEntries rejected, sending older logs: peer="\{\w+ (\S+) ')
_COMPACTED: Final = "failed to get log: index="


@define(eq=False)
class Installs:
    """Follows the log lines of one rqlited since its last snapshot, to notice that it is sending
    that snapshot to the same follower again and again."""

    repeats: bool = False
    """Whether a follower has rejected entries even after it was sent the snapshot. The leader then
    needs a newer snapshot."""
    _rejecting: str = ""
    """The node id of the follower that has last rejected entries, until it is sent the snapshot."""
    _installed: set[str] = field(factory=set[str])
    """The node ids of the followers that have been sent the snapshot."""

    def note(self, line: str) -> bool:
        """Process one line of rqlited's stderr. Returns whether the line shows that this leader is
        about to send its snapshot to a follower."""
        if rejected := _REJECTED.search(line):
            self._rejecting = rejected[1]
            self.repeats |= self._rejecting in self._installed
        elif self._rejecting and _COMPACTED in line:
            self._installed.add(self._rejecting)
            self._rejecting = ""
            return True
        return False
