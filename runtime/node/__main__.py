"""Starts a node: ``python -m runtime.node``."""

from __future__ import annotations

import gc
import sys

from runtime.common.machine.loading import lean
from runtime.common.machine.system import require_linux

if __name__ == "__main__":
    require_linux()
    with lean():
        from runtime.node.command import main
    code = main()
    # Freeze all objects. Otherwise the garbage collector would visit all objects of libp2p when the
    # interpreter exits, which takes half a second or more.
    gc.freeze()
    sys.exit(code)
