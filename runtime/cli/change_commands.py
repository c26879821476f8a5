"""Commands for changed rows: ``revert`` and ``changes``."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import click
import httpx

from runtime.cli.admin import Admin, new_table, pass_admin
from runtime.cli.errors import Failed
from runtime.cli.history_commands import line
from runtime.cli.target import LATE_S, pattern_target, target
from runtime.machine import clock
from torpor import Batch, Change, Changes
from torpor.values import json_value

SECRET: Final = "TORPOR_WEBHOOK_SECRET"
_SHOWN_ROWS: Final = 20
_SHOWN_CHARACTERS: Final = 200
_SAVE_S: Final = 1.0
"""The cursors are saved at most this often, and at the end."""
_POST_S: Final = 30.0
_LONGEST_BACKOFF_S: Final = 60.0


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("position")
@click.option(
    "--request",
    default="",
    metavar="ID",
    help="The request to revert, if several share the position.",
)
@click.option("--dry-run", is_flag=True, help="Only show the rows, and look for conflicts.")
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def revert(
    admin: Admin,
    database: str,
    position: str,
    request: str,
    *,
    dry_run: bool,
    yes: bool,
) -> None:
    """Undo the one write at a POSITION of the history, and keep all later ones. If one of them has
    changed the same rows, name those, and change nothing. The key needs the scope admin."""
    with target(database, admin).opened() as handle:
        written = handle.written_rows(position, request=request, timeout=LATE_S)
        which: dict[str, Any] = {"request": written.request, "timeout": LATE_S}
        if not admin.as_json:
            click.echo(f"The write at {position} made these changes, which a revert undoes:")
            _show_rows(admin, written.changes)
        done = handle.revert(position, dry_run=True, **which)
        if not dry_run:
            admin.confirm(f"Put these {done.rows} rows back?", yes=yes)
            done = handle.revert(position, **which)
    shown = {"request": done.request, "rows": done.rows, "dry_run": dry_run}
    outcome = "can be put back" if dry_run else "were put back, as a new write in the history"
    admin.show(
        shown | {"changes": [*map(_members, written.changes)]},
        f"{database}: {done.rows} rows {outcome}",
    )


def _show_rows(admin: Admin, changes: tuple[Change, ...]) -> None:
    def values(row: dict[str, Any] | None) -> str:
        text = json.dumps(_row(row), ensure_ascii=False) if row else ""
        return line(text[:_SHOWN_CHARACTERS] + "…" * (len(text) > _SHOWN_CHARACTERS))

    table = new_table("write", "table", "key", "before", "after")
    for change in changes[:_SHOWN_ROWS]:
        rows = map(values, (change.key, change.old, change.row))
        table.add_row(change.op, line(change.table or ""), *rows)
    hidden = len(changes) - _SHOWN_ROWS
    admin.show(None, table, *([f"and {hidden} more: --json shows all"] if hidden > 0 else []))


@click.command()
@click.argument("pattern", metavar="APP/NAME")
@click.option("--follow", is_flag=True, help="Wait for further changes, until interrupted.")
@click.option(
    "--cursors",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A file that keeps the cursors, so that the next run goes on where this one ends.",
)
@click.option("--post", metavar="URL", help=f"Send signed webhooks, with the secret in {SECRET}.")
@pass_admin
def changes(
    admin: Admin, pattern: str, *, follow: bool, cursors: Path | None, post: str | None
) -> None:
    """Print the changed rows of a database as lines of JSON, or of all that match a name with *.
    This wakes none of them. A database without a cursor begins with a line that says "reload"."""
    if not follow and cursors is None:
        raise click.UsageError("give --follow, or --cursors to get the changes since the last run")
    where, known = pattern_target(pattern, admin), _load(cursors)
    with where.connected() as client, httpx.Client(timeout=_POST_S) as http:
        deliver = _print if post is None else _webhook(http, post)
        save_at = 0.0
        try:
            for found in client.follow(where.database, known, forever=follow):
                for batch in found.batches:
                    deliver(found, batch)
                known.pop(found.database, None)
                known |= {found.database: found.cursor} if found.cursor else {}
                if time.monotonic() >= save_at:
                    _save(cursors, known)
                    save_at = time.monotonic() + _SAVE_S
        finally:
            _save(cursors, known)


def _load(file: Path | None) -> dict[str, str]:
    try:
        return dict(json.loads(file.read_text())) if file is not None and file.exists() else {}
    except (OSError, ValueError, TypeError) as error:
        raise Failed(f"{file} is not a file of cursors ({error}): name another file") from None


def _save(file: Path | None, cursors: dict[str, str]) -> None:
    if file is not None:
        part = file.with_name(f".{file.name}.part")
        try:
            part.write_text(json.dumps(cursors))
            part.replace(file)
        except OSError as error:
            raise Failed(f"{file}: {error.strerror}") from None


def _row(row: dict[str, Any]) -> dict[str, Any]:
    return {column: json_value(value) for column, value in row.items()}


def _members(change: Change) -> dict[str, Any]:
    rows = {"key": change.key, "row": change.row, "old": change.old}
    members: dict[str, Any] = {"op": change.op, "table": change.table}
    return members | {name: _row(row) for name, row in rows.items() if row is not None}


def _about(found: Changes, batch: Batch) -> dict[str, Any]:
    return {"database": found.database, "position": batch.position, "time": batch.time}


def _print(found: Changes, batch: Batch) -> None:
    for change in batch.changes:
        click.echo(json.dumps(_about(found, batch) | _members(change)))


def signature(secret: bytes, message_id: str, timestamp: int, body: bytes) -> str:
    """Return the header ``webhook-signature`` of https://www.standardwebhooks.com."""
    signed = hmac.digest(secret, f"{message_id}.{timestamp}.".encode() + body, "sha256")
    return f"v1,{base64.b64encode(signed).decode()}"


def _webhook(http: httpx.Client, url: str) -> Callable[[Changes, Batch], None]:
    """Return a function that posts one batch, and repeats that until the receiver accepts it."""
    try:
        secret = base64.b64decode(os.environ.get(SECRET, "").removeprefix("whsec_"), validate=True)
    except ValueError:
        secret = b""
    if not secret or not url.startswith(("http://", "https://")):
        raise click.UsageError(f"--post needs an HTTP URL, and a secret in base64 in {SECRET}")

    def post(found: Changes, batch: Batch) -> None:
        about = _about(found, batch)
        body = json.dumps(about | {"changes": [*map(_members, batch.changes)]}).encode()
        # A batch that is delivered again has the same id, so that its receiver can skip it.
        unique = json.dumps(about).encode() if batch.position else os.urandom(16)
        message_id = f"msg_{hashlib.sha256(unique).hexdigest()[:32]}"
        for pause in _backoff():
            now = int(clock.wall())
            headers = {"content-type": "application/json", "webhook-id": message_id}
            headers["webhook-timestamp"] = str(now)
            headers["webhook-signature"] = signature(secret, message_id, now, body)
            try:
                http.post(url, content=body, headers=headers).raise_for_status()
            except httpx.HTTPError as error:
                because = str(error).partition("\n")[0]
                click.echo(f"the webhook is repeated in {pause:g} s: {because}", err=True)
                time.sleep(pause)
            else:
                return

    return post


def _backoff() -> Iterable[float]:
    pause = 0.5
    while True:
        yield pause
        pause = min(2 * pause, _LONGEST_BACKOFF_S)
