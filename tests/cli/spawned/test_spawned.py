"""Inspecting a node from outside: a child that exits meanwhile is skipped, and is no error."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator

import psutil
import pytest

from runtime.cli.spawned.node import children

SLEEPS = (sys.executable, "-c", "import time; time.sleep(600)", "a-sleeper")


@pytest.fixture
def sleepers() -> Iterator[list[subprocess.Popen[bytes]]]:
    started = [subprocess.Popen(SLEEPS) for _ in range(2)]
    yield started
    for process in started:
        process.kill()
        process.wait()


def test_child_processes_are_found_by_their_command_line(
    sleepers: list[subprocess.Popen[bytes]],
) -> None:
    assert {child.pid for child in children(os.getpid(), "a-sleeper")} == {
        process.pid for process in sleepers
    }
    assert children(os.getpid(), "no-such-program") == []


def test_a_child_that_ends_between_being_listed_and_inspected_is_skipped(
    sleepers: list[subprocess.Popen[bytes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = psutil.Process().children()
    ended, living = sleepers
    ended.kill()
    ended.wait()
    monkeypatch.setattr(psutil.Process, "children", lambda _self: listed)
    with pytest.raises(psutil.NoSuchProcess):
        next(child for child in listed if child.pid == ended.pid).name()
    assert [child.pid for child in children(os.getpid(), "a-sleeper")] == [living.pid]
