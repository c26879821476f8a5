"""Finds out whether this machine rejects the confinement of a sandbox.

An emulator may report that it has seccomp, and then reject every filter. A real sandbox cannot say
so, because it has no standard error.
"""

from __future__ import annotations

import subprocess
import sys

from runtime.common.confinement import limits, unconfined
from runtime.common.machine.loading import same_release


def rejection() -> str:
    """Confine a new process, and return the error that this causes, or an empty string. This blocks
    until the process has ended."""
    command = [*unconfined.PYTHON, "-m", __name__]
    done = subprocess.run(command, env=same_release(), capture_output=True, text=True, check=False)
    return done.stdout


if __name__ == "__main__":
    try:
        limits.confine(limits.Allowance(memory_bytes=1 << 26))
    except OSError as error:
        sys.stdout.write(str(error))
