"""``torpor create``: makes a database before anybody writes to it (R23)."""

from __future__ import annotations

from pathlib import Path

import click

from runtime.cli.admin import Admin, pass_admin
from runtime.cli.target import options, target


@click.command()
@click.argument("database", metavar="APP/NAME")
@options
@pass_admin
def create(
    admin: Admin, database: str, url: str | None, key: str | None, key_file: Path | None
) -> None:
    """Create an empty database, unless it exists. With `database.create: explicit` this needs a key
    of scope admin."""
    where = target(database, admin, url, key, key_file)
    with where.opened() as handle:
        handle.create()
    admin.show({"app": where.app, "name": where.database}, f"{database}: ready")
