"""Migrates a database of a set before a statement runs on an older schema.

The first gateway gives each call the migration that its database must have. The sandbox checks that
in the snapshot that it is about to use, and otherwise fails with ``schema-behind``. Only then does
the gateway have the database's writer migrate it, and repeat the call. No gateway remembers a
database's schema, so wakes, creations, restores, forks and imports need no rule of their own (P72).

If the migration fails, the node is notified, and the database serves with the schema that it has.
Once the set lists that failure, only a rollout tries again, because each attempt may keep the
database's clients waiting for long. A client that has named a schema never gets an older one.

See ``specs/design/migrations.md#the-schema-gate``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

import msgspec
from attrs import evolve
from msgspec.structs import replace

from runtime.common.channel.frames import MigrationSets
from runtime.common.operations.declaration import LOCAL
from runtime.common.operations.migrations import FAILED, Fault, MigrationFailed
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError
from runtime.common.sql import sets
from runtime.common.sql.messages import BEHIND, Outcome, Request, Statement
from runtime.common.sql.sets import MigrationSet
from runtime.common.sql.work import Migrate, Migrated
from runtime.gateway.database.gates import Permit
from runtime.gateway.pool.sandboxes import seconds_until
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.router import Local, Router

LOADING_S: Final = 5.0
"""How long the calls of a new worker wait for the sets. Then they run without them."""
RETRY_S: Final = 10.0
"""If the set does not list the failure of a migration, as when it has too many, a worker tries
again after this time, or when the sets change."""
_MARGIN_S: Final = 2.0
"""A migration times out this long before its call does, so that the timeout can be reported as the
failure of that migration."""
_ITS_FAULT: Final = frozenset(
    {
        *("sql-error", "sql-refused", "too-large", "value-not-exact", "internal-error"),
        *("limit-exceeded", "query-timeout", "quota-reached"),
    }
)
"""The error types that are caused by a migration or by its database's data. Any other error, such
as a full disk, may be transient."""
_NODE: Final = Caller("", key_id=LOCAL, operator=True)


class KnownSets:
    """The sets that the node has sent to this worker."""

    def __init__(self) -> None:
        self.of_app: dict[str, tuple[MigrationSet, ...]] = {}
        self.loaded = asyncio.Event()
        self.failed: set[tuple[str, str]] = set()
        """The application and name of databases whose migration has just failed."""

    def learn(self, frame: MigrationSets) -> None:
        self.failed = {key for key in self.failed if key[0] != frame.app}
        if found := sets.decode(frame.sets):
            self.of_app[frame.app] = found
        else:
            self.of_app.pop(frame.app, None)

    def of(self, app: str, name: str) -> MigrationSet | None:
        return sets.set_of(self.of_app.get(app, ()), name)

    async def wait(self) -> None:
        """Wait until the sets are loaded, but for at most :data:`LOADING_S`. If the database that
        stores them is down, that must not stop all other databases."""
        if not self.loaded.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(LOADING_S):
                    await self.loaded.wait()
            self.loaded.set()


class SchemaGate:
    """Brings a database up to the schema of its set before a call runs. ``timeout_s`` is how long
    SQLite may take for the migration of one database."""

    def __init__(
        self,
        known: KnownSets,
        router: Router,
        queues: Queues,
        timeout_s: float,
    ) -> None:
        self._timeout_s = timeout_s
        self._known = known
        self._router = router
        self._queues = queues
        self._running: dict[tuple[str, str, int, str], asyncio.Task[Migrated]] = {}
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        """A lock for each incarnation, which lets only one migration run at a time."""

    # The first gateway.

    def applies(self, call: Call) -> bool:
        """Whether a call has to go through :meth:`run`. This check is the only cost for
        applications that have no migration sets."""
        known = self._known
        in_question = call.caller.app in known.of_app or not known.loaded.is_set()
        return in_question and call.migrates

    def target(self, call: Call, name: str) -> int:
        """Return the number of the schema that a new database of this name would get."""
        found = self._known.of(call.app, name)
        return found.target if call.migrates and found is not None else 0

    def first_migration(self, call: Call, name: str) -> Statement | None:
        """Return the statement that would give a new database of this name its tables, if any."""
        found = self._known.of(call.app, name)
        if found is None or not self.target(call, name):
            return None
        return found.plan.statement(found.target, f"{call.app}/{name}")

    async def run(
        self, call: Call, request: Request, attempt: Callable[[Call, Request], Awaitable[Outcome]]
    ) -> Outcome:
        """Run ``attempt`` and return its result. If the database is behind its set, migrate it and
        run ``attempt`` again. Raises :class:`ApiError`."""
        await self._known.wait()
        name = request.database
        if (found := self._known.of(call.app, name)) is None:
            return await attempt(call, request)

        def needing(number: int) -> Call:
            number = max(number, call.schema)
            return replace(call, schema=number, schema_digest=found.plan.digest(number))

        has_failed = (call.app, name) in self._known.failed or (
            name in found.final and await self._has_failed_finally(call, name, found)
        )
        if not found.target or has_failed:
            return await attempt(needing(0), request)
        try:
            return await attempt(needing(found.target), request)
        except ApiError as problem:
            if problem.type != BEHIND:
                raise
        migrated = await self._shared(call, name, found.target)
        return await attempt(needing(migrated.number), request)

    async def _has_failed_finally(self, call: Call, name: str, of_set: MigrationSet) -> bool:
        """Return whether the failure that the set lists under this name forbids another attempt.
        This does not wake the database. Raises :class:`ApiError`."""
        if of_set.failures[name].number > of_set.target:
            return False
        try:
            database = await self._queues.describe(call.app, name, call.deadline)
        except ApiError as problem:
            if problem.type != "no-such-database":
                raise
            return False
        return (database.incarnation, database.restored) == of_set.final[name]

    async def _shared(self, call: Call, name: str, number: int) -> Migrated:
        """Wait for the database's migration, and start it if necessary. All calls share one task,
        which may outlast them."""
        key = (call.app, name, number, call.caller.incarnation)
        if (task := self._running.get(key)) is None:
            task = self._running[key] = asyncio.create_task(self._on_demand(call, name, number))
            task.add_done_callback(lambda _: self._running.pop(key).exception())
        await asyncio.wait((task,), timeout=seconds_until(call.deadline))
        if not task.done():
            raise ApiError(BEHIND, f"the database is being migrated to schema {number}: retry")
        if isinstance(problem := task.exception(), ApiError):
            raise evolve(problem, may_have_committed=False)  # the client's statement has not run
        return task.result()

    async def _on_demand(self, call: Call, name: str, number: int) -> Migrated:
        """Migrate a database for a client's call, and report a failure to the node. The client
        needs only the right to read, because it is the set's owner who has ordered the
        migration."""
        loop = asyncio.get_running_loop()
        caller = Caller(call.app, incarnation=call.caller.incarnation)
        own = Call(caller, call.request_id, "", b"", self._timeout_s, loop.time() + self._timeout_s)
        result = await self.migrate(own, Migrate(name, number))
        if result.fault is not None:
            failure = msgspec.json.encode(
                MigrationFailed(app=call.app, name=name, fault=result.fault)
            )
            report = replace(own, caller=_NODE).with_timeout(LOADING_S, loop.time())
            with suppress(ApiError):  # the next try reports it again
                await self._queues.operate(FAILED, report, failure)
            self._known.failed.add((call.app, name))
            loop.call_later(RETRY_S, lambda: self._known.failed.discard((call.app, name)))
        return result

    # The writer.

    async def migrate(self, call: Call, wanted: Migrate) -> Migrated:
        """Have the database's writer migrate it. Raises :class:`ApiError` only for transient
        causes. The failure of a migration itself is in the result."""
        call = replace(call, writes=True, once=True, creates=False)
        if not call.caller.forwarded:  # An older gateway would not understand a report of progress.
            call = replace(call, extendable=True)
        return await self._router.run(call, wanted, "writer", self._one_at_a_time)

    async def _one_at_a_time(
        self, call: Call, wanted: Migrate, local: Local, permit: Permit
    ) -> Migrated:
        await self._known.wait()
        # Run one migration at a time. A repeated migration would change nothing, but an undo would
        # mistake it for the original one.
        async with self._locks.setdefault(permit.incarnation, asyncio.Lock()):
            # The wait for a wake, or for another attempt, does not count.
            call.report_progress(asyncio.get_running_loop().time())
            return await self._apply(call, local, permit, wanted)

    async def _apply(self, call: Call, local: Local, permit: Permit, wanted: Migrate) -> Migrated:
        """Apply the missing migrations in order. The set is looked up again before each one, so
        that a pause or an undo stops the remaining ones."""
        call = call.with_timeout(call.timeout_s - _MARGIN_S, asyncio.get_running_loop().time())
        has = 0
        while (found := self._known.of(call.app, wanted.database)) is not None:
            plan = found.plan
            last = min(wanted.number, found.allowed)
            # A new database gets many migrations in one commit. That commit stops at `previous`,
            # because an undo needs a position after that migration.
            number = max(has + 1, min(found.previous, last))
            if number > last or plan.at(number) is None:
                break
            if not await self._has(call, local, permit, (number, plan.digest(number))):
                request = Request([plan.statement(number, f"{call.app}/{wanted.database}")])
                try:
                    error = (await local.writer.submit(call, permit, request, alone=True)).error
                except ApiError as problem:
                    if problem.type not in _ITS_FAULT or problem.may_have_committed:
                        raise
                    return Migrated(has, Fault(problem.type, number, problem.code))
                if error is not None and error.type not in _ITS_FAULT:
                    raise ApiError(error.type, error.detail)
                if error is not None:
                    return Migrated(has, Fault(error.type, number, error.code))
            has = number
        return Migrated(has)

    async def _has(self, call: Call, local: Local, permit: Permit, schema: tuple[int, str]) -> bool:
        """Whether the database has the schema with this number and digest."""
        name = local.replica.gate.name
        request = Request([Statement("SELECT 1", "select")], schema=schema, database=name)
        outcome = await local.replica.read(call, permit, request, "weak")
        if outcome.error is not None and not outcome.behind:
            raise ApiError(outcome.error.type, outcome.error.detail, limit=outcome.error.limit)
        return not outcome.behind
