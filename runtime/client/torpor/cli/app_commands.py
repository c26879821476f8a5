"""``torpor app``: sets and lists the limits of individual applications. A limit applies on all
nodes (R69)."""

from __future__ import annotations

import re
from collections.abc import Callable

import click

from torpor.cli.admin import Admin, max_size_of, new_table, pass_admin
from torpor.units import format_size

_WORDS = {"none": 0, "default": -1}
"""The words that may be given in place of a limit, and the values that stand for them in a
request."""


def _parse_size(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> int | None:
    if text is None or text in _WORDS:
        return _WORDS.get(text or "")
    return max_size_of(text, ", or none, or default")


def _parse_count(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> int | None:
    """Parse the value of ``--max-databases`` or ``--max-rate``. 0 is rejected as ambiguous: it
    could mean that there is no limit, or that nothing is allowed."""
    if text is None or text in _WORDS:
        return None if text is None else _WORDS["default"]
    if not re.fullmatch(r"[1-9][0-9]{0,8}", text):
        raise click.BadParameter(f"{text!r} is neither a positive whole number nor `none`")
    return int(text)


@click.group()
def app() -> None:
    """Set and list the limits of individual applications. They apply on all nodes."""


@app.command("set")
@click.argument("name", metavar="APP")
@click.option(
    "--max-size",
    "size",
    metavar="5GiB",
    callback=_parse_size,
    help="The maximum total size of its databases, `none`, or `default` for "
    "database.max_size_per_app.",
)
@click.option(
    "--max-databases",
    "databases",
    metavar="100",
    callback=_parse_count,
    help="The maximum number of its databases, or `none`.",
)
@click.option(
    "--max-rate",
    "rate",
    metavar="200",
    callback=_parse_count,
    help="How many of its requests each gateway worker accepts in a second, or `none`.",
)
@pass_admin
def set_(admin: Admin, name: str, **limits: int | None) -> None:
    """Change the limits of one application. Limits that you do not name stay as they are. Its
    databases keep all their rows. An hour after the size is lowered, its dropped databases may be
    deleted earlier than usual."""
    changes = {limit: value for limit, value in limits.items() if value is not None}
    if not changes:
        raise click.UsageError("nothing to change: name --max-size, --max-databases or --max-rate")
    answer = admin.request("app set", app=name, **changes)
    admin.show(answer, answer["detail"])


@app.command("list")
@pass_admin
def list_apps(admin: Admin) -> None:
    """List the applications that have databases or limits."""
    answer = admin.request("apps")
    table = new_table("application", "databases", "max databases", "max size", "max rate")
    for application in answer:
        table.add_row(
            application["app"],
            str(application["databases"]),
            _format_limit(application["max_databases"], str),
            _format_limit(application["max_size"], format_size, unset="default"),
            _format_limit(application["max_rate"], "{}/s".format),
        )
    admin.show(answer, table)


def _format_limit(
    value: int | None, format_value: Callable[[int], str], unset: str = "none"
) -> str:
    if value is None:
        return unset
    return format_value(value) if value else "none"
