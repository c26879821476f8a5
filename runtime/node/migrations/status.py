"""Computes the status of a migration set: how many databases have each schema, and which have
failed.

See ``specs/design/migrations.md#the-status``.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from typing import Final
from weakref import WeakSet

import trio

from protocol.state.node import NodeState
from protocol.wire.records import Record
from runtime.common.operations import migrations as operations
from runtime.common.operations.migrations import CANCELLED, REHEARSED, RESUMED, DatabaseError
from runtime.common.sql.plans import Plan
from runtime.common.sql.sets import ALL_OTHERS, MigrationSet
from runtime.common.tasks.migrations import Finding, Task
from runtime.node.migrations import changes, undo
from runtime.node.migrations.census import Census
from runtime.node.migrations.rollouts import AT_A_TIME
from runtime.node.scans import selection
from runtime.node.scans.scanner import COMMITTING, Scanner
from runtime.node.scans.selection import Selection

LISTED: Final = 100
"""The maximum number of databases in each list of a response, such as the list of failures."""
_WAVES: Final = {
    "first": "the first database is being migrated",
    "ten": "the next ten databases are being migrated",
    "awake": "the databases that are awake or slow are being migrated",
    "rest": "the databases that have woken meanwhile are being migrated",
}


class Statuses:
    """Reads the databases of migration sets. ``state`` is the engine's state, which is only read.
    ``timeout_s`` is how long SQLite may take for the migration of one database."""

    def __init__(self, state: NodeState, scanner: Scanner[Task, Finding], timeout_s: float) -> None:
        self._state = state
        self._scanner = scanner
        self._timeout_s = timeout_s
        self.censuses: dict[tuple[str, str], Census] = {}
        """The complete census of each set that was pushed or listed here, by its application and
        pattern."""
        self._listening = defaultdict[str, WeakSet[Census]](WeakSet)
        """The censuses of each application, including those that are still being filled."""

    def record_changed(self, incarnation: str) -> None:
        """Notify the censuses that a record was added, changed or removed."""
        record = self._state.records.get(incarnation)
        for app in self._listening if record is None else [record.creation.app]:
            for census in self._listening.get(app, ()):
                census.record_changed(incarnation)

    def new_census(self, app: str, match: str, plan: Plan) -> Census:
        census = Census(self._state, app, match, plan)
        self._listening[app].add(census)
        return census

    async def _census(self, app: str, migration_set: MigrationSet) -> Census:
        """Return the census of a set. In a new one, all databases are pending."""
        census = self.censuses.get((app, migration_set.match))
        rehearses = _has_unlisted_failures(migration_set)
        if (
            census is None
            or census.plan != migration_set.plan
            or (rehearses and not census.is_rehearsed)
        ):
            census = self.new_census(app, migration_set.match, migration_set.plan)
            async for records in Selection(self._state, app, migration_set.match):
                census.note(records)
            self.censuses[app, migration_set.match] = census
        census.is_rehearsed = rehearses
        return census

    async def _read(
        self, migration_set: MigrationSet, records: list[Record], deadline: float
    ) -> list[Finding] | None:
        """Return what a scan finds in these databases of a set.

        If the set has no room for all its failures, only a rehearsal shows which of the other
        databases that are behind fail too. Returns None if that has not ended by ``deadline``."""
        plan = migration_set.plan
        findings = (await self._scanner.run(records, Task(plan, runs=False))).databases
        if not _has_unlisted_failures(migration_set):
            return findings
        behind = {
            finding.database
            for finding in findings
            if finding.number != plan.last
            and not finding.error
            and finding.database not in migration_set.failures
        }
        doubtful = [record for record in records if record.creation.name in behind]
        if not doubtful:
            return findings
        with trio.move_on_at(deadline):
            task = Task(plan, runs=True, seconds=self._timeout_s)
            rehearsed = (await self._scanner.run(doubtful, task)).databases
            return [finding for finding in findings if finding.database not in behind] + rehearsed
        return None

    async def of(
        self, app: str, migration_set: MigrationSet, deadline: float, cursor: str = ""
    ) -> operations.MigrationStatus:
        """Read the pending databases of a set's census, and return the set's status. Those that are
        left at ``deadline`` count as unknown, and the next call continues with them. The listed
        databases begin after the name ``cursor``."""
        last = migration_set.plan.last
        census = await self._census(app, migration_set)
        listed = {*migration_set.slow, *migration_set.failures} - {ALL_OTHERS}
        numbers, pending = census.take(sorted(listed))
        total = numbers.total()
        current = numbers[last]
        failed = 0
        failed_behind = 0
        failures = list[DatabaseError]()
        ahead: list[str] = []
        slow: list[Finding] = []
        while pending:
            await trio.lowlevel.checkpoint()
            records = [*filter(None, map(self._state.records.get, pending[-selection.PAGE :]))]
            findings = await self._read(migration_set, records, deadline)
            if findings is None:
                break
            del pending[-selection.PAGE :]
            census.note(records, findings)
            total += len(findings)
            slow += [finding for finding in findings if finding.database in migration_set.slow]
            for finding in findings:
                error = _error(migration_set, finding)
                if _is_ahead(migration_set, finding) and not error:
                    ahead.append(finding.database)
                    continue
                if finding.number is not None:
                    numbers[finding.number] += 1
                if _is_current(migration_set, finding):
                    current += 1
                elif error:
                    failed += 1
                    if finding.number is not None and finding.number < last:
                        failed_behind += 1
                    if finding.database > cursor:
                        failures.append(DatabaseError(finding.database, error))
            failures = sorted(failures, key=lambda failure: failure.database)[:LISTED]
            if trio.current_time() > deadline:
                break
        total += len(pending)
        summary = f"{current} of {total} databases have schema {last}"
        if last and (differing := numbers[last] - current) and migration_set.state != "undone":
            summary += f", and {differing} more have its migrations but differ from the folder"
        if ahead:
            summary += (
                f", and {len(ahead)} are ahead of it, and serve with the schema that they have"
            )
        if pending:
            summary += f"; {len(pending)} have not been read yet, and the next status reads on"
        return operations.MigrationStatus(
            app=app,
            match=migration_set.match,
            state=migration_set.state,
            wave=migration_set.wave,
            migrations=migration_set.plan.names,
            first=migration_set.plan.migrations[0].number if last else 1,
            previous=migration_set.previous,
            target=migration_set.target,
            databases=total,
            current=current,
            schemas=[operations.SchemaCount(*pair) for pair in sorted(numbers.items())],
            unknown=total - numbers.total() - len(ahead),
            failures=failures,
            detail="; ".join(
                [summary, describe_state(migration_set), *_progress(migration_set, slow)]
            ),
            failed=failed,
            failed_behind=failed_behind,
            push=migration_set.push,
            withdrawn=[migration.name for migration in migration_set.withdrawn],
            ahead=len(ahead),
            ahead_names=heapq.nsmallest(LISTED, (name for name in ahead if name > cursor)),
        )


def _has_unlisted_failures(migration_set: MigrationSet) -> bool:
    """Return whether a rollout that has stopped may have failed on more databases than the set
    remembers."""
    has_stopped = migration_set.state in ("paused", "done", "undone")
    return has_stopped and changes.may_have_unlisted_failures(migration_set)


def _is_ahead(migration_set: MigrationSet, finding: Finding) -> bool:
    """Return whether a database has all migrations of the set, and further ones."""
    return finding.recorded == migration_set.plan.last and bool(finding.unknown[0])


def _is_current(migration_set: MigrationSet, finding: Finding) -> bool:
    """Return whether a database has the set's newest schema, and no other migration."""
    name = finding.database
    fault = None if name in migration_set.final else migration_set.failures.get(name)
    is_unreached = fault not in (None, REHEARSED, *undo.obstacles(force=False))
    if migration_set.state == "undone" and is_unreached:
        return False  # The undo has not reached it, so a withdrawn migration may still commit.
    is_ahead = _is_ahead(migration_set, finding)
    return finding.number == migration_set.plan.last and not finding.error and not is_ahead


def _error(migration_set: MigrationSet, finding: Finding) -> str:
    """Return the error that the status shows for a database that does not have the set's newest
    schema, or an empty string if it has no error."""
    fault = migration_set.failures.get(finding.database)
    if finding.error == COMMITTING:
        return ""
    if finding.error:
        return finding.error
    if fault == undo.NOT_IN_HISTORY:
        return (
            "it had the migration before this push, or its history is too short: leave it ahead, "
            "or replace it by an import of an earlier copy, which loses its later writes"
        )
    if fault in (None, undo.KEPT):
        return ""
    if fault == REHEARSED:
        return (
            "its migration has failed in the rehearsal: a check of the folder names the statement "
            "and the row, and resuming the rollout tries again"
        )
    is_final = finding.database in migration_set.final
    retry = ", and resuming the rollout tries again" if is_final else ""
    if fault in (CANCELLED, RESUMED):
        return f"its migration was cancelled{retry}"
    if not fault.number:
        return f"it could not be reached ({fault.problem}){retry}"
    return (
        f"the migration to schema {fault.number} has failed with {fault.code or fault.problem}: "
        f"a check of the folder names the statement and the row{retry}"
    )


def _progress(migration_set: MigrationSet, findings: list[Finding]) -> list[str]:
    """Return a line of progress for each of the slow databases that the rollout has yet to migrate.
    Only the :data:`AT_A_TIME` databases that are furthest along are included."""
    pending = [
        finding
        for finding in findings
        if migration_set.state == "rolling"
        and finding.database in migration_set.slow
        and finding.recorded < migration_set.plan.last
    ]
    pending.sort(key=lambda finding: (finding.error != COMMITTING, -finding.staged_bytes))
    texts: list[str] = []
    for finding in pending[:AT_A_TIME]:
        if finding.error == COMMITTING:
            doing = "is committing"
        elif finding.staged_bytes:
            total = max(migration_set.slow[finding.database], finding.staged_bytes)
            doing = f"has replicated {finding.staged_bytes / 1e6:.0f} of about {total / 1e6:.0f} MB"
        else:
            doing = "is waiting, or running its statements"
        texts.append(f"{finding.database} {doing}")
    return texts


def describe_state(migration_set: MigrationSet) -> str:
    if migration_set.state == "rolling" and migration_set.wave == "rest" and migration_set.eager:
        return "the hibernating databases are being woken and migrated"
    if migration_set.state == "rolling":
        return _WAVES[migration_set.wave]
    if migration_set.state == "paused" and migration_set.is_released:
        return (
            f"no wave runs, but schema {migration_set.target} is released, so a database still "
            "gets it before its next statement"
        )
    if migration_set.state == "paused":
        return f"it is paused, and no further database goes beyond schema {migration_set.allowed}"
    if migration_set.state == "done":
        return "any other database is migrated before its next statement, unless it has failed"
    if migration_set.state == "undoing":
        return f"the databases that had {withdrawn_names(migration_set)} are being restored"
    return f"the push of {withdrawn_names(migration_set)} is undone"


def withdrawn_names(migration_set: MigrationSet) -> str:
    return ", ".join(migration.name for migration in migration_set.withdrawn)
