"""The commands that run nodes: ``torpor up``."""

from __future__ import annotations

from pathlib import Path

import click

from runtime.cli.asker import HOME


@click.command()
@click.option(
    "--nodes", type=click.IntRange(1, 9), help="How many nodes, each with a copy. Default: 1."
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
