"""Progress bars for the commands that may take long.

A bar is drawn on standard error, only at a terminal, and is erased at the end. So the output of a
command is the same with and without it. Work that may take hours can print lines to a log instead.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Final, Literal

from torpor.cli.errors import NodeRejected, Unusable
from torpor.cli.output import echo, line

_POLL_S: Final = 1.0
_LOG_S: Final = 10.0


@contextmanager
def progress(
    label: str,
    total: int | None = None,
    *,
    unit: Literal["", "bytes", "items"] = "",
    doing: Callable[[], str] | None = None,
    logs: bool = False,
) -> Generator[Callable[[int], None]]:
    """Show a bar, the elapsed time and the remaining time while the block runs.

    Args:
        label: What is happening, such as ``Restoring shop/t-42``.
        total: The amount of work. Without it, the bar only shows that the command is running.
        unit: The unit in which the completed amount is shown. If it is empty, no amount is shown.
        doing: Returns the present step, which is shown after the label. Another thread calls it
            once a second.
        logs: Whether to print a line every ten seconds if there is no terminal.

    Yields:
        A function that takes the amount of work done since its last call.
    """
    is_terminal = sys.stderr.isatty()
    if not (is_terminal or logs):
        yield lambda _amount: None
        return
    # rich is imported only here, so that scripts do not wait for it to load.
    from rich import progress as bars

    from torpor.cli.screen import Screen

    amount = {"": [], "bytes": [bars.DownloadColumn()], "items": [bars.MofNCompleteColumn()]}[unit]
    columns = [bars.TextColumn("{task.description}", markup=False), bars.BarColumn(), *amount]
    with bars.Progress(
        *columns,
        bars.TimeElapsedColumn(),
        *([bars.TimeRemainingColumn()] if total else []),
        console=Screen(stderr=True),
        transient=True,
        redirect_stdout=False,
        disable=not is_terminal,
    ) as bar:
        task = bar.add_task(line(label), total=total)
        ended = threading.Event()

        def poll() -> None:
            # The key may be allowed to run the command, but not to request its progress.
            with suppress(Unusable):
                while doing is not None and not ended.wait(_POLL_S):
                    step = ""
                    with suppress(NodeRejected):
                        step = doing()
                    bar.update(task, description=line(f"{label}: {step}" if step else label))

        def log() -> None:
            (state,) = bar.tasks
            while not ended.wait(_LOG_S):
                seconds = state.time_remaining
                left = f", {timedelta(seconds=seconds)} left" if seconds else ""
                echo(f"{label}: {state.percentage:.0f} %{left}" if total else label, err=True)

        threading.Thread(target=poll if is_terminal else log, daemon=True).start()
        try:
            yield lambda done: bar.advance(task, done)
        finally:
            ended.set()
