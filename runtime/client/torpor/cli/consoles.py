"""Provides the object through which SQL results are printed: a rich console on a terminal, and
otherwise a stand-in that loads faster."""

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
    """Prints to standard output when that is not a terminal. It imports rich only in :meth:`print`,
    so a script that only writes to :attr:`file` does not wait for that import."""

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
