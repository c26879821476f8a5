"""A node has one malloc arena, however it is started, and can return its unused pages."""

from __future__ import annotations

import platform
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import psutil
import pytest

from runtime.cli.spawned.node import command
from tests.launcher import single_node

ARENA_BYTES = 64 << 20


def extra_arenas(maps: str) -> int:
    """Count the arenas beside the main one in the text of ``/proc/PID/maps``. glibc reserves an
    aligned block for each, and leaves its unused end inaccessible."""
    count = 0
    for used, unused in pairwise(line.split() for line in maps.splitlines()):
        start = int(used[0].split("-")[0], 16)
        end = int(unused[0].split("-")[1], 16)
        is_block = start % ARENA_BYTES == 0 and end - start >= ARENA_BYTES
        if is_block and (used[1], unused[1]) == ("rw-p", "---p"):
            count += 1
    return count


def maps_of(pid: int) -> str:
    return Path(f"/proc/{pid}/maps").read_text()


def test_thread_of_an_ordinary_process_gets_an_arena() -> None:
    """This is the control, which shows that :func:`extra_arenas` finds them."""
    program = (
        "from threading import Thread\n"
        "Thread(target=lambda: print(open('/proc/self/maps').read(), end='')).start()"
    )
    maps = subprocess.check_output([sys.executable, "-c", program], env={}, text=True)
    assert extra_arenas(maps) == (1 if platform.libc_ver()[0] == "glibc" else 0)


FRAGMENTED_HEAP = """
import psutil
from runtime.common.machine import heap

buffers = [b"x" * (64 << 10) for _ in range(1000)]
kept = buffers[::50] + buffers[-1:]
del buffers
before = psutil.Process().memory_info().rss
heap.release_free_pages()
print(before - psutil.Process().memory_info().rss)
"""


def test_buffers_that_were_freed_between_live_objects_are_returned_to_the_kernel() -> None:
    released = int(subprocess.check_output([sys.executable, "-c", FRAGMENTED_HEAP]))
    assert released > 50 << 20 or platform.libc_ver()[0] != "glibc"


@pytest.mark.real
async def test_threads_of_a_node_share_one_arena(tmp_path: Path) -> None:
    async with single_node(tmp_path) as node:
        assert psutil.Process(node.pid).num_threads() > 1
        assert extra_arenas(maps_of(node.pid)) == 0, "in a node of the fork server"
        # `torpor start` and `torpor up` both run this command.
        await node.start(start=command)
        assert psutil.Process(node.pid).num_threads() > 1
        assert extra_arenas(maps_of(node.pid)) == 0, "in python -m runtime.node"
