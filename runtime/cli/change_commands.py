"""Commands for changed rows: ``revert`` and ``changes``."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import attrs
import click
import httpx

from runtime.cli import changed_rows
from runtime.cli.admin import Admin, pass_admin
from runtime.cli.changed_rows import members
from runtime.cli.errors import Failed
from runtime.cli.history_commands import line
from runtime.cli.target import LATE_S, Target, pattern_target, target
from runtime.machine import clock
from torpor import Batch, Changes, Reverted, TorporError

SECRET: Final = "TORPOR_WEBHOOK_SECRET"
_PROGRESS_S: Final = 1.0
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
@click.option(
    "--skip-conflicts",
    is_flag=True,
    help="Leave out the rows that later writes are in the way of, and list them.",
)
@click.option("--dry-run", is_flag=True, help="Show the result, but change nothing.")
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def revert(
    admin: Admin,
    database: str,
    position: str,
    request: str,
    *,
    skip_conflicts: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Undo the one write at a POSITION of the history, and keep all later ones. If one of them is
    in the way, say how, and change nothing. The key needs the scope admin."""
    where = target(database, admin)
    with where.opened() as handle:
        written = handle.written_rows(position, request=request, timeout=LATE_S)
        if not admin.as_json:
            click.echo(f"The write at {position} made these changes, which a revert undoes:")
            admin.show(None, *changed_rows.shown(written.changes))

        def run(*, dry_run: bool) -> Reverted:
            with _showing_progress(where):
                return handle.revert(
                    position,
                    request=written.request,
                    skip_conflicts=skip_conflicts,
                    dry_run=dry_run,
                )

        if dry_run:
            done = run(dry_run=True)
        else:
            question = "" if yes else f"{_summary(run(dry_run=True), 'can be')}. Put them back?"
            admin.confirm(question, yes=yes)
            done = run(dry_run=False)
    result = attrs.asdict(done, recurse=False) | {
        "dry_run": dry_run,
        "changes": [*map(members, written.changes)],
        "skipped": [members(row.change) | {"cause": row.cause} for row in done.skipped],
    }
    left_out = changed_rows.shown_skipped(done.skipped) if done.skipped else []
    admin.show(result, *left_out, f"{database}: {_summary(done, 'can be' if dry_run else 'were')}")


def _summary(done: Reverted, verb: str) -> str:
    parts = [f"{done.rows} rows {verb} put back"]
    if done.virtual_tables:
        parts.append(f"with the changes of {', '.join(map(line, done.virtual_tables))}")
    if done.renumbered:
        parts.append(f"{done.renumbered} of them with a new rowid, because later rows have theirs")
    if done.skipped_rows:
        parts.append(f"and {done.skipped_rows} are left out")
    return ", ".join(parts)


@contextmanager
def _showing_progress(where: Target) -> Generator[None]:
    """Print what a revert is doing to standard error, once it has taken more than a moment."""
    ended = threading.Event()

    def poll() -> None:
        began, last = time.monotonic(), ""
        client = where.client()
        while not ended.wait(_PROGRESS_S):
            with suppress(TorporError):
                doing = client.database(where.database).revert_progress()
                if doing not in ("", last) and not ended.is_set():
                    click.echo(f"{time.monotonic() - began:.0f} s: {line(doing)}", err=True)
                last = doing
        client.disconnect()

    threading.Thread(target=poll, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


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


def _about(found: Changes, batch: Batch) -> dict[str, Any]:
    return {"database": found.database, "position": batch.position, "time": batch.time}


def _print(found: Changes, batch: Batch) -> None:
    for change in batch.changes:
        click.echo(json.dumps(_about(found, batch) | members(change)))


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
        body = json.dumps(about | {"changes": [*map(members, batch.changes)]}).encode()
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
