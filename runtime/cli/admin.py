"""Sends the requests of ``torpor`` to a node, and prints its responses.

A request goes through the control socket of a node on this machine, or else to the management API
of a gateway.

Every command loads this file. So it loads other code only where that is used.
"""

from __future__ import annotations

import json
import os
import sys
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from runtime.admin import rpc
from runtime.cli import profiles
from runtime.cli.profiles import Profile

if TYPE_CHECKING:
    from rich.table import Table

HOME: Final = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share") / "torpor"
"""Where ``torpor up`` keeps its data, by default."""
FIRST_NODE: Final = HOME / "node1" / "data"

STORE: Final = "torpor.db"
"""Each node has this file in its data directory."""

Answered = Any
"""The node's answer, decoded from JSON."""


class Unreachable(click.ClickException):
    exit_code = 2


class NodeRejected(click.ClickException):
    exit_code = 1


class Admin:
    """The cluster that a command is for, and the output format. A failed request ends the command.

    The first of these decides:

    1. ``profile``, or the ``data_dir`` if it was ``named``.
    2. A node in ``data_dir``. So commands for a local cluster never reach a remote one by mistake.
    3. ``TORPOR_URL`` with ``TORPOR_KEY``.
    4. The profile of the last ``torpor login``.
    """

    def __init__(
        self, data_dir: Path, *, as_json: bool, named: bool = True, profile: str | None = None
    ) -> None:
        self.data_dir = data_dir
        self.as_json = as_json
        self.profile = profile
        self._named = named

    @cached_property
    def remote(self) -> Profile | None:
        """The gateway to use, or None for the local node."""
        if self.profile:
            saved = profiles.load().profiles
            if self.profile not in saved:
                raise Unreachable(f"there is no profile {self.profile}: see torpor profiles")
            return saved[self.profile]
        if self._named:
            return None
        if _has_node(self.data_dir):
            if profiles.path().exists():
                click.echo(f"using the node in {self.data_dir}; --profile names another", err=True)
            return None
        if url := os.environ.get("TORPOR_URL"):
            return profiles.at(url, os.environ.get("TORPOR_KEY"))
        saved = profiles.load()
        return saved.profiles.get(saved.current)

    @property
    def place(self) -> str:
        """A phrase for confirmation prompts that names the remote gateway. It is empty for the
        local node."""
        return f" at {self.remote.url}" if self.remote else ""

    def on_node(self, command: str) -> None:
        """Raise :class:`Unreachable` if the cluster is remote. Commands that need the node's own
        disk or socket call this first."""
        if self.remote:
            raise Unreachable(
                f"torpor {command} does not work through {self.remote.url}: run it on a node, "
                "with --data-dir"
            )

    def request(self, do: str, **arguments: object) -> Answered:
        """Run one of :data:`runtime.requests.registry.OPERATIONS`, in the same way as
        :func:`runtime.admin.rpc.request`."""
        if self.remote:
            from runtime.cli import remote

            return remote.request(self.remote, do, arguments)
        try:
            return rpc.request(self.data_dir, do, **arguments)
        except rpc.Rejected as refused:
            raise NodeRejected(str(refused)) from None
        except rpc.Unreachable as unreachable:
            advice = "" if self._named else ", or use torpor login URL"
            raise Unreachable(f"{unreachable}{advice}") from None

    def show(self, answer: Answered, *tables: Table | str) -> None:
        """Print the answer as JSON if that is wanted, otherwise the tables."""
        if self.as_json:
            click.echo(json.dumps(answer, indent=2))
            return
        from rich.console import Console

        console = Console(highlight=False, width=None if sys.stdout.isatty() else 160, markup=False)
        for table in tables:
            console.print(table, soft_wrap=isinstance(table, str))


def _has_node(directory: Path) -> bool:
    """Return whether ``directory`` is a node's data directory. A node of ``torpor up`` counts only
    while it runs, since its data stays after it has stopped."""
    try:
        return (directory / (rpc.SOCKET if directory == FIRST_NODE else STORE)).exists()
    except PermissionError:  # The directory probably belongs to the node of another user.
        return True


pass_admin = click.make_pass_decorator(Admin)


def json_too(command: Any) -> Any:
    """Allow ``--json`` after the command's name as well as before it."""

    def remember(context: click.Context, _parameter: click.Parameter, value: bool) -> None:
        context.find_object(Admin).as_json |= value  # type: ignore[union-attr]

    return click.option(
        "--json",
        is_flag=True,
        expose_value=False,
        callback=remember,
        help="Print JSON instead of tables.",
    )(command)


def seconds_of(option: str, text: str, least: float, most: float, otherwise: str = "") -> float:
    """Parse the duration that was given for ``option``, and return it in seconds. Raises
    ``click.BadParameter`` unless it lies between ``least`` and ``most``. ``otherwise`` is appended
    to that error, to name the other values that the option accepts."""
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
