"""Prints text with its control characters escaped, so that it cannot control the terminal.

Tenants choose names, values and SQL, and through triggers also error messages. An escape sequence
in any of them could clear the operator's screen, forge output or write to the clipboard. So the
commands print only through :func:`echo` and :class:`torpor.cli.screen.Screen`, which escape all
text. The linter rejects the alternatives.
"""

from __future__ import annotations

import click


def escaped(text: str) -> str:
    r"""Return the text with each unprintable character as a Python escape, such as ``\x1b``. Line
    feeds and tabs are kept."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c in "\n\t" else repr(c)[1:-1] for c in text)


def line(text: str) -> str:
    """Return the text escaped, with each run of white space as one space. The result is a single
    line, so untrusted text cannot imitate further lines of output."""
    return escaped(" ".join(text.split()))


def echo(text: str, *, err: bool = False, nl: bool = True) -> None:
    """Like ``click.echo``, but the text is escaped."""
    click.echo(escaped(text), err=err, nl=nl)  # noqa: TID251
