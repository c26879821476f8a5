"""Judges seeds in several processes.

No seed is lost silently. When a process dies or gives no verdict for too long, that is the failure
of the very seed that it was playing, and another process takes the seeds after it. After Ctrl-C,
all verdicts until then still count.
"""

from __future__ import annotations

import gc
import multiprocessing
import signal
import time
from collections import deque
from collections.abc import Callable, Generator
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Final, cast

from attrs import Factory, define, frozen

from sim.violation import place

TIMEOUT: Final = 300.0
"""A process is killed after so many seconds without a verdict; a seed takes a tenth of a second."""
BATCH: Final = 4
"""How many seeds a process gets at once: enough to keep it busy, few enough for all to end
together."""


@frozen
class Verdict:
    """The outcome of one seed. ``why`` it failed, or empty. ``paths``: which rare paths it took,
    and how often (``sim.world.paths``)."""

    seed: int
    why: str = ""
    events: int = 0
    paths: dict[str, int] = Factory(dict[str, int])


Runner = Callable[[int], Verdict]


def tune_gc() -> None:
    """Let Python's garbage collector run rarely. A run allocates millions of small values and
    hardly any cycles, and looking for cycles after every 700 values costs a tenth of the time. The
    modules and classes that exist by now stay."""
    gc.freeze()
    gc.set_threshold(200_000, 20, 50)


def _run_guarded(run_seed: Runner, seed: int) -> Verdict:
    try:
        return run_seed(seed)
    except Exception as error:  # noqa: BLE001 (whatever the simulator raises is a failure of this seed, and no other's)
        return Verdict(
            seed, f"the simulator itself failed: {type(error).__name__}: {error} [{place(error)}]"
        )


def _work(pipe: Connection, run_seed: Runner, inherited: list[Connection]) -> None:
    """The loop of one process: judge seeds until no more arrive. ``inherited`` are the parent's
    ends of all pipes, which a fork has copied. They are closed here, because otherwise this process
    would not notice the end of the parent."""
    for other in inherited:
        other.close()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes; the parent decides
    tune_gc()
    try:
        while True:
            for seed in cast("list[int]", pipe.recv()):
                pipe.send(_run_guarded(run_seed, seed))
    except (EOFError, BrokenPipeError):
        return  # the parent has ended


@define(eq=False)
class _Worker:
    process: BaseProcess
    pipe: Connection
    todo: deque[int] = Factory(deque[int])
    """Seeds that it has got and not judged yet. The first one is the one that it plays."""
    last_result_at: float = Factory(time.monotonic)


def run_all(
    run_seed: Runner, seeds: range, jobs: int, timeout: float = TIMEOUT
) -> Generator[Verdict]:
    """The verdicts of all seeds, in the order in which they are made. Closing the iterator ends the
    processes."""
    context = multiprocessing.get_context("fork")
    waiting = deque(seeds)
    workers: list[_Worker] = []

    def start() -> None:
        ours, theirs = context.Pipe()
        inherited = [ours, *(worker.pipe for worker in workers)]
        process = context.Process(target=_work, args=(theirs, run_seed, inherited), daemon=True)
        process.start()
        theirs.close()
        workers.append(_Worker(process, ours))
        _feed(workers[-1], waiting)

    try:
        for _ in range(min(jobs, len(seeds))):
            start()
        while workers:
            ready = wait([worker.pipe for worker in workers], timeout=1.0)
            for worker in tuple(workers):
                late = time.monotonic() - worker.last_result_at > timeout
                if worker.pipe not in ready and not late:
                    continue
                verdict = None if worker.pipe not in ready else _receive(worker, waiting)
                if verdict is None:
                    verdict = _lost(worker, timeout)
                    workers.remove(worker)
                    waiting.extendleft(reversed(worker.todo))
                    if waiting:
                        start()
                yield verdict
            for worker in [one for one in workers if not one.todo]:
                worker.pipe.close()
                worker.process.join()
                workers.remove(worker)
    finally:
        for worker in workers:
            worker.process.terminate()
            worker.process.join()


def _feed(worker: _Worker, waiting: deque[int]) -> None:
    batch = [waiting.popleft() for _ in range(min(BATCH, len(waiting)))]
    if batch:
        worker.todo.extend(batch)
        worker.pipe.send(batch)


def _receive(worker: _Worker, waiting: deque[int]) -> Verdict | None:
    """The next verdict of a process; None when it is gone."""
    try:
        verdict = cast("Verdict", worker.pipe.recv())
    except (EOFError, ConnectionResetError):
        return None
    worker.last_result_at = time.monotonic()
    worker.todo.popleft()
    if len(worker.todo) < BATCH // 2:
        _feed(worker, waiting)
    return verdict


def _lost(worker: _Worker, timeout: float) -> Verdict:
    """The process is dead, or gives no verdict: blame the seed that it was playing."""
    worker.process.join(1.0)
    code = worker.process.exitcode
    if code is None:
        worker.process.kill()
        worker.process.join()
        why = f"no verdict within {timeout:.0f} s: it was killed"
    else:
        why = (
            f"its process ended with {code}, which is signal {-code}"
            if code < 0
            else f"its process ended with {code}"
        )
    return Verdict(worker.todo.popleft(), why)
