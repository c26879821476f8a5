"""The command ``torpor extract``. It writes each database of a data directory, a replica or a
bucket as a plain SQLite file, and reports the databases and writes that are missing."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

import apsw
import click
import msgspec

from runtime.cli.extracting import sources
from runtime.cli.extracting.sources import Built, Failed, Source
from runtime.common.machine import clock
from runtime.common.machine.directories import make_directory, sync_directory
from runtime.common.operations.declaration import Rejected
from runtime.common.pages.outer import Damaged
from runtime.common.requests.problems import ApiError
from runtime.common.settings.kinds import InvalidValue, bucket_url
from runtime.gateway.pool.files import exported
from runtime.node.history.bucket import audit, backup
from runtime.node.history.bucket.encryption import Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.overlap import overlapping
from runtime.node.history.errors import HistoryError
from runtime.node.version_file import WrongRelease
from torpor.cli.output import echo

_ERRORS: Final = (Failed, HistoryError, apsw.Error, OSError)
_SCRATCH_PREFIX: Final = ".extracting-"
_AT_ONCE: Final = 8
_AUDIT_FILE: Final = "audit.jsonl"


@click.command()
@click.argument("source")
@click.argument("output", metavar="OUTPUT_DIR", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--secret-file",
    type=click.Path(path_type=Path),
    help="The file with the secret that encrypts the bucket.",
)
@click.option(
    "--match",
    default="*",
    metavar="APP/PATTERN",
    help="Extract only the databases that match, such as 'shop/t-*'.",
)
@click.option(
    "--at",
    metavar="TIME",
    help="Extract a bucket's state at this time: 10m ago, or 2026-01-31T12:00:00Z.",
)
@click.option("--partial", is_flag=True, help="Also write databases that are known to lack writes.")
def extract(
    source: str,
    output: Path,
    secret_file: Path | None,
    match: str,
    at: str | None,
    *,
    partial: bool,
) -> None:
    """Write databases as plain SQLite files, OUTPUT_DIR/APP/NAME.sqlite. No node has to run.

    SOURCE is a stopped node's data directory, one replica's directory, a file in a replica's
    format, or a bucket with --secret-file. It is only read, and no file is overwritten. The exit
    code is 1 if a database could not be written; the others still are.

    From a bucket, it also writes the audit log to OUTPUT_DIR/audit.jsonl, if --match matches that
    name."""
    if secret_file is None and (at is not None or source.startswith("s3://")):
        raise click.UsageError("a bucket needs --secret-file, and --at needs a bucket")
    if "://" not in source:
        source = str(Path(source).resolve())
    if output.resolve().is_relative_to(source.removeprefix("file://")):
        raise click.UsageError("OUTPUT_DIR must be outside SOURCE, which is never changed")
    try:
        make_directory(output, 0o700)
        with ExitStack() as stack:
            scratch = Path(stack.enter_context(_scratch(output)))
            audit_complete = True
            if secret_file is None:
                opened_source = sources.local(Path(source), scratch, stack)
            else:
                address = backup.locate(bucket_url(source), Secret.read(secret_file))
                prefix = address.open()
                opened_source = sources.bucket(prefix, _parse_time(at), scratch)
                if fnmatchcase(_AUDIT_FILE, match):
                    audit_complete = _write_audit_log(prefix.objects, output / _AUDIT_FILE, scratch)
                if match == _AUDIT_FILE:
                    raise click.exceptions.Exit(0 if audit_complete else 1)
            complete = _write_all(opened_source, match, output, partial) and (
                audit_complete or partial
            )
    except (*_ERRORS, InvalidValue, WrongRelease) as error:
        raise click.ClickException(str(error)) from None
    if not complete:
        raise click.exceptions.Exit(1)


def _scratch(output: Path) -> tempfile.TemporaryDirectory[str]:
    """Return a temporary directory inside ``output``, so that the work is done on the disk that the
    operator has chosen for the results."""
    return tempfile.TemporaryDirectory(dir=output.absolute(), prefix=_SCRATCH_PREFIX)


def _parse_time(at: str | None) -> int | None:
    """Convert the value of ``--at`` to Unix nanoseconds. Returns None if it was not given."""
    if at is None:
        return None
    # This module is imported only here, because it takes long to load.
    from runtime.node.history.handlers.past import moment

    try:
        return moment(at, clock.wall_ns())
    except Rejected:
        forms = "a duration (10m), or a past time with its zone (2026-01-31T12:00:00Z)"
        raise click.UsageError(f"--at takes {forms}") from None


def _write_audit_log(objects: Objects, file: Path, scratch: Path) -> bool:
    """Write a bucket's audit log to ``file``, with one JSON object on each line, and print the
    outcome. Returns whether this was done without any error."""
    errors: list[str] = []
    try:
        with tempfile.NamedTemporaryFile(dir=scratch) as draft:
            for entry in audit.all_entries(objects, errors):
                draft.write(msgspec.json.encode(entry) + b"\n")
            if draft.tell():
                draft.flush()
                os.fsync(draft.fileno())
                os.link(draft.name, file)
                sync_directory(file.parent)
                echo(f"{file}: the audit log")
            else:
                echo("The bucket has no readable entry of the audit log.")
    except FileExistsError:
        errors.append(f"{file} already exists: move it away, or name another directory")
    except _ERRORS as error:
        errors.append(str(error))
    for error in errors:
        echo(f"Error: the audit log is not extracted completely: {error}", err=True)
    return not errors


def _write_all(source: Source, match: str, output: Path, partial: bool) -> bool:
    """Write the databases whose names match, and print a line for each. Returns whether all were
    written and the source has no known losses. With ``partial``, such losses are only warnings."""
    names = sorted(name for name in source.databases if fnmatchcase(name, match))
    errors = [] if names else [f"the source has no database that matches {match}"]

    def write(name: str) -> tuple[str, str]:
        """Return the line to print, or else an error."""
        try:
            return _write(source.databases[name], output, name, partial), ""
        except Damaged as damage:
            return "", f"{name} is not extracted, because it is damaged: {damage}"
        except _ERRORS as error:
            return "", f"{name} is not extracted: {error}"

    if source.sizes:
        outcomes = overlapping(write, names, source.sizes.__getitem__, _AT_ONCE)
    else:
        outcomes = map(write, names)
    for line, error in outcomes:
        if error:
            errors.append(error)
        else:
            echo(line)
    echo(source.caveat)
    for loss in source.losses:
        echo(f"{'Warning' if partial else 'Error'}: {loss}", err=True)
    for error in errors:
        echo(f"Error: {error}", err=True)
    return not errors and (partial or not source.losses)


def _write(build: Callable[[Path], Built | None], output: Path, name: str, partial: bool) -> str:
    """Write one database durably to ``output/NAME.sqlite``, and return the line to print about it.
    The file appears only when it is complete. Raises :class:`Damaged` or one of :data:`_ERRORS`."""
    file = output / f"{name}.sqlite"
    if os.path.lexists(file):
        raise Failed(f"{file} already exists: move it away, or name another directory")
    with _scratch(output) as scratch:
        # The sandboxes that replay and export the file expect the directory layout of a replica.
        (rebuilt := Path(scratch, "rqlite", "db.sqlite")).parent.mkdir()
        if (built := build(rebuilt)) is None:
            return f"{name} was created after that time, and is left out"
        if built.loss and not partial:
            raise Failed(f"{built.loss}; --partial writes what is there")
        try:
            plain = asyncio.run(exported([str(rebuilt)]))
        except ApiError as error:
            raise (Damaged if error.type == "storage-failed" else Failed)(error.detail) from None
        with plain, tempfile.NamedTemporaryFile(dir=scratch) as draft:
            shutil.copyfileobj(plain, draft)
            draft.flush()
            os.fsync(draft.fileno())
            make_directory(file.parent, 0o700)
            os.link(draft.name, file)  # Unlike a rename, a link never replaces an existing file.
    sync_directory(file.parent)
    return f"{file}: {built.state}" + (built.loss and f"; it may lack writes: {built.loss}")
