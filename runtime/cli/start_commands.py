"""The commands that run nodes: ``torpor up``, ``init`` and ``start``."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import click

from runtime.cli.admin import HOME
from runtime.cli.progress import progress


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
@click.option(
    "--from",
    "backup",
    metavar="URL",
    help="Restore the cluster whose history.url this was. Append its id if there are several.",
)
@click.option(
    "--secret-file",
    type=click.Path(path_type=Path),
    help="That cluster's history secret. Default: history.secret_file.",
)
@click.option("--partial", is_flag=True, help="Restore what is there, even if some is missing.")
def init(
    config: Path | None,
    changes: Sequence[str],
    backup: str | None,
    secret_file: Path | None,
    *,
    partial: bool,
) -> None:
    """Found a new cluster in an empty data directory. Do this once, on the first machine only, and
    then run `torpor start`. Other machines join by their settings."""
    if backup is None:
        if secret_file or partial:
            raise click.UsageError("--secret-file and --partial need --from")
        _become_node(config, changes, "--init")
    from runtime.node.command import main  # the other commands do not wait for it to load

    more = [f"--secret-file={secret_file}"] * bool(secret_file) + ["--partial"] * partial
    arguments = _arguments(config, changes, "--init", f"--from={backup}", *more)
    sys.exit(main(arguments, lambda: progress("Reading the backup", unit="items")))


@click.command()
@_settings
@click.option("--check", is_flag=True, help="Only say whether the settings are right.")
def start(config: Path | None, changes: Sequence[str], *, check: bool) -> None:
    """Run a node until Ctrl-C or SIGTERM."""
    _become_node(config, changes, *["--check"] * check)


def _become_node(config: Path | None, changes: Sequence[str], *arguments: str) -> NoReturn:
    """The node takes over this process, so it gets the signals of whoever has started it."""
    # -P: no code is loaded from the working directory (F231).
    command = [sys.executable, "-P", "-m", "runtime.node"]
    os.execv(sys.executable, [*command, *_arguments(config, changes, *arguments)])  # noqa: S606


def _arguments(config: Path | None, changes: Sequence[str], *arguments: str) -> list[str]:
    """Those of ``python -m runtime.node``."""
    before, found = click.get_current_context().find_root().params, [*arguments]
    if file := config or before["config"]:
        found.append(f"--config={file}")
    if before["data_dir"]:
        found.append(f"--set=node.data_dir={before['data_dir']}")
    return [*found, *(f"--set={one}" for one in changes)]
