"""The command ``torpor import``, and its output.

The import of a folder is resumed by running it again. That needs no state: each database is
imported atomically, and one that exists is skipped only if it has the contents of its file.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final, get_args

import click
from attrs import Factory, evolve, frozen

from runtime.cli.importing import folders
from runtime.cli.importing.download import Remote, is_url
from runtime.cli.importing.report import ENFORCED, report
from runtime.cli.importing.sources import Source, Trust, digest, opened
from runtime.common.pages.convert import read_trailer
from runtime.common.sql.import_findings import Findings
from runtime.node.rqlited.salvage import RAFT_LOG
from runtime.sandbox.files.import_build import build, copy
from torpor import Imported, TorporError
from torpor.cli.admin import Admin, pass_admin
from torpor.cli.errors import Failed
from torpor.cli.output import echo, line
from torpor.cli.progress import progress
from torpor.cli.target import Failures, Target, failed, pattern_target, target
from torpor.cli.transfers import LONGEST_S, export

_THERE: Final = "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'"
_BROKEN: Final = ", but parts of it do not work"
_UNKNOWN: Final = "it is not known whether the import has happened; see torpor history"
_CORRECT: Final = "correct what the warnings name, in the source or after the import"


@click.command("import")
@click.argument("source", metavar="SOURCE")
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--replace",
    is_flag=True,
    help="Also if the database is not empty. The command prints how to undo this.",
)
@click.option("--dry-run", is_flag=True, help="Check SOURCE, list what would change, and end.")
@click.option(
    "--token",
    envvar="TORPOR_SOURCE_TOKEN",
    help="The token for a URL. Better in the environment: TORPOR_SOURCE_TOKEN.",
)
@click.option(
    "--trust",
    type=click.Choice(get_args(Trust)),
    help="If Raft's log and db.sqlite in the directory of an rqlite differ: which one is imported.",
)
@pass_admin
def import_(
    admin: Admin,
    source: str,
    database: str,
    *,
    replace: bool,
    dry_run: bool,
    token: str | None,
    trust: Trust | None,
) -> None:
    """Copy SOURCE into a database, all of it or nothing. The key needs the scope admin.

    SOURCE is a SQLite or libSQL file or an SQL script, also packed with gzip, the URL of a libSQL
    database, or the data directory of an rqlite 8 that was stopped. It is never changed.

    The command prints what it has checked, and a warning for each part of the database that does
    not work. Such a database is imported too, but --dry-run then ends with the exit code 1.

    SOURCE may also be a folder with a file for each tenant. Then NAME has a *, which stands for
    each file's name without its extension, as in 'shop/*'. Run the command again to resume."""
    how = _Import(replace=replace, dry_run=dry_run, trust=trust, command_line=admin.command_line)
    origin = Remote.of(source, token) if is_url(source) else Path(source)
    if isinstance(origin, Path) and not origin.exists():
        raise click.UsageError(f"{source} does not exist")
    if replace and not dry_run:
        admin.name_cluster()
    if isinstance(origin, Remote) or not origin.is_dir() or (origin / RAFT_LOG).exists():
        how.one(origin, target(database, admin))
    elif database.partition("/")[2].count("*") == 1:
        how.folder(origin, pattern_target(database, admin))
    else:
        raise click.UsageError(
            f"{source} is not the data directory of an rqlite. To import each of its files, give a "
            f"name with one *, such as '{database.partition('/')[0]}/*'"
        )


@frozen
class _Existing:
    """A database before the import."""

    objects: list[str]
    """The kind and the name of each of its tables, indexes, views and triggers."""
    foreign_keys: bool


@frozen
class _Result:
    """What has happened to one source, or would happen."""

    action: str
    """Such as ``imported`` or ``would be replaced``."""
    findings: Findings
    details: list[str] = Factory(list[str])
    """A line for each table, index, view and trigger."""
    undo: str = ""
    """The command that undoes a replacement."""

    @property
    def outcome(self) -> str:
        return self.action + (_BROKEN if self.findings.warnings else "")

    def summary(self, label: str) -> str:
        return f"{label}: {self.outcome}" + (f"; to undo it: {self.undo}" if self.undo else "")

    def remarks(self) -> list[str]:
        """The lines for the notes and the warnings."""
        warnings = [f"warning: {warning}" for warning in self.findings.warnings]
        return [*self.findings.notes, *warnings]


@frozen
class _Import:
    """The command's options."""

    replace: bool
    dry_run: bool
    trust: Trust | None
    command_line: Callable[..., str]
    """Returns the text of another command for the same cluster."""

    def one(self, origin: Path | Remote, where: Target) -> None:
        # A wrong key or name is found before a large file is read.
        try:
            existing = _existing(where)
        except Failed:
            # Replacing a database is also the remedy for one that cannot be read.
            if self.dry_run or not self.replace:
                raise
            existing = None
        if existing and existing.objects and not self.replace:
            raise Failed(
                f"not-empty: the database has the {existing.objects[0]}; --replace replaces it"
            )
        with opened(origin, self.trust) as source:
            result = self._run(source, where, existing)
        checked = [f"checked {check}" for check in result.findings.checked]
        echo("\n".join(map(line, [*result.details, *checked, *result.remarks()])))
        echo(result.summary(_name(where)))
        if self.dry_run and result.findings.warnings:
            raise Failed(_CORRECT)

    def folder(self, folder: Path, pattern: Target) -> None:
        """Import each file, and go on after one that fails."""
        files = folders.tenants(folder, pattern.app, pattern.database)
        failures = Failures()
        results: dict[str, _Result] = {}
        for number, (name, file) in enumerate(files.items(), 1):
            where = evolve(pattern, database=name)
            label = f"[{number}/{len(files)}] {_name(where)}"
            with failures.of(label):
                result = self._tenant(file, where)
                own = [line(remark) for remark in result.remarks() if ENFORCED not in remark]
                echo("\n  ".join([result.summary(label), *own]))
                results[name] = result
        _summarize(pattern.app, results)
        failures.check("correct that and run the command again, which skips what is imported")
        if self.dry_run and any(result.findings.warnings for result in results.values()):
            raise Failed(_CORRECT)

    def _tenant(self, file: Path, where: Target) -> _Result:
        """Import one file of a folder, unless the database already has its contents."""
        existing = _existing(where)
        with opened(file, self.trust) as source:
            if existing and existing.objects:
                if findings := _findings_if_imported(where, source, existing):
                    return _Result("already imported", findings)
                if not self.replace:
                    raise Failed(
                        f"not-empty: its contents differ from those of {file}. To keep the "
                        "database, take the file out of the folder; --replace replaces it"
                    )
            return self._run(source, where, existing)

    def _run(self, source: Source, where: Target, existing: _Existing | None) -> _Result:
        """Import a source, or only check it."""
        # An export brings its own setting. Otherwise a database keeps the one that it has.
        settings = read_trailer(source.file) or existing
        foreign_keys = not settings or settings.foreign_keys
        described = report(source, _name(where), foreign_keys=foreign_keys)
        if self.dry_run:
            with tempfile.TemporaryDirectory(prefix="torpor-import-") as place:
                findings = build(source.file, Path(place) / "built", foreign_keys=foreign_keys)
            findings.notes += described.notes
            dropped = existing.objects if existing else []
            details = [] if existing else [f"would create database {_name(where)}"]
            details += [f"would drop {each}" for each in dropped]
            details += [f"would create {each}" for each in described.contents]
            action = "would be replaced" if dropped else "would be imported"
            return _Result(action, findings, details)
        imported = _upload(where, source, replace=self.replace)
        findings = Findings(imported.checked, imported.warnings, imported.notes + described.notes)
        details = [f"created {each}" for each in described.contents]
        undo = ""
        if imported.undo and self.replace:
            undo = self.command_line("restore", _name(where), "--at", imported.undo)
        return _Result("imported", findings, details, undo)


def _summarize(app: str, results: dict[str, _Result]) -> None:
    """Print the last lines of a folder's import, from the result for each database's name."""
    checks = Counter(check for result in results.values() for check in result.findings.checked)
    for check, databases in checks.items():
        echo(f"checked {check}, databases: {databases}")
    outcomes = Counter(result.outcome for result in results.values())
    echo("; ".join(f"{count} {outcome}" for outcome, count in outcomes.items()))
    with_remarks: list[str] = []
    with_keys = 0
    for name, result in results.items():
        if any(ENFORCED not in remark for remark in result.remarks()):
            with_remarks.append(name)
        if any(ENFORCED in remark for remark in result.remarks()):
            with_keys += 1
    if with_remarks:
        echo(f"read the notes and warnings above for: {', '.join(with_remarks)}")
    if with_keys:
        switch = f"torpor set {app}/NAME --foreign-keys off"
        echo(f"the foreign keys of {with_keys} databases {ENFORCED} {switch}")


def _name(where: Target) -> str:
    return f"{where.app}/{where.database}"


def _existing(where: Target) -> _Existing | None:
    try:
        with where.client() as client:
            if where.database not in client.list(prefix=where.database, limit=1):
                return None
            database = client.database(where.database)
            objects = [f"{kind} {name}" for kind, name in database.query(_THERE, wake=False).rows]
            return _Existing(objects, database.settings().foreign_keys)
    except TorporError as error:
        raise _failure(error) from None


def _findings_if_imported(where: Target, source: Source, existing: _Existing) -> Findings | None:
    """Return the findings of an import, if the database has exactly the schema and the rows that
    the import would give it. So a second run repeats the warnings of the first."""
    with tempfile.TemporaryDirectory(prefix="torpor-import-") as place:
        wanted = Path(place) / "wanted"
        present = Path(place) / "present"
        findings = copy(source.file, wanted, 0, foreign_keys=existing.foreign_keys, admin=True)
        export(where, present)
        return findings if digest(wanted) == digest(present) else None


def _upload(where: Target, source: Source, *, replace: bool) -> Imported:
    size = source.file.stat().st_size
    done = 0

    def doing() -> str:
        return "" if done < size else where.doing() or "checking the file"

    with (
        where.client(LONGEST_S) as client,
        progress(f"Importing {_name(where)}", size, unit="bytes", doing=doing) as advance,
    ):

        def read(sent: int) -> None:
            nonlocal done
            if sent == size:
                source.check_unchanged()
            advance(sent - done)
            done = sent

        try:
            target = client.database(where.database)
            return target.import_file(source.file, replace=replace, progress=read)
        except TorporError as error:
            raise _failure(error) from None
        except KeyboardInterrupt:
            # This is not raised as Failed, after which a folder's next file would be imported.
            was_sent = done == size
            outcome = f"interrupted; {_UNKNOWN if was_sent else 'nothing was imported'}"
            again = "For a folder, run the command again to import the rest"
            raise click.ClickException(f"{_name(where)}: {outcome}. {again}") from None


def _failure(error: TorporError) -> Failed:
    outcome = _UNKNOWN if error.may_have_committed else "nothing was imported"
    return type(failed(error))(f"{outcome}: {error.type}: {error.detail}")
