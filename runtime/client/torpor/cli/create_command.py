"""``torpor create``: creates an empty database explicitly, without waiting for its first write
(R23)."""

from __future__ import annotations

import click

from torpor.cli.admin import Admin, pass_admin
from torpor.cli.target import target


@click.command()
@click.argument("database", metavar="APP/NAME")
@pass_admin
def create(admin: Admin, database: str) -> None:
    """Create an empty database, unless it exists. With `database.create: explicit` this needs a key
    of scope admin."""
    where = target(database, admin)
    with where.opened() as handle:
        handle.create()
    admin.show({"app": where.app, "name": where.database}, f"{database}: ready")
