"""Progress bars for the commands that may take long.

A bar is drawn on standard error, only at a terminal, and is erased at the end. So the output of a
command is the same with and without it.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from typing import Final, Literal

from torpor.cli.errors import NodeRejected, Unusable
from torpor.cli.output import line

_POLL_S: Final = 1.0


@contextmanager
def progress(
    label: str,
    total: int | None = None,
    *,
    unit: Literal["", "bytes", "items"] = "",
    doing: Callable[[], str] | None = None,
) -> Generator[Callable[[int], None]]:
    """Show a bar and the elapsed time while the block runs.

    Args:
        label: What is happening, such as ``Restoring shop/t-42``.
        total: The amount of work. Without it, the bar only shows that the command is running.
        unit: The unit in which the completed amount is shown. If it is empty, no amount is shown.
        doing: Returns the present step, which is shown after the label. Another thread calls it
            once a second.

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
        ended = threading.Event()

        def poll() -> None:
            # The key may be allowed to run the command, but not to request its progress.
            with suppress(Unusable):
                while doing is not None and not ended.wait(_POLL_S):
                    step = ""
                    with suppress(NodeRejected):
                        step = doing()
                    bar.update(task, description=line(f"{label}: {step}" if step else label))

        threading.Thread(target=poll, daemon=True).start()
        try:
            yield lambda done: bar.advance(task, done)
        finally:
            ended.set()
