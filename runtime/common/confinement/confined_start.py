"""Starts programs under a Landlock confinement.

A thread's confinement is irreversible and inherited. So each start uses a throwaway thread, which
confines itself and then spawns the child. The child never runs unconfined."""

from __future__ import annotations

import contextlib
import subprocess
import threading
from collections.abc import Callable, Sequence
from typing import Any, cast

import trio

from runtime.common.confinement.landlock import Confinement, restrict
from runtime.common.machine import priority


async def open_process(
    confinement: Confinement | None,
    command: Sequence[str],
    *,
    timer_slack: float = 0.0,
    prepare: Callable[[], None] = lambda: None,
    **options: Any,
) -> trio.Process:
    """Like :func:`trio.lowlevel.open_process`, but the process is confined, unless ``confinement``
    is None. Its timers may expire ``timer_slack`` seconds late. ``prepare`` is called first in the
    throwaway thread. ``options`` are those of :class:`subprocess.Popen`, except that no pipes can
    be made. Not cancellable. Raises OSError, also when the kernel rejects the confinement."""
    done = trio.Event()
    token = trio.lowlevel.current_trio_token()
    outcome: list[subprocess.Popen[bytes] | BaseException] = []

    def work() -> None:
        try:
            prepare()
            if confinement is not None:
                restrict(confinement)
            if timer_slack:
                priority.set_timer_slack(timer_slack)
            outcome.append(cast("subprocess.Popen[bytes]", subprocess.Popen(command, **options)))
        except BaseException as error:  # noqa: BLE001  raised again below, in the calling task
            outcome.append(error)
        finally:
            token.run_sync_soon(done.set)

    # Do not use one of trio's threads, because those are reused, and would stay confined for ever.
    thread = threading.Thread(target=work, name="spawn")
    with trio.CancelScope(shield=True):
        thread.start()
        await done.wait()
    thread.join()
    (result,) = outcome
    if isinstance(result, BaseException):
        raise result
    # This is what open_process does with the Popen that it makes in a thread of trio's.
    return trio.Process._create(result, None, None, None)  # pyright: ignore[reportPrivateUsage]


def runs(confinement: Confinement, command: Sequence[str], within: float) -> bool:
    """Run ``command`` under ``confinement``, and return whether it exits with status 0 in at most
    ``within`` seconds. This blocks until the program has ended."""
    exit_codes: list[int] = []

    def work() -> None:
        # Either error counts as a program that fails.
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            restrict(confinement)
            completed = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=within,
                check=False,
            )
            exit_codes.append(completed.returncode)

    thread = threading.Thread(target=work, name="spawn")
    thread.start()
    thread.join()
    return exit_codes == [0]
