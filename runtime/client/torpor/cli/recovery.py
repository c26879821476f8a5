"""The commands that bring databases back: ``torpor undrop`` and ``recover``."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import click

from torpor.cli.admin import Admin, name_of, pass_admin
from torpor.cli.errors import Failed, NodeRejected, Unusable
from torpor.cli.output import echo
from torpor.cli.progress import progress

_AT_ONCE: Final = 8
"""The number of databases that ``torpor recover`` recovers concurrently."""
_BUSY_S: Final = 300.0
_RETRY_S: Final = 5.0


@click.command("undrop")
@click.argument("database", metavar="APP/NAME")
@click.option("--incarnation", help="The database's id, if several of this name were dropped.")
@click.option("--into", metavar="NAME", help="Bring it back under another name.")
@click.option(
    "--replace",
    is_flag=True,
    help="Replace the database that has the name now. This can be undone.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Go on even if most of its nodes are missing. It may then lack writes.",
)
@pass_admin
def undrop(admin: Admin, database: str, into: str | None, **options: object) -> None:
    """Bring a dropped database back, with every write that it had."""
    named = name_of(database)
    into = into and into.removeprefix(f"{named['app']}/")
    if options["replace"]:
        admin.name_cluster()

    def doing() -> str:
        return admin.request("progress", app=named["app"], name=into or named["name"])["doing"]

    with progress(f"Undropping {database}", doing=doing):
        try:
            answer = admin.request("undrop", into=into, **named, **options)
        except NodeRejected as error:
            if error.problem == "not-empty" and not options["replace"]:
                raise Failed(f"{error.message} (--replace, or --into NAME)") from None
            if error.problem == "no-such-database":
                raise Failed(f"{error.message}; see torpor databases --dropped") from None
            raise
    label = f"{named['app']}/{into or named['name']}"
    lines = [f"{label}: {answer['detail']}"]
    if undo := answer.get("undo"):
        lines.append(f"to undo this: {admin.command_line('restore', label, '--at', undo)}")
    admin.show(answer, *lines)


@click.command("recover")
@click.argument("database", metavar="[APP/NAME]", required=False)
@click.option("--all", "every", is_flag=True, help="Recover every database that needs a recovery.")
@click.option("--dry-run", is_flag=True, help="Only list the databases that need a recovery.")
@click.option(
    "--without-bucket", is_flag=True, help="Ignore the bucket, although it may have newer writes."
)
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def recover(
    admin: Admin,
    database: str | None,
    *,
    every: bool,
    dry_run: bool,
    without_bucket: bool,
    yes: bool,
) -> None:
    """Bring a database back into service after half of its machines or more were lost permanently.
    It continues from the newest copy that another machine or the bucket has. Retire the lost
    machines first."""
    if every == bool(database):
        raise click.UsageError("give APP/NAME, or --all")
    named = name_of(database) if database else {"all": True}
    needing_recovery: list[dict[str, Any]] = _recover(
        admin, dry_run=True, without_bucket=without_bucket, **named
    )
    if dry_run or (every and not needing_recovery):
        lines = [
            f"{entry['app']}/{entry['name']} needs a recovery: {entry['detail']}"
            for entry in needing_recovery
        ]
        admin.show(needing_recovery, *lines or ["No database needs a recovery."])
        return
    subject = database or f"{len(needing_recovery)} databases"
    admin.confirm(f"Writes that only the lost machines had are lost. Recover {subject}?", yes=yes)

    def recover_database(entry: Mapping[str, Any]) -> dict[str, Any]:
        named = {"app": entry["app"], "name": entry["name"]}
        try:
            return _recover(admin, without_bucket=without_bucket, **named)[0]
        except Unusable:
            raise
        except Failed as rejected:
            return named | {"recovered": False, "detail": rejected.message}

    results: list[dict[str, Any]] = []
    to_recover = needing_recovery if every else [named]
    with (
        progress("Recovering", len(to_recover), unit="items") as advance,
        ThreadPoolExecutor(_AT_ONCE) as threads,
    ):
        for result in threads.map(recover_database, to_recover):
            results.append(result)
            advance(1)
    admin.show(results, *map(_line, results))
    if not all(result["recovered"] for result in results):
        raise click.exceptions.Exit(1)


def _recover(admin: Admin, **arguments: object) -> list[dict[str, Any]]:
    """Send a request of ``torpor recover``, and repeat it while the bucket throttles or stalls."""
    deadline = time.monotonic() + _BUSY_S
    while True:
        try:
            return admin.request("recover", **arguments)
        except NodeRejected as rejected:
            if rejected.problem != "busy" or time.monotonic() > deadline:
                raise
            echo(f"Retrying: {rejected.message}", err=True)
            time.sleep(_RETRY_S)


def _line(result: Mapping[str, Any]) -> str:
    verdict = "is recovered" if result["recovered"] else "is not recovered"
    return f"{result['app']}/{result['name']} {verdict}: {result['detail']}"
