"""``torpor top``: shows which databases and statements take the most time."""

from __future__ import annotations

from typing import Any, Final

import click
from rich.text import Text

from torpor.cli.admin import Admin, name_of, new_table, pass_admin

_SORTS: Final = {
    "total": "seconds",
    "mean": "mean_seconds",
    "max": "max_seconds",
    "requests": "requests",
    "errors": "errors",
}
_FIGURES: Final = ("requests", "errors", "total s", "mean ms", "max ms")


@click.command()
@click.argument("database", metavar="[APP/NAME]", default="")
@click.option("--app", help="Show only the databases and statements of this application.")
@click.option(
    "--sort",
    type=click.Choice(tuple(_SORTS)),
    default="total",
    show_default=True,
    help="Sort by total, mean or longest time, or by requests or errors. The highest comes first.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, 100),
    default=10,
    show_default=True,
    help="The maximum number of databases, and of statements, to list.",
)
@pass_admin
def top(admin: Admin, database: str, app: str | None, sort: str, limit: int) -> None:
    """Show the databases and the normalized statements that have taken the most time. The figures
    are summed over all nodes, and each node counts from its last start."""
    if database and app:
        raise click.UsageError("give either APP/NAME or --app")
    which = name_of(database) if database else {"app": app}
    answer = admin.request("top", sort=_SORTS[sort], limit=limit, **which)
    databases = new_table(*_FIGURES, "database")
    statements = new_table(*_FIGURES, "statement")
    for row in answer["databases"]:
        databases.add_row(*_figures(row), f"{row['app']}/{row['name']}")
    for row in answer["statements"]:
        where = f"{row['app']}/{row['name']}, id {row['id']}"
        statements.add_row(*_figures(row), Text.assemble(row["statement"], "\n", (where, "dim")))
    for column in (*databases.columns[:-1], *statements.columns[:-1]):
        column.justify = "right"
        column.no_wrap = True
    gaps = [
        f"! the requests to {name} are missing: it did not respond" for name in answer["missing"]
    ]
    limited = [
        f"! {row['app']}/{row['name']} has reached its share of {', '.join(row['of'])}"
        for row in answer["over_share"]
    ]
    admin.show(answer, databases, statements, *limited, *gaps)


def _figures(row: dict[str, Any]) -> tuple[str, ...]:
    return (
        f"{row['requests']:,}",
        f"{row['errors']:,}",
        f"{row['seconds']:,.2f}",
        f"{row['mean_seconds'] * 1000:,.1f}",
        f"{row['max_seconds'] * 1000:,.1f}",
    )
