"""Chooses where the results of SQL are printed."""

from __future__ import annotations

import sys
from typing import IO, Any, Protocol


class Output(Protocol):
    """Where results are printed: a :class:`torpor.cli.screen.Screen`, or a :class:`Pipe`."""

    @property
    def file(self) -> IO[str]: ...

    @property
    def is_terminal(self) -> bool: ...

    def print(self, *objects: Any, style: Any = None, soft_wrap: Any = None) -> None: ...


class Pipe:
    """Standard output, if it is no terminal. A script that prints no table never loads rich."""

    is_terminal = False

    @property
    def file(self) -> IO[str]:
        return sys.stdout

    def print(self, *objects: Any, **options: Any) -> None:
        from torpor.cli.screen import Screen

        Screen(soft_wrap=True).print(*objects, **options)


def standard_output() -> Output:
    if not sys.stdout.isatty():
        return Pipe()
    from torpor.cli.screen import Screen

    return Screen()
