"""Starts one gateway worker. Only the node does this.

The command is ``python -m runtime.gateway.worker --channel FD --listen FD [--internal FD]``.
``--internal`` is the listening socket for the gateways of other nodes."""

from __future__ import annotations

import sys

from runtime.common.machine.loading import lean

if __name__ == "__main__":
    with lean():
        from runtime.gateway.main import main
    sys.exit(main())
