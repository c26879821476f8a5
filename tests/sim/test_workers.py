"""The process pool loses no seed, whatever happens to a process."""

from __future__ import annotations

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path

import pytest

from sim.search import workers
from sim.search.workers import Verdict, run_all

ROOT = Path(__file__).parent.parent.parent


def fine(seed: int) -> Verdict:
    return Verdict(seed)


def fails_at_five(seed: int) -> Verdict:
    if seed == 5:
        raise ZeroDivisionError("a bug of the simulator")
    return Verdict(seed)


def dies_at_five(seed: int) -> Verdict:
    if seed == 5:
        os._exit(3)
    return Verdict(seed)


def killed_at_five(seed: int) -> Verdict:
    if seed == 5:
        os.kill(os.getpid(), signal.SIGKILL)
    return Verdict(seed)


def by_seed(verdicts: list[Verdict]) -> dict[int, str]:
    found = {verdict.seed: verdict.why for verdict in verdicts}
    assert len(found) == len(verdicts)
    return found


def test_every_seed_runs_exactly_once_across_processes() -> None:
    assert by_seed(list(run_all(fine, range(10, 33), 3))) == dict.fromkeys(range(10, 33), "")


def test_simulator_exception_fails_its_seed_and_names_its_location() -> None:
    found = by_seed(list(run_all(fails_at_five, range(1, 12), 1)))
    why = found.pop(5)
    assert "ZeroDivisionError: a bug of the simulator [test_workers.py:" in why
    assert set(found.values()) == {""}
    assert len(found) == 10


def test_process_that_dies_fails_its_seed_and_the_others_still_run() -> None:
    found = by_seed(list(run_all(dies_at_five, range(1, 12), 2)))
    assert found.pop(5) == "its process ended with 3"
    assert found == dict.fromkeys([*range(1, 5), *range(6, 12)], "")


def test_process_that_is_killed_is_named_with_its_signal() -> None:
    found = by_seed(list(run_all(killed_at_five, range(4, 7), 1)))
    assert found == {4: "", 5: "its process ended with -9, which is signal 9", 6: ""}


def hangs() -> None:
    threading.Event().wait()


def test_process_that_hangs_is_killed() -> None:
    context = multiprocessing.get_context("fork")
    process = context.Process(target=hangs, daemon=True)
    process.start()
    ours, _theirs = context.Pipe()
    worker = workers._Worker(process, ours)
    worker.todo.append(7)
    assert workers._lost(worker, 300.0) == Verdict(7, "no verdict within 300 s: it was killed")
    assert process.exitcode == -signal.SIGKILL


@pytest.mark.slow
def test_ctrl_c_ends_the_search_with_a_summary_and_leaves_no_process() -> None:
    command = [sys.executable, "-m", "sim", "fuzz", "--seeds", "100000", "--jobs", "2"]
    # A shell makes its background jobs ignore SIGINT.
    heeds = partial(signal.signal, signal.SIGINT, signal.default_int_handler)
    before = heeds()
    search = subprocess.Popen(
        command, cwd=ROOT, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    signal.signal(signal.SIGINT, before)
    with search:
        assert search.stdout is not None
        assert search.stdout.readline()  # The search has started.
        os.killpg(search.pid, signal.SIGINT)  # as a terminal does: to every process of the group
        rest = search.stdout.read()
        assert search.wait() == 130
    assert "interrupted before the other" in rest.splitlines()[-1]
    assert "Traceback" not in rest
    left = subprocess.run(
        ["pgrep", "-g", str(search.pid)], capture_output=True, text=True, check=False
    )
    assert left.stdout == ""
