"""The garbage collector visits a bounded number of objects, and cycles are still freed."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import gc, weakref
from runtime.node import collector

class Cycle:
    def __init__(self):
        self.me = self

visited = []
gc.callbacks.append(lambda phase, info: phase == "start" and info["generation"] == 2
                    and visited.append(len(gc.get_objects())))
with collector.short_pauses(lambda: 0):
    cycle = Cycle()
    alive = weakref.ref(cycle)
    kept = [[] for _ in range(400_000)]
    del cycle
    print(max(visited), alive() is not None)
    kept += [[] for _ in range(collector.SLACK)]
    print(alive() is not None)
"""


@pytest.mark.slow
def test_R63_full_collection_skips_old_objects_until_too_many_are_frozen() -> None:
    """The test runs in a separate process, because the collector's policy applies to a whole
    process."""
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    visited, frozen, leaked = said.split()
    assert int(visited) < 60_000
    assert (frozen, leaked) == ("True", "False")
