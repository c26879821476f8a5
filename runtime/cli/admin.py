"""Sends the requests of ``torpor`` to the local node, and prints its responses.

Every command loads this file. So it loads other code only where that is used.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from runtime.node import rpc

if TYPE_CHECKING:
    from rich.table import Table

HOME: Final = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share") / "torpor"
"""Where ``torpor up`` keeps its data, by default."""
FIRST_NODE: Final = HOME / "node1" / "data"

Answered = Any
"""The node's answer, decoded from JSON."""


class Unreachable(click.ClickException):
    exit_code = 2


class NodeRejected(click.ClickException):
    exit_code = 1


class Admin:
    """The local node, and the output format. A failed request ends the command."""

    def __init__(self, data_dir: Path, *, as_json: bool) -> None:
        self.data_dir = data_dir
        self.as_json = as_json

    def request(self, do: str, **arguments: str | None) -> Answered:
        try:
            return rpc.request(self.data_dir, do, **arguments)
        except rpc.Rejected as refused:
            raise NodeRejected(str(refused)) from None
        except rpc.Unreachable as unreachable:
            raise Unreachable(str(unreachable)) from None

    def show(self, answer: Answered, *tables: Table | str) -> None:
        """Print the answer as JSON if that is wanted, otherwise the tables."""
        if self.as_json:
            click.echo(json.dumps(answer, indent=2))
            return
        from rich.console import Console

        console = Console(highlight=False, width=None if sys.stdout.isatty() else 160)
        for table in tables:
            console.print(table, soft_wrap=isinstance(table, str), markup=False)


pass_admin = click.make_pass_decorator(Admin)


def json_too(command: Any) -> Any:
    """Allow ``--json`` after the command's name as well as before it."""

    def remember(context: click.Context, _parameter: click.Parameter, value: bool) -> None:
        context.find_object(Admin).as_json |= value  # type: ignore[union-attr]

    return click.option(
        "--json", is_flag=True, expose_value=False, callback=remember, help="One JSON document."
    )(command)


def seconds_of(option: str, text: str, least: float, most: float, otherwise: str = "") -> float:
    """The seconds of a duration that was given for an option. ``otherwise``: what else it
    accepts."""
    from runtime.settings.file import Location, Value
    from runtime.settings.kinds import InvalidValue, duration

    try:
        return duration(least, most).read(Value(Location(option), text, text))
    except InvalidValue as unfit:
        raise click.BadParameter(f"{unfit}{otherwise}") from None


def name_of(database: str) -> dict[str, str]:
    app, slash, name = database.partition("/")
    if not slash:
        raise click.UsageError(f"{database!r} is not APP/NAME, as torpor databases shows them")
    return {"app": app, "name": name}


def new_table(*headings: str) -> Table:
    from rich import box
    from rich.table import Table

    table = Table(
        *headings,
        box=box.SIMPLE_HEAD if any(headings) else None,
        show_header=any(headings),
        pad_edge=False,
    )
    for column in table.columns:
        column.overflow = "fold"
    return table
