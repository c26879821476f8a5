"""The commands that run nodes: ``torpor up``, ``init`` and ``start``."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import click

from runtime.cli.admin import HOME


@click.command()
@click.option(
    "--nodes",
    type=click.IntRange(1, 9),
    help="How many nodes. Databases get 1, 3 or 5 replicas: the most that fit. Default: 1.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"Where the data stays. Default: {HOME}",
)
@click.option("--fresh", is_flag=True, help="Begin without data, and delete it at the end.")
def up(nodes: int | None, directory: Path | None, *, fresh: bool) -> None:
    """Run Torpor on this machine until Ctrl-C. The data stays for the next time."""
    from runtime.cli import up  # the other commands need no event loop, which takes time to load
    from runtime.spawned import NodeDidNotStart

    if fresh and directory is not None:
        raise click.UsageError("--fresh makes a directory of its own: leave out --dir")
    try:
        up.run(None if fresh else (directory or HOME).absolute(), nodes, click.echo)
    except NodeDidNotStart as error:
        raise click.ClickException(str(error)) from None


def _settings(command: Any) -> Any:
    """Add the options that say what the settings of a node are."""
    file = click.option(
        "--config", type=click.Path(path_type=Path), help="The settings. Without it: the defaults."
    )
    changes = click.option(
        "--set", "changes", multiple=True, metavar="SECTION.KEY=VALUE", help="Change one setting."
    )
    return file(changes(command))


@click.command()
@_settings
def init(config: Path | None, changes: Sequence[str]) -> None:
    """Found a new cluster in an empty data directory. Do this once, on the first machine only, and
    then run `torpor start`. Other machines join by their settings."""
    _become_node(config, changes, "--init")


@click.command()
@_settings
@click.option("--check", is_flag=True, help="Only say whether the settings are right.")
def start(config: Path | None, changes: Sequence[str], *, check: bool) -> None:
    """Run a node until Ctrl-C or SIGTERM."""
    _become_node(config, changes, *["--check"] * check)


def _become_node(config: Path | None, changes: Sequence[str], *arguments: str) -> NoReturn:
    """The node takes over this process, so it gets the signals of whoever has started it."""
    before = click.get_current_context().find_root().params
    # -P: no code is loaded from the working directory (F231).
    command = [sys.executable, "-P", "-m", "runtime.node", *arguments]
    if file := config or before["config"]:
        command.append(f"--config={file}")
    if before["data_dir"]:
        command.append(f"--set=node.data_dir={before['data_dir']}")
    os.execv(sys.executable, [*command, *(f"--set={one}" for one in changes)])  # noqa: S606
