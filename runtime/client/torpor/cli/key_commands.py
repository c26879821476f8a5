"""``torpor key``: creates, lists and revokes API keys, which are valid on all nodes."""

from __future__ import annotations

from datetime import UTC, datetime

import click

from torpor.cli.admin import Admin, Answered, new_table, pass_admin, seconds_of
from torpor.cli.output import echo
from torpor.cli.target import cluster_time, row_limit_option


def _lifetime(_context: click.Context, _parameter: click.Parameter, text: str | None) -> float:
    """Parse the value of ``--expires``, and return it in seconds. Without the option, return 0,
    which means that the key never expires."""
    if text is None:
        return 0
    return seconds_of("--expires", text, 1.0, 100 * 365 * 86400.0)


@click.group()
def key() -> None:
    """Create, list and revoke API keys. They are valid on all nodes."""


@key.command()
@click.option(
    "--app", help="The application whose databases the key opens. An operator key has none."
)
@click.option(
    "--database",
    "databases",
    default="*",
    metavar="NAME",
    help="Limit the key to this database, or to those that match a pattern such as 't-*'.",
)
@click.option(
    "--scope",
    type=click.Choice(("read", "write", "admin", "operator")),
    default="write",
    show_default=True,
    help="What the key may do.",
)
@click.option(
    "--expires",
    "lifetime",
    metavar="30d",
    callback=_lifetime,
    help="The key expires after this time. Default: never.",
)
@click.option("--name", default="", help="A name for the key, which torpor key list shows.")
@row_limit_option
@pass_admin
def create(
    admin: Admin,
    app: str | None,
    databases: str,
    scope: str,
    lifetime: float,
    name: str,
    row_limit: int | None,
) -> None:
    """Create a key and show it. It is shown only once, since the nodes store only its SHA-256."""
    admin.needs_operator = scope == "operator"
    caller = admin.request("whoami")
    if app is None and scope != "operator" and not caller["app"]:
        raise click.UsageError("Missing option '--app'.")
    expires = round(cluster_time(caller["time"]) + lifetime) if lifetime else 0
    answer = admin.request(
        "key create",
        app=app,
        databases=databases,
        scope=scope,
        expires=expires,
        name=name,
        row_limit=row_limit,
    )
    admin.show(answer, answer["key"])
    if not admin.as_json:
        echo(f"{answer['detail']}; it is not shown again", err=True)


@key.command("list")
@click.option("--app", help="List only the keys of this application.")
@pass_admin
def list_keys(admin: Admin, app: str | None) -> None:
    """List all keys of the cluster, including revoked and expired ones. Keys in the settings of a
    node are not listed."""
    answer = admin.request("keys", app=app)
    now = admin.request("whoami")["time"]
    table = new_table("id", "application", "databases", "scope", "name", "state", "expires")
    for api_key in answer:
        expires = (
            f"{datetime.fromtimestamp(api_key['expires'], UTC):%Y-%m-%d %H:%M} UTC"
            if api_key["expires"]
            else "never"
        )
        limit = f", {api_key['row_limit']} rows" if api_key["row_limit"] else ""
        table.add_row(
            api_key["id"],
            api_key["app"] or "-",
            api_key["databases"],
            api_key["scope"] + limit,
            api_key["name"] or "-",
            _state(api_key, now),
            expires,
        )
    admin.show(answer, table)


def _state(api_key: Answered, now: float | None) -> str:
    """Return a key's state for the listing: ``good``, ``expired``, ``revoked`` or ``unknown``.
    ``now`` is the cluster's Unix time, by which the gateways also judge expiry, or None while the
    cluster has no confirmed time."""
    if api_key["revoked"]:
        return "revoked"
    if not api_key["expires"]:
        return "good"
    if now is None:
        return "unknown"
    return "expired" if api_key["expires"] <= now else "good"


@key.command()
@click.argument("key_id", metavar="ID")
@pass_admin
def revoke(admin: Admin, key_id: str) -> None:
    """Revoke a key permanently. All nodes reject it from now on."""
    admin.name_cluster()
    answer = admin.request("key revoke", id=key_id)
    admin.show(answer, answer["detail"])
