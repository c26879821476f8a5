"""Declares the options that all commands share. Each may stand before or after a command's name."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from torpor.cli.admin import Admin

_PATH: Final = click.Path(path_type=Path)
_OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "--url": {"metavar": "URL", "help": "A gateway of the cluster. Or set TORPOR_URL."},
    "--profile": {
        "metavar": "NAME",
        "help": "A cluster that torpor login has saved. Or set TORPOR_PROFILE.",
    },
    "--data-dir": {
        "type": _PATH,
        "help": "The data directory of a node on this machine. Or set TORPOR_DATA_DIR.",
    },
    "--config": {"type": _PATH, "help": "The settings file of a node on this machine."},
    "--key": {
        "metavar": "KEY",
        "help": "An API key or a token. Other users can see it here, so prefer TORPOR_KEY. On a "
        "node, or with a profile, none is needed.",
    },
    "--key-file": {"type": _PATH, "help": "A file with the key, which only you may read."},
    "--json": {"is_flag": True, "help": "Print JSON instead of tables."},
}
_OF_GATEWAY: Final = ("--url", "--profile", "--key", "--key-file")
_OF_NODE: Final = ("--data-dir", "--config")
_REJECTED: Final[dict[str, tuple[str, ...]]] = {
    "up": ("--url", "--profile", *_OF_NODE),
    "init": (*_OF_GATEWAY, "--json"),
    "join": (*_OF_GATEWAY, "--json"),
    "start": (*_OF_GATEWAY, "--json"),
    "extract": (*_OF_GATEWAY, "--json"),
    "plan": (*_OF_GATEWAY, *_OF_NODE),
    "login": ("--url", "--profile", *_OF_NODE),
    "export": ("--json",),
    "import": ("--json",),
}
"""The options that a command cannot obey, by the command's name. They are errors, because a user
who types ``torpor --profile prod start`` expects something else than a node on this machine."""
_EPILOG: Final = "See torpor --help for the global options."


def declare(*, hidden: bool) -> list[click.Parameter]:
    """Return the options for one command. They store their values in :attr:`Admin.options`."""
    return [
        click.Option([flag], hidden=hidden, expose_value=False, callback=_store, **details)
        for flag, details in _OPTIONS.items()
    ]


def add_to(command: click.Command) -> None:
    """Let a command and its subcommands accept the options, unless they already do."""
    if any(parameter.callback is _store for parameter in command.params):
        return
    options = declare(hidden=True)
    own = {parameter.name for parameter in command.params}
    assert own.isdisjoint(option.name for option in options), (
        f"{command.name} hides a global option"
    )
    command.params += options
    command.epilog = _EPILOG
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            add_to(subcommand)


def _store(context: click.Context, parameter: click.Parameter, value: object) -> None:
    """Store an option's value. Click also calls this for an option that was not given, which lets a
    command reject one that stands before its name."""
    options = context.ensure_object(Admin).options
    name = str(parameter.name)
    if value == "":
        # A shell variable that is not set must not select another cluster or a stronger key.
        raise click.BadParameter("it is empty")
    if value:
        if (earlier := getattr(options, name)) and earlier != value:
            raise click.BadParameter("it has another value before the command's name")
        setattr(options, name, value)
    command = context.find_root().invoked_subcommand or ""
    flag = parameter.opts[0]
    if getattr(options, name) and flag in _REJECTED.get(command, ()):
        raise click.UsageError(f"{flag} does not apply to torpor {command}")
