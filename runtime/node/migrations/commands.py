"""The operations behind ``torpor migrate``. Any node runs them.

They rehearse, and change the stored set. :mod:`runtime.node.migrations.rollouts` does the rest.

See ``specs/design/migrations.md``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from protocol.cluster import directory
from protocol.ids import DatabaseName, InvalidName, check_pattern
from protocol.state.node import NodeState
from protocol.wire.records import Record
from runtime.common.operations import migrations as operations
from runtime.common.operations.declaration import Changed, OfApp, Rejected
from runtime.common.operations.migrations import DatabaseError, Rehearsal
from runtime.common.sql import sets
from runtime.common.sql.plans import LARGEST, TOO_LARGE, Migration, Plan, Squash
from runtime.common.sql.sets import SYSTEM_APP, MigrationSet
from runtime.common.tasks.migrations import Finding, Folder, Parsed, Task
from runtime.node.migrations import changes, undo
from runtime.node.migrations.rollouts import AT_A_TIME, databases
from runtime.node.migrations.store import Sets, SetStore
from runtime.node.scans.scanner import COMMITTING, SandboxEnded, Scanner
from runtime.node.services.service import Service, handles

LISTED: Final = 100
"""A result names at most so many databases in each of its lists."""
_NAMED: Final = 10
"""An error message names at most this many databases."""
_WAVES: Final = {
    "first": "the first database is being migrated",
    "ten": "the next ten databases are being migrated",
    "awake": "the databases that are awake or slow are being migrated",
    "rest": "the hibernating databases are being woken and migrated",
}


class Migrations(Service):
    """The handlers of ``torpor migrate``. ``state`` is only read, and ``timeout_s`` is how long
    SQLite may take for the migration of one database."""

    def __init__(
        self, state: NodeState, store: SetStore, scanner: Scanner[Task, Finding], timeout_s: float
    ) -> None:
        self._timeout_s = timeout_s
        self._state = state
        self._store = store
        self._scanner = scanner

    @handles(operations.CHECK)
    async def check(self, given: operations.CheckMigrations) -> Rehearsal:
        folder = await self._parsed(given)
        pushed = await self._pushing(given, folder)
        rehearsal, _ = await self._rehearse(given, pushed(self._stored(given)).plan, folder)
        return rehearsal

    @handles(operations.PUSH)
    async def push(self, given: operations.PushMigrations) -> operations.Pushed:
        """Rehearse a folder's migrations, and store them in their set. A deployment pushes its
        folder every time, so the rehearsal is skipped if nothing is new and no rollout is under
        way."""
        folder = await self._parsed(given)
        pushed = partial(await self._pushing(given, folder), eager=given.eager, force=given.force)
        new = pushed(stored := self._stored(given))
        rehearsal = None
        old = next(
            (migration_set.plan for migration_set in stored if migration_set.match == given.match),
            Plan(),
        )
        is_same = (old.digest(old.last), old.baseline) == (
            new.plan.digest(new.plan.last),
            new.plan.baseline,
        )
        slow: dict[str, int] = {}
        if new.state == "rolling" or not is_same:
            rehearsal, slow = await self._rehearse(given, new.plan, folder)
            if rehearsal.new_database or (rehearsal.failed and not given.force):
                raise Rejected(_why_not(rehearsal), "migration-failed")
        stored = await self._store.change(
            given.app, lambda now: changes.put(now, changes.with_slow(pushed(now), slow))
        )
        migration_set = changes.find(stored, given.match)
        what = "was pushed before" if is_same else "is stored"
        what = "is being rolled out" if migration_set.state == "rolling" else what
        detail = (
            f"schema {migration_set.plan.last} ({migration_set.plan.names[-1]}) "
            f"of {_label(given)} {what}"
        )
        return operations.Pushed(detail, migration_set.plan.last, rehearsal)

    async def _parsed(self, given: operations.CheckMigrations) -> list[Migration]:
        _check(given)
        try:
            parsed = await self._scanner.request(
                given.app, Folder(given.files), self._timeout_s, Parsed, LARGEST
            )
        except SandboxEnded as error:
            raise Rejected(f"the folder could not be read: {error}", "bad-request") from None
        except OSError as error:
            raise Rejected(f"the folder could not be read: {error}", "busy") from None
        if parsed.too_large:
            raise Rejected(TOO_LARGE, "too-large", limit="body")
        if not parsed.migrations:
            raise Rejected(parsed.error, "bad-request")
        return parsed.migrations

    def _stored(self, given: OfApp) -> Sets:
        return self._store.of_app.get(given.app, ())

    async def _pushing(
        self, given: operations.CheckMigrations, folder: list[Migration]
    ) -> Callable[..., MigrationSet]:
        """Return :func:`changes.pushed` for this request, as a function of the stored sets."""
        await self._store.load()
        pushed = partial(changes.pushed, match=given.match, folder=folder, baseline=given.baseline)
        plan = pushed(self._stored(given)).plan
        stored = self._stored(given)
        if not plan.through(given.baseline) or any(
            migration_set.match == given.match for migration_set in stored
        ):
            return pushed
        # After `migrate forget`, only the databases know which migrations a baseline replaces:
        # those of the one that is furthest. Any that lags behind it then fails in the rehearsal.
        report = await self._scanner.run(self._databases(given), Task(plan, runs=False))
        _, digest = max((finding.unknown for finding in report.databases), default=(0, ""))
        return partial(pushed, squash=Squash(given.baseline, digest)) if digest else pushed

    def _databases(self, given: operations.OfSet) -> list[Record]:
        if self._state.syncing:  # A syncing node may not know all databases.
            raise Rejected("this node is still syncing: try again, or on another", "busy")
        return databases(self._state, given.app, given.match)

    async def _rehearse(
        self, given: operations.OfSet, plan: Plan, folder: list[Migration]
    ) -> tuple[Rehearsal, dict[str, int]]:
        """Return the result of a rehearsal, and its value for :attr:`MigrationSet.slow`."""
        order = [migration.name for migration in folder]
        task = Task(
            plan,
            runs=True,
            seconds=self._timeout_s,
            folder_order=order if order != plan.names else [],
        )
        report = await self._scanner.run(self._databases(given), task)
        slowest = max(report.databases, key=lambda found: found.expected_seconds, default=None)
        failures = [
            DatabaseError(finding.database, finding.error)
            for finding in report.databases
            if finding.error
        ]
        drift = [
            DatabaseError(database.database, "; ".join(database.drift))
            for database in report.databases
            if database.drift
        ]
        slow = {
            database.database: database.changed_bytes
            for database in report.databases
            if database.is_slow and database.recorded < plan.last
        }
        rehearsal = Rehearsal(
            number=plan.last,
            databases=len(report.databases),
            behind=sum(database.number != plan.last for database in report.databases),
            adopted=sum(
                (database.number or 0) > database.recorded for database in report.databases
            ),
            failed=len(failures),
            failures=failures[:LISTED],
            new_database=report.on_empty,
            drifted=len(drift),
            drift=drift[:LISTED],
            slowest=slowest.database if slowest else "",
            slowest_seconds=slowest.expected_seconds if slowest else 0.0,
            slowest_bytes=slowest.changed_bytes if slowest else 0,
            sql_seconds=max((database.seconds for database in report.databases), default=0.0),
            timeout_seconds=self._timeout_s,
            seconds=report.seconds,
        )
        return rehearsal, slow

    @handles(operations.CHECK_IMPORT)
    async def check_import(self, given: operations.CheckImport) -> None:
        """Rehearse what the next statement would do to this file, once it is the database.

        The set's baseline describes the databases that the set had when it was given. It says
        nothing about this file, which therefore has to pass without it too."""
        database = DatabaseName(given.app, given.name)
        file = Path(given.file)
        await self._store.load()
        migration_set = sets.set_of(self._store.of_app.get(database.app, ()), database.name)
        if migration_set is None or not migration_set.plan.migrations:
            return
        tasks = [Task(migration_set.plan, runs=True, seconds=self._timeout_s)]
        if migration_set.plan.baseline and database.name not in migration_set.plan.baselines:
            tasks.insert(0, Task(replace(migration_set.plan, baseline=""), runs=False))
        for task in tasks:
            finding = await self._scanner.of_file(database, file, task)
            if finding.error and finding.recorded < migration_set.plan.last:
                raise Rejected(
                    f"nothing was imported, because the migrations of "
                    f"{database.app}/{migration_set.match} "
                    f"cannot be applied to the file: {finding.error}",
                    "migration-failed",
                )

    @handles(operations.BASELINE)
    async def baseline(self, given: operations.SetBaseline) -> Changed:
        """Set the baseline of one database. If the database exists already, the baseline is first
        checked against it."""
        await self._store.load()
        label = f"{given.app}/{given.name}"
        migration_set = sets.set_of(self._stored(given), given.name)
        if migration_set is None:
            raise Rejected(f"{label} is in no migration set: push the folder first", "not-found")
        of_set = operations.OfSet(app=given.app, match=migration_set.match)
        changed = partial(changes.with_baseline, database=given.name, baseline=given.migration)
        plan = changed(migration_set).plan
        number = next(
            (
                migration.number
                for migration in plan.migrations
                if migration.name == given.migration
            ),
            0,
        )
        records = [
            record for record in self._databases(of_set) if record.creation.name == given.name
        ]
        report = await self._scanner.run(records, Task(plan, runs=True, seconds=self._timeout_s))
        for finding in report.databases:
            if finding.error:
                raise Rejected(f"nothing was changed: {label}: {finding.error}", "migration-failed")
        await self._change(of_set, changed)
        for finding in report.databases:
            if finding.number != number:
                has = f"has schema {finding.number} by its own record, or is empty"
                return Changed(f"{label} {has}, so the baseline counts only for a later import")
        return Changed(f"{label} counts as having schema {number} ({given.migration})")

    async def _change(
        self, given: operations.OfSet, changed: Callable[[MigrationSet], MigrationSet]
    ) -> MigrationSet:
        def of_all(now: Sets) -> Sets:
            return changes.put(now, changed(changes.find(now, given.match)))

        _check(given)
        return changes.find(await self._store.change(given.app, of_all), given.match)

    @handles(operations.PAUSE)
    async def pause(self, given: operations.OfSet) -> Changed:
        migration_set = await self._change(given, changes.paused)
        return Changed(
            f"{_label(given)} is paused: no database goes beyond schema {migration_set.allowed}"
        )

    @handles(operations.RESUME)
    async def resume(self, given: operations.ResumeMigrations) -> Changed:
        migration_set = await self._change(given, partial(changes.resumed, force=given.force))
        what = "is being rolled out" if migration_set.state == "rolling" else "was not paused"
        return Changed(f"schema {migration_set.plan.last} of {_label(given)} {what}")

    @handles(operations.UNDO)
    async def undo(self, given: operations.UndoMigrations) -> Changed:
        migration_set = await self._change(given, partial(changes.withdrawn, force=given.force))
        return Changed(f"withdrawn from {_label(given)}: {_withdrawn(migration_set)}")

    @handles(operations.FORGET)
    async def forget(self, given: operations.OfSet) -> Changed:
        def without(now: Sets) -> Sets:
            forgotten = changes.find(now, given.match)
            return tuple(migration_set for migration_set in now if migration_set is not forgotten)

        _check(given)
        await self._store.change(given.app, without)
        return Changed(f"{_label(given)} is no longer a set; its databases keep their schemas")

    @handles(operations.FAILED)
    async def failed(self, given: operations.MigrationFailed) -> Changed:
        """Record a worker's report of a database that it could not migrate for a client."""
        record = directory.chosen(self._state, DatabaseName(given.app, given.name).internal)
        if record is None:
            return Changed("its database is gone")
        contents = changes.contents_of(record)

        def noted(now: Sets) -> Sets:
            migration_set = sets.set_of(now, given.name)
            if migration_set is None or migration_set.state == "undoing":
                return now
            # Record only a database's first failure. It may fail in ever new ways, and each would
            # be a write that all nodes read.
            is_listed = given.name in migration_set.failures
            is_full = not is_listed and len(migration_set.failures) >= changes.FAILURES
            if is_full or migration_set.final.get(given.name) == contents:
                return now
            migration_set = changes.failed(migration_set, {given.name: given.fault})
            return changes.put(now, changes.made_final(migration_set, {given.name: contents}))

        if noted(stored := self._store.of_app.get(given.app, ())) != stored:
            await self._store.change(given.app, noted)
        return Changed("it is noted")

    @handles(operations.STATUS)
    async def status(self, given: operations.ListMigrations) -> list[operations.MigrationStatus]:
        """Return the status of each matching set. It first waits for the live nodes to confirm that
        they have these sets."""
        found = [
            (app, migration_set)
            for app, of_app in sorted((await self._store.announced()).items())
            for migration_set in of_app
            if given.app in ("", app) and given.match in ("", migration_set.match)
        ]
        return [await self._status(app, migration_set) for app, migration_set in found]

    async def _status(self, app: str, migration_set: MigrationSet) -> operations.MigrationStatus:
        last = migration_set.plan.last
        task = Task(migration_set.plan, runs=False)
        found = (
            await self._scanner.run(databases(self._state, app, migration_set.match), task)
        ).databases
        numbers = Counter(database.number for database in found if database.number is not None)
        current = 0
        failures = list[DatabaseError]()
        for database in found:
            if database.number == last and not database.error and (last or not database.unknown[0]):
                current += 1
            elif error := _error(migration_set, database):
                failures.append(DatabaseError(database.database, error))
        summary = f"{current} of {len(found)} databases have schema {last}"
        if last and (differing := numbers[last] - current):
            summary += f", and {differing} more have its migrations but differ from the folder"
        return operations.MigrationStatus(
            app=app,
            match=migration_set.match,
            state=migration_set.state,
            wave=migration_set.wave,
            migrations=migration_set.plan.names,
            first=migration_set.plan.migrations[0].number if last else 1,
            previous=migration_set.previous,
            target=migration_set.target,
            databases=len(found),
            current=current,
            schemas=[operations.SchemaCount(*pair) for pair in sorted(numbers.items())],
            unknown=len(found) - numbers.total(),
            failures=failures[:LISTED],
            detail="; ".join([summary, _doing(migration_set), *_progress(migration_set, found)]),
        )


def _error(of_set: MigrationSet, finding: Finding) -> str:
    """Return what is wrong with a database that lacks the set's schema, or an empty string."""
    fault = of_set.failures.get(finding.database)
    if fault in undo.REASONS:
        return undo.REASONS[fault]
    if finding.error == COMMITTING:
        return ""
    # During an undo, it is no error to have a withdrawn migration.
    if finding.error and not (of_set.state == "undoing" and finding.unknown[0]):
        return finding.error
    if fault is None:
        return ""
    retry = ", and `torpor migrate resume` tries again" if finding.database in of_set.final else ""
    if not fault.number:
        return f"it could not be reached ({fault.problem}){retry}"
    return (
        f"the migration to schema {fault.number} has failed with {fault.code or fault.problem}: "
        f"`torpor migrate check` names the statement and the row{retry}"
    )


def _progress(of_set: MigrationSet, findings: list[Finding]) -> list[str]:
    """Describe how far a rollout has come with those slow databases that are furthest."""
    pending = [
        finding
        for finding in findings
        if of_set.state == "rolling"
        and finding.database in of_set.slow
        and finding.recorded < of_set.plan.last
    ]
    pending.sort(key=lambda finding: (finding.error != COMMITTING, -finding.staged_bytes))
    texts: list[str] = []
    for finding in pending[:AT_A_TIME]:
        if finding.error == COMMITTING:
            doing = "is committing"
        elif finding.staged_bytes:
            total = max(of_set.slow[finding.database], finding.staged_bytes)
            doing = f"has replicated {finding.staged_bytes / 1e6:.0f} of about {total / 1e6:.0f} MB"
        else:
            doing = "is waiting, or running its statements"
        texts.append(f"{finding.database} {doing}")
    return texts


def _doing(migration_set: MigrationSet) -> str:
    if migration_set.state == "rolling":
        return _WAVES[migration_set.wave]
    if migration_set.state == "paused":
        return f"it is paused, and no further database goes beyond schema {migration_set.allowed}"
    if migration_set.state == "done":
        return "any other is migrated before its next statement, unless it has failed"
    restored = "are being restored" if migration_set.state == "undoing" else "were to be restored"
    return f"those that had {_withdrawn(migration_set)} {restored}"


def _withdrawn(migration_set: MigrationSet) -> str:
    return ", ".join(migration.name for migration in migration_set.withdrawn)


def _label(given: operations.OfSet) -> str:
    return f"{given.app}/{given.match}"


def _check(given: operations.OfSet) -> None:
    try:
        DatabaseName(given.app, "any")
        check_pattern(given.match)
    except InvalidName as error:
        raise Rejected(str(error), "invalid-name") from None
    if given.app == SYSTEM_APP:
        raise Rejected(f"the databases of {SYSTEM_APP} are Torpor's own", "forbidden")


def _why_not(rehearsal: Rehearsal) -> str:
    if rehearsal.new_database:
        return f"nothing was pushed: it fails on a new database: {rehearsal.new_database}"
    lines = [f"{failure.database}: {failure.error}" for failure in rehearsal.failures[:_NAMED]]
    summary = (
        f"nothing was pushed: it fails on {rehearsal.failed} of {rehearsal.databases} databases. "
        "Fix their data or the migration, or leave them behind with --force"
    )
    return "\n".join([summary, *lines])
