"""``torpor migrate``: one change of schema for all databases that match a pattern (R95)."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from torpor.cli.admin import Admin, Answered, new_table, pass_admin
from torpor.cli.output import echo, line
from torpor.cli.progress import progress
from torpor.managed import migration_files

_POLL_S: Final = 0.3
_REPORT_S: Final = 3.0
"""A rollout that takes longer than this prints its progress at this interval, and is polled no more
often, because each poll reads all databases that are awake."""


def _pattern(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Any:
    app, slash, match = (text or "/").partition("/")
    if not slash:
        raise click.BadParameter(f"{text!r} is not APP/PATTERN, such as 'shop/t-*'")
    return {"app": app, "match": match}


def _match(*, required: bool = False) -> Callable[[Any], Any]:
    default = "" if required else " It may be left out if there is one set."
    return click.option(
        "--match",
        "which",
        metavar="APP/PATTERN",
        required=required,
        callback=_pattern,
        help=f"The databases, such as 'shop/t-*'.{default}",
    )


def _files(_context: click.Context, _parameter: click.Parameter, path: Path) -> dict[str, str]:
    try:
        return migration_files(path)
    except (OSError, ValueError) as error:
        raise click.BadParameter(str(error)) from None


_folder: Final = click.argument(
    "files", metavar="DIR", type=click.Path(exists=True, path_type=Path), callback=_files
)
_baseline: Final = click.option(
    "--baseline",
    metavar="NAME",
    help="The last migration of the databases that have tables and no record of any (`none` if "
    "all are to run). Or the migration that is a squash of those that were pushed.",
)
_no_wait: Final = click.option(
    "--no-wait", is_flag=True, help="Do not wait for the databases to finish."
)


@click.group()
def migrate() -> None:
    """Change the schema of all databases that match a pattern.

    DIR is the folder of drizzle-kit, Prisma, dbmate, goose, golang-migrate, sqlx, Diesel or
    Wrangler, or one of numbered .sql files, or the file from `alembic upgrade head --sql`."""


@migrate.command()
@_folder
@_match(required=True)
@_baseline
@pass_admin
def check(admin: Admin, which: dict[str, str], **what: Any) -> None:
    """Rehearse the migrations on the data of every database. This changes nothing, and wakes none.
    The exit code is 1 if they fail anywhere."""
    with progress("Rehearsing"):
        answer = admin.request("migrate check", **which, **what)
    admin.show(answer, *_rehearsal(answer))
    if answer["failed"] or answer["new_database"]:
        raise click.exceptions.Exit(1)


@migrate.command()
@_folder
@_match(required=True)
@_baseline
@click.option("--eager", is_flag=True, help="Also wake the hibernating databases and migrate them.")
@click.option("--force", is_flag=True, help="Go on without the databases on which it fails.")
@_no_wait
@pass_admin
def push(admin: Admin, which: dict[str, str], *, no_wait: bool, **what: Any) -> None:
    """Rehearse the migrations, then apply them: to one database, to ten, and to all that are awake
    or would take long. From then on, every other database is migrated before its next statement,
    new ones too. A failure pauses the rollout, and the exit code is 1."""
    admin.name_cluster()
    with progress("Rehearsing"):
        answer = admin.request("migrate push", **which, **what)
    lines = _rehearsal(answer["rehearsal"]) if answer["rehearsal"] else []
    _finish(admin, which, answer, *lines, no_wait=no_wait)


@migrate.command()
@_match()
@pass_admin
def status(admin: Admin, which: dict[str, str]) -> None:
    """Show how many databases have each schema, and which have failed. This wakes none."""
    answer = admin.request("migrate status", **which)
    shown = [part for migration_set in answer for part in _status(migration_set)]
    admin.show(answer, *(shown or ["no migrations were pushed: see torpor migrate push"]))


@migrate.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("migration")
@pass_admin
def baseline(admin: Admin, database: str, migration: str) -> None:
    """Name the last migration that a database with tables and no record has, or `none` if all are
    to run. The later ones are rehearsed now, and run before its next statement. For an import, give
    the baseline first."""
    app, slash, name = database.partition("/")
    if not slash:
        raise click.BadParameter(f"{database!r} is not APP/NAME, such as shop/t-1")
    answer = admin.request("migrate baseline", app=app, name=name, migration=migration)
    admin.show(answer, answer["detail"])


@migrate.command()
@_match()
@pass_admin
def pause(admin: Admin, which: dict[str, str]) -> None:
    """Stop applying the last push. All databases serve with the schema that they have."""
    answer = admin.request("migrate pause", **_chosen(admin, which))
    admin.show(answer, answer["detail"])


@migrate.command()
@_match()
@click.option("--force", is_flag=True, help="Go on without the databases on which it fails.")
@_no_wait
@pass_admin
def resume(admin: Admin, which: dict[str, str], *, force: bool, no_wait: bool) -> None:
    """Continue a rollout that is paused. Databases that have failed are tried again, also after the
    rollout has ended."""
    which = _chosen(admin, which)
    admin.name_cluster()
    _finish(admin, which, admin.request("migrate resume", **which, force=force), no_wait=no_wait)


@migrate.command()
@_match()
@click.option("--force", is_flag=True, help="Also restore databases that have later writes.")
@_no_wait
@pass_admin
def undo(admin: Admin, which: dict[str, str], *, force: bool, no_wait: bool) -> None:
    """Withdraw the last push, and restore each database that has it to the moment before. One with
    later writes is listed and left as it is, and the exit code is 1. With --force those writes are
    taken back too, and stay only in its history."""
    which = _chosen(admin, which)
    admin.name_cluster()
    _finish(admin, which, admin.request("migrate undo", **which, force=force), no_wait=no_wait)


@migrate.command()
@_match(required=True)
@pass_admin
def forget(admin: Admin, which: dict[str, str]) -> None:
    """Remove a set, for example to push it with another pattern. No database changes."""
    admin.name_cluster()
    answer = admin.request("migrate forget", **which)
    admin.show(answer, answer["detail"])


def _chosen(admin: Admin, which: dict[str, str]) -> dict[str, str]:
    if which["match"]:
        return which
    found = admin.request("migrate status", app=which["app"])
    if len(found) != 1:
        known = (
            ", ".join(f"{migration_set['app']}/{migration_set['match']}" for migration_set in found)
            or "none"
        )
        raise click.UsageError(f"name a set with --match; the sets are: {known}")
    return {"app": found[0]["app"], "match": found[0]["match"]}


def _finish(
    admin: Admin, which: dict[str, str], answer: Answered, *lines: str, no_wait: bool
) -> None:
    """Print the response, then show progress until the rollout or the undo has ended or paused. The
    cluster continues whether or not this command waits."""
    if no_wait:
        admin.show(answer, *lines, answer["detail"])
        return
    if not admin.as_json:
        admin.show(answer, *lines, answer["detail"])
    now = _current(admin, which)
    with progress("Databases", now["databases"], unit="items") as advance:
        shown = 0
        reported = ""
        is_long_at = time.monotonic() + _REPORT_S
        while now["state"] in ("rolling", "undoing"):
            advance(now["current"] - shown)
            shown = now["current"]
            is_long = time.monotonic() > is_long_at
            if is_long and not admin.as_json and now["detail"] != reported:
                reported = now["detail"]
                echo(line(reported), err=True)
            time.sleep(_REPORT_S if is_long else _POLL_S)
            now = _current(admin, which)
    admin.show(answer | {"status": now}, *_status(now))
    undoes = click.get_current_context().command is undo
    if now["state"] == "paused" or (undoes and now["failures"]):
        raise click.exceptions.Exit(1)
    if "number" in answer and now["target"] < answer["number"]:
        raise click.ClickException("the push was undone meanwhile")


def _current(admin: Admin, which: dict[str, str]) -> Answered:
    try:
        found = admin.request("migrate status", **which)
    except click.ClickException:
        echo("The cluster goes on without this command: see torpor migrate status.", err=True)
        raise
    for migration_set in found:
        return migration_set
    raise click.ClickException("the set was removed meanwhile")


def _rehearsal(found: Answered) -> list[str]:
    summary = (
        f"rehearsed on {found['databases']} databases in {found['seconds']:.1f} s: "
        f"{found['behind']} lack schema {found['number']}, and it fails on {found['failed']}"
    )
    lines = [summary]
    if found["slowest_seconds"] >= 1:
        lines.append(
            f"{found['slowest']} takes longest: about {found['slowest_seconds']:.0f} s, since it "
            f"changes {found['slowest_bytes'] / 1e6:.0f} MB; its other writes wait meanwhile"
        )
    # A node of 0.5 has no `sql_seconds`, and its timeout includes the replication.
    if found.get("sql_seconds", found["slowest_seconds"]) > found["timeout_seconds"] / 2:
        lines.append(
            f"warning: it fails after {found['timeout_seconds']:.0f} s, so raise "
            "gateway.migration_timeout on all nodes first"
        )
    if found["adopted"]:
        lines.append(
            f"{found['adopted']} had some of the migrations already, which do not run again"
        )
    if found["new_database"]:
        lines.append(f"! a new database: {line(found['new_database'])}")
    lines += [f"! {failure['database']}: {line(failure['error'])}" for failure in found["failures"]]
    return lines + [
        f"{drifted['database']} has drifted: {line(drifted['error'])}" for drifted in found["drift"]
    ]


def _status(migration_set: Answered) -> list[Any]:
    table = new_table("schema", "migration", "databases")
    names = dict(enumerate(list[str](migration_set["migrations"]), int(migration_set["first"])))
    for schema in migration_set["schemas"]:
        name = names.get(schema["number"], "(none)")
        table.add_row(str(schema["number"]), name, str(schema["databases"]))
    failures = [
        f"! {failure['database']}: {line(failure['error'])}"
        for failure in migration_set["failures"]
    ]
    heading = (
        f"{migration_set['app']}/{migration_set['match']} "
        f"is {migration_set['state']}: {migration_set['detail']}"
    )
    if not migration_set["schemas"]:
        return [heading, *failures]
    return [heading, table, *failures]
