"""A new process closes what it has inherited, with work that does not depend on its limit."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import os
import resource
from runtime.common.machine import descriptors

_, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
for descriptor in (3, 50, 51, limit - 1):
    os.dup2(1, descriptor)
# A descriptor stays open when the limit falls below it.
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))

descriptors.close_all(kept={1, 50})
paths = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
print(*[os.path.basename(path) for path in paths if os.path.lexists(path)])
"""


def test_only_the_kept_descriptors_stay_open() -> None:
    """Closing each number up to the limit would miss the highest one."""
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)

    assert output.split() == ["1", "50"]
