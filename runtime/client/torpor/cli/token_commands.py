"""``torpor token``: issues and revokes the tokens of one database (R90)."""

from __future__ import annotations

import click

from torpor.calls import TokenScope
from torpor.cli.admin import Admin, pass_admin
from torpor.cli.target import row_limit_option, target


@click.group()
def token() -> None:
    """Issue and revoke the tokens of one database. These commands need a key of scope admin."""


@token.command()
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--scope",
    type=click.Choice(("read", "write")),
    default="write",
    show_default=True,
    help="What the token may do.",
)
@click.option("--expires", metavar="30d", help="The token expires after this time. Default: never.")
@row_limit_option
@pass_admin
def create(
    admin: Admin,
    database: str,
    scope: TokenScope,
    expires: str | None,
    row_limit: int | None,
) -> None:
    """Create and print a token that gives access to only this database. The cluster does not store
    the token."""
    where = target(database, admin)
    with where.opened() as handle:
        issued = handle.create_token(scope=scope, expires_in=expires, row_limit=row_limit)
    admin.show({"token": issued.text, "expires_at": issued.expires_at}, issued.text)


@token.command()
@click.argument("database", metavar="APP/NAME")
@pass_admin
def revoke(admin: Admin, database: str) -> None:
    """Revoke all tokens that were issued for this database so far."""
    where = target(database, admin)
    admin.name_cluster()
    with where.opened() as handle:
        handle.revoke_tokens()
    admin.show({"app": where.app, "name": where.database}, f"{database}: its tokens are revoked")
