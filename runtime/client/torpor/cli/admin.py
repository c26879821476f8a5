"""Sends the requests of ``torpor`` to a node, and prints its responses.

A request goes to the management API of a gateway, where its key limits it. Without a key, it goes
through the control socket of a node on this machine.

Every command loads this file, so slow imports are deferred to the functions that need them.
"""

from __future__ import annotations

import json
import shlex
import sys
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from torpor import units
from torpor.cli import rpc
from torpor.cli.errors import NodeRejected, Unusable
from torpor.cli.operations import OPERATIONS
from torpor.cli.output import echo
from torpor.cli.resolver import Local, Options, Remote, resolve

if TYPE_CHECKING:
    from rich.table import Table

    from torpor.cli.remote import Gateways

Answered = Any
"""A node's response to an operation, decoded from JSON."""


class Admin:
    """Holds a command's global options, sends its requests to the cluster that they select, and
    prints its results. A request that fails raises an exception that ends the command."""

    def __init__(self) -> None:
        self.options = Options()
        self.needs_operator = False
        """A command sets this if its arguments are such that only an operator may run it."""

    @property
    def as_json(self) -> bool:
        return self.options.json

    @cached_property
    def cluster(self) -> Local | Remote:
        """The cluster to which all requests of this command go, as the options and the environment
        select it. Raises ClickException if the choice is ambiguous, or if a profile or file that it
        needs is unusable."""
        return resolve(self.options)

    @cached_property
    def gateways(self) -> Gateways:
        """The gateways of :attr:`cluster`, with the API key to send to them. Raises
        :class:`Unusable`."""
        from torpor.cli import remote

        if isinstance(self.cluster, Remote):
            return remote.of_cluster(self.cluster)
        return remote.of_node(self.request("gateway"), self.cluster.key)

    def require_node(self, command: str) -> Path:
        """Return the data directory of the local node, for a command that needs a node's own disk
        or socket. Raises :class:`Unusable` if the cluster is remote."""
        if isinstance(self.cluster, Remote):
            raise Unusable(
                f"torpor {command} works only on a node, but {self.cluster} is selected: run it on "
                "one of its nodes, with --data-dir"
            )
        return self.cluster.data_dir

    def request(self, do: str, **arguments: object) -> Answered:
        """Run the management operation named ``do`` on the selected cluster, and return the decoded
        response. The arguments are as in :func:`torpor.cli.rpc.request`. Raises :class:`Failed`."""
        if isinstance(self.cluster, Remote) or self._is_limited_by_key(do):
            return self.gateways.request(do, arguments)
        try:
            return rpc.request(self.cluster.data_dir, do, **arguments)
        except rpc.Rejected as rejected:
            raise NodeRejected(str(rejected), rejected.problem) from None
        except rpc.Unreachable as unreachable:
            named = self.options.data_dir or self.options.config
            advice = "" if named else ", or use torpor login URL"
            raise Unusable(f"{unreachable}{advice}") from None

    def _is_limited_by_key(self, do: str) -> bool:
        """Return whether an operation has to avoid the local node's control socket, which would
        ignore the limits of the key that the user has given."""
        needs = OPERATIONS[do].needs
        if needs == "node":
            return False
        if needs == "operator" or self.needs_operator:
            # TORPOR_KEY is for the application in this shell, and must not break `torpor status`.
            return bool(self.options.key or self.options.key_file)
        return bool(self.cluster.key)

    def name_cluster(self) -> None:
        """Print on standard error which cluster is about to be changed. A command that destroys
        something calls either this or :meth:`confirm` first."""
        echo(f"On {self.cluster}:", err=True)

    def confirm(self, question: str, *, yes: bool) -> None:
        """Print which cluster is about to be changed. Then, unless ``yes`` is true, ask the user
        ``question``, and end the command if the user declines."""
        self.name_cluster()
        if not yes:
            click.confirm(question, abort=True, err=True)

    def command_line(self, *words: str) -> str:
        """Return a ``torpor`` command line with these words, for the user to paste. It repeats the
        options that have selected the current cluster, but never includes a key."""
        selecting_options: list[str] = []
        for name in ("url", "profile", "data_dir", "config", "key_file"):
            if value := getattr(self.options, name):
                selecting_options += [f"--{name.replace('_', '-')}", str(value)]
        return shlex.join(["torpor", *selecting_options, *words])

    def show(self, answer: Answered, *tables: Table | str) -> None:
        """With ``--json``, print ``answer`` as JSON. Otherwise print the ``tables``, each of which
        is a table or a line of text."""
        if self.as_json:
            echo(json.dumps(answer, indent=2))
            return
        from torpor.cli.screen import Screen

        console = Screen(width=None if sys.stdout.isatty() else 160)
        for table in tables:
            console.print(table, soft_wrap=isinstance(table, str))


pass_admin = click.make_pass_decorator(Admin)


def seconds_of(option: str, text: str, least: float, most: float, otherwise: str = "") -> float:
    """Parse the duration that was given for ``option``, and return it in seconds. Raises
    ``click.BadParameter`` unless it lies between ``least`` and ``most``. ``otherwise`` is appended
    to that error, to name the other values that the option accepts."""
    seconds = 0.0 if text == "0" else units.seconds(text)
    if seconds is None:
        reason = "lacks its unit" if text.isdecimal() else "is not a duration"
        raise click.BadParameter(
            f'"{text}" {reason} (write 60s, 500ms, 5m or 1h){otherwise}', param_hint=option
        )
    if not least <= seconds <= most:
        bounds = f"{units.format_duration(least)} and {units.format_duration(most)}"
        raise click.BadParameter(f'"{text}" is not between {bounds}{otherwise}', param_hint=option)
    return seconds


def max_size_of(text: str, otherwise: str) -> int:
    """Parse the value of ``--max-size``, and return it in bytes. Raises ``click.BadParameter``
    unless it is a size from 1 MiB to 1 PiB. ``otherwise`` is appended to that error, to name the
    other values that the option accepts."""
    size = units.size(text)
    if size is None:
        raise click.BadParameter(f'"{text}" is not a size (write 100MiB or 2GiB){otherwise}')
    if not 1 << 20 <= size <= 1 << 50:
        raise click.BadParameter(f'"{text}" is not between 1MiB and 1048576GiB{otherwise}')
    return size


def name_of(database: str) -> dict[str, str]:
    """Split ``APP/NAME`` into the arguments ``app`` and ``name`` of an operation."""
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
