"""``torpor audit``: prints the audit log, which records who has changed or accessed what (R70)."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import click

from torpor.cli.admin import Admin, new_table, pass_admin


@click.command()
@click.option("--app", help="List only entries about this application.")
@click.option("--key-id", metavar="ID", help="List only entries of this key, or of `local`.")
@click.option(
    "--limit",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    help="The maximum number of entries to list.",
)
@pass_admin
def audit(admin: Admin, app: str | None, key_id: str | None, limit: int) -> None:
    """Show the audit log of all nodes, newest first: changes, accesses and rejected keys."""
    entries = list[Any]()
    missing = set[str]()
    cursor = ""
    while cursor is not None and len(entries) < limit:
        page = admin.request(
            "audit", app=app, key=key_id, limit=limit - len(entries), cursor=cursor
        )
        entries += page["entries"]
        missing.update(page["missing"])
        cursor = page["next_cursor"]
    table = new_table("time (UTC)", "node", "key", "address", "application", "operation", "outcome")
    for entry in entries:
        # Print the values as JSON, because a caller chooses them, and they must not control the
        # terminal.
        arguments = (f"{name}={json.dumps(value)}" for name, value in entry["arguments"].items())
        table.add_row(
            f"{datetime.fromtimestamp(entry['time'], UTC):%Y-%m-%d %H:%M:%S}",
            entry["node"],
            entry["key"] or "-",
            entry["address"] or "-",
            json.dumps(entry["app"])[1:-1] or "-",
            " ".join([entry["operation"], *arguments]),
            entry["outcome"] + (f" ({entry['count']} times)" if entry["count"] > 1 else ""),
        )
    gaps = [
        f"! entries may be missing, because {name} could not be read" for name in sorted(missing)
    ]
    admin.show({"entries": entries, "missing": sorted(missing)}, table, *gaps)
