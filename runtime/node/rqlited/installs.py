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
    """What one process has logged since its last snapshot."""

    repeats: bool = False
    """A follower has rejected entries after it was sent the snapshot."""
    _rejecting: str = ""
    _installed: set[str] = field(factory=set[str])

    def note(self, line: str) -> bool:
        """Note one line of the log, and return whether the leader now sends its snapshot."""
        if rejected := _REJECTED.search(line):
            self._rejecting = rejected[1]
            self.repeats |= self._rejecting in self._installed
        elif self._rejecting and _COMPACTED in line:
            self._installed.add(self._rejecting)
            self._rejecting = ""
            return True
        return False
