"""Gives a fork of the present, or a database that is undropped under another name, the migrations
that its source has only shown."""

from __future__ import annotations

import msgspec

from protocol.ids import DatabaseName
from runtime.common.operations import migrations as operations
from runtime.common.operations.declaration import Rejected
from runtime.common.requests.problems import ApiError
from runtime.common.sql.sets import MigrationSet, set_of
from runtime.common.sql.work import MIGRATE_ENDPOINT, STORE_SHOWN_ENDPOINT, Migrate, Migrated
from runtime.node.migrations.lease import SetLease
from runtime.node.migrations.store import SetStore
from runtime.node.services.service import Service, handles
from runtime.node.workers.workers import GatewayHost


class Forks(Service):
    def __init__(self, store: SetStore, lease: SetLease, gateway: GatewayHost) -> None:
        self._store = store
        self._lease = lease
        self._gateway = gateway

    async def _set_left(self, app: str, source: str, copy: str) -> MigrationSet | None:
        """Return the set of the database ``source``, unless a database with its contents and the
        name ``copy`` shows the same migrations. Raises :class:`Rejected`."""
        sets = await self._lease.current(app)
        migration_set = set_of(sets, source)
        if migration_set is None or copy == source:
            return None
        has_own_baseline = source in migration_set.plan.baselines
        if set_of(sets, copy) is migration_set and not has_own_baseline:
            return None
        return migration_set

    @handles(operations.BEFORE_FORK)
    async def before_fork(self, arguments: operations.BeforeFork) -> None:
        if await self._set_left(arguments.app, arguments.name, arguments.fork) is None:
            return
        name = arguments.name.encode()
        timeout_s = operations.BEFORE_FORK.timeout_s
        try:
            await self._gateway.submit(arguments.app, STORE_SHOWN_ENDPOINT, name, timeout_s)
        except ApiError as problem:
            raise Rejected(problem.detail, problem.type, limit=problem.limit) from None

    def shown_schemas(self, database: DatabaseName) -> tuple[str, ...] | None:
        """Return the digests of a database's released schema and of the one before the last push,
        by this node's copy of the sets, or None if it has no copy yet."""
        if not self._store.is_complete:
            return None
        migration_set = set_of(self._store.copy.of(database.app), database.name)
        if migration_set is None:
            return ()
        numbers = (migration_set.target, migration_set.previous)
        return tuple(filter(None, map(migration_set.plan.digest, numbers)))

    @handles(operations.AFTER_UNDROP)
    async def after_undrop(self, arguments: operations.AfterUndrop) -> str:
        try:
            return await self._migrate_undropped(arguments)
        except (ApiError, Rejected) as error:
            cause = error.detail if isinstance(error, ApiError) else error
            # With this problem, no client repeats the request as if nothing had happened.
            raise Rejected(
                f"{arguments.app}/{arguments.name} is back, but may lack migrations that it had "
                f"shown: undrop it again, and replace it. The cause is that {cause}",
                "may-have-committed",
            ) from None

    async def _migrate_undropped(self, arguments: operations.AfterUndrop) -> str:
        migration_set = await self._set_left(arguments.app, arguments.former_name, arguments.name)
        if migration_set is None:
            return ""
        number = migration_set.target
        if arguments.digests is not None:
            # A later push may delete the very rows for which the database is brought back. After an
            # undo, or in a new set, that push may even have the number of the shown one.
            while number and migration_set.plan.digest(number) not in arguments.digests:
                number -= 1
            if arguments.digests and not number:
                return f"it may lack migrations that {migration_set.match} no longer has"
        if not number:
            return ""
        wanted = Migrate(
            arguments.name, number, despite_pause=True, former_name=arguments.former_name
        )
        body = msgspec.json.encode(wanted)
        timeout_s = self._gateway.config.migration_timeout_s
        response = await self._gateway.submit(arguments.app, MIGRATE_ENDPOINT, body, timeout_s)
        if msgspec.json.decode(response, type=Migrated).number >= number:
            return ""
        return f"it may lack schema {number} of {migration_set.match}, which could not be applied"
