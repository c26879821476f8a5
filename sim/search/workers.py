"""A process pool for seeds that never loses one silently.

If a process dies or hangs, the seed that it was running fails, and a new process takes over its
other seeds. After Ctrl-C the verdicts so far still count. The pools of the standard library offer
neither of these.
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
"""A process that returns no result for this many seconds counts as hung, and is killed. A seed
usually takes about 0.1 s."""
BATCH: Final = 4
"""How many seeds a process gets at once. That is enough to keep it busy, and few enough for all
processes to finish at about the same time."""


@frozen
class Verdict:
    """The result of one seed. ``why`` is the reason for its failure, and is empty if it passed.
    ``events`` is the number of simulated events, and ``paths`` has the counts for the coverage
    report (``sim.world.paths``)."""

    seed: int
    why: str = ""
    events: int = 0
    paths: dict[str, int] = Factory(dict[str, int])


Runner = Callable[[int], Verdict]


def tune_gc() -> None:
    """Make garbage collection rare. A run allocates millions of small objects but few cycles, and
    the default threshold costs a tenth of its time."""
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
    """Run seeds in a child process until the pipe closes. ``inherited`` are the parent's ends of
    the pipes, which the fork has copied. They must be closed, or this process would never see
    EOF."""
    for other in inherited:
        other.close()
    # Ctrl-C reaches all processes. Ignore it here, so that the parent decides when to stop.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    tune_gc()
    try:
        while True:
            for seed in cast("list[int]", pipe.recv()):
                pipe.send(_run_guarded(run_seed, seed))
    except EOFError, BrokenPipeError:
        # The parent has closed the pipe, or has exited.
        return


@define(eq=False)
class _Worker:
    process: BaseProcess
    pipe: Connection
    todo: deque[int] = Factory(deque[int])
    """The seeds that the process has not finished. It is running the first of them."""
    last_result_at: float = Factory(time.monotonic)


def run_all(
    run_seed: Runner, seeds: range, jobs: int, timeout: float = TIMEOUT
) -> Generator[Verdict]:
    """Yield ``run_seed(seed)`` for all seeds, from ``jobs`` processes, in order of completion.
    ``timeout`` is in seconds for each seed. Closing the generator ends the processes."""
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
            for worker in [worker for worker in workers if not worker.todo]:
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
    """Return the next verdict of a process, or None if the process has exited. Send it more seeds
    when it has few left."""
    try:
        verdict = cast("Verdict", worker.pipe.recv())
    except EOFError, ConnectionResetError:
        return None
    worker.last_result_at = time.monotonic()
    worker.todo.popleft()
    if len(worker.todo) < BATCH // 2:
        _feed(worker, waiting)
    return verdict


def _lost(worker: _Worker, timeout: float) -> Verdict:
    """Return the failing verdict for the seed that a dead or hung process was running. A hung
    process is killed first."""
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
