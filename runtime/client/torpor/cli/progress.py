"""Progress bars for the commands that may take long.

A bar is drawn on standard error, only at a terminal, and is erased at the end. So the output of a
command is the same with and without it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Literal

from torpor.cli.output import line


@contextmanager
def progress(
    label: str, total: int | None = None, *, unit: Literal["", "bytes", "items"] = ""
) -> Generator[Callable[[int], None]]:
    """Show a bar and the elapsed time while the block runs.

    Args:
        label: What is happening, such as ``Restoring shop/t-42``.
        total: The amount of work. Without it, the bar only shows that the command is running.
        unit: How the amount that is done is shown beside the bar. Empty: not at all.

    Yields:
        A function that takes the amount of work done since its last call.
    """
    if not sys.stderr.isatty():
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
        console=Screen(stderr=True),
        transient=True,
        redirect_stdout=False,
    ) as bar:
        task = bar.add_task(line(label), total=total)
        yield lambda done: bar.advance(task, done)
