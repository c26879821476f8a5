"""Gives the nodes of the soak test short Raft logs. Python imports this file at its start if the
folder is in PYTHONPATH.

These limits are not settings, because no user needs to change them. With their real values, the
soak's busiest tenant would need hours until a snapshot first removes an entry from its log.
"""

import sys

if "runtime.node" in sys.orig_argv:
    from runtime.common.machine.loading import lean

    with lean():
        from runtime.node.rqlited import raft_log
        from runtime.node.rqlited.supervisor import Supervisor

    # A snapshot is due after about 16 small writes, and keeps this many entries.
    defaults = Supervisor.__init__.__kwdefaults__
    assert defaults is not None
    defaults["long_log"] = 128 << 10
    raft_log.KEPT = 32
