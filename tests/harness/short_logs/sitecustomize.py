"""Gives the nodes of the soak test short Raft logs and small caches. Python imports this file at its
start if the folder is in PYTHONPATH.

These limits are not settings, because no user needs to change them. With their real values, the
soak's busiest tenant would need hours until a snapshot first removes an entry from its log. The
caches would keep filling for most of the run, which would look like a leak, and could hide one.
"""

import sys
from functools import lru_cache

if "runtime.node" in sys.orig_argv:
    from runtime.common.machine.loading import lean

    with lean():
        from protocol import turn
        from runtime.node.history import segment
        from runtime.node.rqlited import raft_log
        from runtime.node.rqlited.supervisor import Supervisor

    # A snapshot is due after about 16 small writes, and keeps this many entries.
    defaults = Supervisor.__init__.__kwdefaults__
    assert defaults is not None
    defaults["long_log"] = 128 << 10
    raft_log.KEPT = 32

    # The cache of parsed file names, and each database's latest decisions.
    segment._parse = lru_cache(1024)(segment._parse.__wrapped__)  # pyright: ignore[reportPrivateUsage]
    turn.DECISIONS_KEPT = 5
