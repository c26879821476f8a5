"""The operations behind ``torpor migrate`` (decision 0065). Any node runs them.

They rehearse, and change the stored set. :mod:`runtime.node.rollouts` does the rest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from protocol.ids import DatabaseName, InvalidName, check_pattern
from protocol.state.node import NodeState
from runtime import operations
from runtime.gateway.sql import sets
from runtime.gateway.sql.messages import Migration
from runtime.gateway.sql.sets import MIGRATION_S, SYSTEM_APP, MigrationSet
from runtime.migrations import changes, folders
from runtime.migrations.store import Sets, SetStore
from runtime.node.rehearsals import Rehearsals
from runtime.node.rollouts import databases
from runtime.operations import Changed, DatabaseError, Rehearsal, Rejected

LISTED: Final = 100
"""A result names at most so many databases in each of its lists."""
_NAMED: Final = 10
"""And an error at most so many."""
_WAVES: Final = {
    "first": "the first database is being migrated",
    "ten": "the next ten databases are being migrated",
    "awake": "the databases that are awake are being migrated",
    "rest": "the hibernating databases are being woken and migrated",
}


class Migrations:
    """Every public method raises :class:`~runtime.operations.Rejected`. ``state`` is only read."""

    def __init__(self, state: NodeState, store: SetStore, rehearsals: Rehearsals) -> None:
        self._state, self._store, self._rehearsals = state, store, rehearsals

    async def check(self, given: operations.CheckMigrations) -> Rehearsal:
        migrations = await _parsed(given)
        await self._store.load()
        stored = self._store.of_app.get(given.app, ())
        changes.pushed(stored, given.match, migrations, eager=False, force=False)
        return await self._rehearse(given, migrations)

    async def push(self, given: operations.PushMigrations) -> operations.Pushed:
        """A deployment pushes its folder every time. If nothing is new, nothing is rehearsed."""
        migrations = await _parsed(given)
        pushed = partial(
            changes.pushed,
            match=given.match,
            migrations=migrations,
            eager=given.eager,
            force=given.force,
        )
        await self._store.load()
        rehearsal = None
        if pushed(self._store.of_app.get(given.app, ())).state == "rolling":
            rehearsal = await self._rehearse(given, migrations)
            if rehearsal.new_database or (rehearsal.failed and not given.force):
                raise Rejected(_why_not(rehearsal), "migration-failed")
        stored = await self._store.change(given.app, lambda now: changes.put(now, pushed(now)))
        one = changes.find(stored, given.match)
        what = "is being rolled out" if one.state == "rolling" else "was pushed before"
        detail = f"schema {len(migrations)} ({migrations[-1].name}) of {_label(given)} {what}"
        return operations.Pushed(detail, len(migrations), rehearsal)

    async def _rehearse(
        self, given: operations.OfSet, migrations: tuple[Migration, ...]
    ) -> Rehearsal:
        if self._state.syncing:  # it may not know all databases
            raise Rejected("this node is still syncing: try again, or on another", "busy")
        records = databases(self._state, given.app, given.match)
        report = await self._rehearsals.run(records, migrations, MIGRATION_S)
        slowest = max(report.databases, key=lambda one: one.seconds, default=None)
        failures = [DatabaseError(one.database, one.error) for one in report.failures]
        drift = [DatabaseError(one.database, "; ".join(one.drift)) for one in report.drifted]
        return Rehearsal(
            number=len(migrations),
            databases=len(report.databases),
            behind=sum(bool(one.runs or one.adopts or one.error) for one in report.databases),
            adopted=sum(bool(one.adopts) for one in report.databases),
            failed=len(failures),
            failures=failures[:LISTED],
            new_database=report.on_empty,
            drifted=len(drift),
            drift=drift[:LISTED],
            slowest=slowest.database if slowest else "",
            slowest_seconds=slowest.seconds if slowest else 0.0,
            seconds=report.seconds,
        )

    async def _change(
        self, given: operations.OfSet, changed: Callable[[MigrationSet], MigrationSet]
    ) -> MigrationSet:
        def of_all(now: Sets) -> Sets:
            return changes.put(now, changed(changes.find(now, given.match)))

        _check(given)
        return changes.find(await self._store.change(given.app, of_all), given.match)

    async def pause(self, given: operations.OfSet) -> Changed:
        one = await self._change(given, changes.paused)
        return Changed(f"{_label(given)} is paused: no database goes beyond schema {one.allowed}")

    async def resume(self, given: operations.ResumeMigrations) -> Changed:
        one = await self._change(given, partial(changes.resumed, force=given.force))
        what = "is being rolled out" if one.state == "rolling" else "was not paused"
        return Changed(f"schema {len(one.migrations)} of {_label(given)} {what}")

    async def undo(self, given: operations.UndoMigrations) -> Changed:
        one = await self._change(given, partial(changes.withdrawn, force=given.force))
        return Changed(f"withdrawn from {_label(given)}: {', '.join(one.withdrawn)}")

    async def forget(self, given: operations.OfSet) -> Changed:
        def without(now: Sets) -> Sets:
            forgotten = changes.find(now, given.match)
            return tuple(one for one in now if one is not forgotten)

        _check(given)
        await self._store.change(given.app, without)
        return Changed(f"{_label(given)} is no set any more; its databases keep their schemas")

    async def failed(self, given: operations.MigrationFailed) -> Changed:
        """A worker reports a database that it could not migrate for a client."""

        def noted(now: Sets) -> Sets:
            one = sets.set_of(now, given.name)
            if one is None or one.state == "undoing":
                return now
            # A database may fail in ever new ways, and each would be a write that all nodes read.
            known = given.name in one.failures or len(one.failures) >= changes.FAILURES
            return (
                now if known else changes.put(now, changes.failed(one, {given.name: given.error}))
            )

        if noted(stored := self._store.of_app.get(given.app, ())) != stored:
            await self._store.change(given.app, noted)
        return Changed("it is noted")

    async def status(self, given: operations.ListMigrations) -> list[operations.MigrationStatus]:
        """What this says of a set, all live nodes know."""
        found = [
            (app, one)
            for app, of_app in sorted((await self._store.announced()).items())
            for one in of_app
            if given.app in ("", app) and given.match in ("", one.match)
        ]
        return [await self._status(app, one) for app, one in found]

    async def _status(self, app: str, one: MigrationSet) -> operations.MigrationStatus:
        last = len(one.migrations)
        found = (await self._rehearsals.run(databases(self._state, app, one.match), [])).databases
        numbers = Counter(each.number for each in found if each.number is not None)
        current, failures = 0, list[DatabaseError]()
        for each in found:
            foreign = each.number is not None and each.checksum != one.checksum(each.number)
            if each.number == last and not foreign:
                current += 1
            elif error := one.failures.get(each.database, each.error):
                failures.append(DatabaseError(each.database, error))
            elif foreign and one.state != "undoing":
                error = f"its migration {each.number} is not one of the set"
                failures.append(DatabaseError(each.database, error))
        return operations.MigrationStatus(
            app=app,
            match=one.match,
            state=one.state,
            wave=one.wave,
            migrations=[each.name for each in one.migrations],
            previous=one.previous,
            target=one.target,
            databases=len(found),
            current=current,
            schemas=[operations.SchemaCount(*pair) for pair in sorted(numbers.items())],
            unknown=len(found) - numbers.total(),
            failures=failures[:LISTED],
            detail=f"{current} of {len(found)} databases have schema {last}; {_doing(one)}",
        )


def _doing(one: MigrationSet) -> str:
    if one.state == "rolling":
        return _WAVES[one.wave]
    if one.state == "paused":
        return f"it is paused, and no further database goes beyond schema {one.allowed}"
    if one.state == "done":
        return "any other is migrated before its next statement"
    restored = "are being restored" if one.state == "undoing" else "were to be restored"
    return f"those that had {', '.join(one.withdrawn)} {restored}"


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


async def _parsed(given: operations.CheckMigrations) -> tuple[Migration, ...]:
    _check(given)
    try:
        return tuple(await trio.to_thread.run_sync(folders.parse, given.files, given.baseline))
    except folders.FolderError as error:
        raise Rejected(str(error), "bad-request") from None


def _why_not(rehearsal: Rehearsal) -> str:
    if rehearsal.new_database:
        return f"nothing was pushed: it fails on a new database: {rehearsal.new_database}"
    lines = [f"{one.database}: {one.error}" for one in rehearsal.failures[:_NAMED]]
    summary = (
        f"nothing was pushed: it fails on {rehearsal.failed} of {rehearsal.databases} databases. "
        "Fix their data or the migration, or leave them behind with --force"
    )
    return "\n".join([summary, *lines])
