"""``torpor mcp``: runs the MCP server in :mod:`torpor.cli.mcp_server`. That module is imported only
when the command runs, because it needs the optional package ``mcp``."""

from __future__ import annotations

from importlib.util import find_spec

import click

from torpor.cli.admin import Admin, pass_admin
from torpor.cli.errors import Failed
from torpor.cli.target import target


@click.command()
@click.argument("app")
@click.option("--allow-writes", is_flag=True, help="Add the tools that write, create and fork.")
@click.option(
    "--allow-drop", is_flag=True, help="Add drop_database. It needs a key of scope admin."
)
@click.option(
    "--allow-restore", is_flag=True, help="Add restore_database. It needs a key of scope admin."
)
@pass_admin
def mcp(
    admin: Admin,
    app: str,
    *,
    allow_writes: bool,
    allow_drop: bool,
    allow_restore: bool,
) -> None:
    """Serve the databases of APP to an AI agent, by the Model Context Protocol on standard input
    and output. By default the agent can only read, and its reads wake no database."""
    if find_spec("mcp") is None:
        raise Failed(
            "the package mcp is not installed: install Torpor or its client with the extra [mcp], "
            "such as by `pip install '.[mcp]'` in a clone"
        )
    from torpor.cli.mcp_server import server

    where = target(f"{app}/any", admin)
    client = where.client()
    try:
        server(client, writes=allow_writes, drop=allow_drop, restore=allow_restore).run()
    finally:
        client.disconnect()
