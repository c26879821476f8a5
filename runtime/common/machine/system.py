"""Checks that this operating system can run a node.

Call this before importing the node, because its modules use interfaces that only Linux has."""

from __future__ import annotations

import platform
import sys


def require_linux() -> None:
    """Print an error and exit with status 2, unless the operating system is Linux."""
    system = platform.system()
    if system != "Linux":
        sys.stderr.write(
            f"torpor: a node needs Linux, and this system is {system}; "
            "run it in a container or a virtual machine\n"
        )
        sys.exit(2)
