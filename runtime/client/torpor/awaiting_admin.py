"""The asynchronous client of the management API, for asyncio and trio (R70).

:mod:`torpor.blocking_admin` is generated from this module, so run ``make client`` after changing
it.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Final, Self

from torpor import managed
from torpor.awaiting import AsyncClient
from torpor.managed import (
    AppInfo,
    AuditPage,
    DatabaseInfo,
    DroppedInfo,
    Erased,
    Figure,
    Folder,
    Force,
    Identity,
    Idle,
    Inspected,
    KeyInfo,
    Limit,
    MigrationStatus,
    NewKey,
    NodeInfo,
    Page,
    Pushed,
    Recovered,
    Rehearsal,
    Rotation,
    Scope,
    Status,
    Top,
)

COPY_S: Final = 3605.0
"""The timeout in seconds for calls that may work through whole databases, which can take up to an
hour. For example, an undrop copies a database to its members."""
SET_S: Final = 125.0
"""The timeout in seconds for calls about a migration set. A change waits for all nodes, and a
status reads all databases of the set."""
CHECK_S: Final = 65.0
RETIRE_S: Final = 605.0
"""The timeout in seconds for a retirement. A forced one compares the logs of all of the node's
replicas, which may take up to ten minutes."""


class AsyncAdmin:
    """The management API: databases, keys, limits, nodes and the audit log.

    An application's admin key manages that application, and an operator key the whole cluster.
    Every method raises ``Forbidden`` if the key may not do this, and ``Refused`` if the node
    rejects the request. A change whose outcome is unknown raises ``MayHaveCommitted``.

    Args:
        peers: The addresses of one or more gateways, as ``https://host:port``.
        key: An operator key, or an API key of scope ``admin`` for all databases of its application.
        timeout: Seconds for a whole call, retries included.
        tls: The certificates to trust for https addresses. Defaults to the system's.

    Raises:
        ValueError: An address or the key is malformed.
    """

    def __init__(
        self,
        peers: Sequence[str],
        key: str,
        *,
        timeout: float = 40.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._client = AsyncClient(None, peers, key, timeout=timeout, tls=tls)

    async def disconnect(self) -> None:
        """Close all connections, as the end of an ``async with`` block does."""
        await self._client.disconnect()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.disconnect()

    async def whoami(self) -> Identity:
        """Return the application and scope of the key. Any key or token may call this."""
        return await self._client.request(managed.get("whoami", Identity))

    async def list_databases(
        self,
        *,
        app: str | None = None,
        prefix: str | None = None,
        cursor: str | None = None,
        limit: int | None = None,
    ) -> Page[DatabaseInfo]:
        """List databases with their state, size and use. This wakes none of them.

        Args:
            app: Only this application's. An application's key sees only its own.
            prefix: Only names that begin with this. Without an application, names are APP/NAME.
            cursor: The ``next_cursor`` of the previous page.
            limit: The maximum number of names. A page never has more than 250.
        """
        return await self._client.request(
            managed.page(
                "database/list", DatabaseInfo, app=app, prefix=prefix, cursor=cursor, limit=limit
            )
        )

    async def top(
        self,
        name: str | None = None,
        *,
        app: str | None = None,
        sort: Figure = "seconds",
        limit: int = 10,
    ) -> Top:
        """List the databases and the normalized statements that take the most time.

        Args:
            name: Only the database of this name.
            app: Only this application's. An application's key sees only its own.
            sort: The figure whose highest values come first.
            limit: The maximum number of databases, and of statements. At most 100.
        """
        return await self._client.request(
            managed.get("top", Top, app=app, name=name, sort=sort, limit=limit)
        )

    async def inspect(self, name: str, *, app: str) -> tuple[Inspected, ...]:
        """Show the members of a database, and the reasons for its state. For operators.

        Args:
            name: The database's name.
            app: Its application.

        Returns:
            One item, or several if a network split has left several databases of this name.
        """
        return (
            await self._client.request(
                managed.page("database/inspect", Inspected, app=app, name=name)
            )
        ).items

    async def set_database(
        self,
        name: str,
        *,
        app: str | None = None,
        sleep_after: Idle | None = None,
        replicas: int | None = None,
        max_size: int | None = None,
    ) -> str:
        """Change the settings of a database. None changes nothing.

        Args:
            name: The database's name.
            app: The application. Defaults to the key's; an operator has to name one.
            sleep_after: Seconds without a query, ``"never"``, or ``"default"`` for the setting.
            replicas: 1, 3 or 5.
            max_size: Its limit in bytes, at most ``database.max_size``, or 0 for that setting.

        Returns:
            A sentence that says what has happened or begun.
        """
        wanted = {"sleep_after": sleep_after, "replicas": replicas, "max_size": max_size}
        return await self._client.request(
            managed.change("database/set", app=app, name=name, **wanted)
        )

    async def cancel(self, name: str, *, app: str | None = None) -> str:
        """End the running statements and the sessions of a database, on all nodes.

        Args:
            name: The database's name.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened.
        """
        return await self._client.request(managed.change("database/cancel", app=app, name=name))

    async def sleep(self, name: str, *, app: str | None = None) -> str:
        """Let a database hibernate now.

        Args:
            name: The database's name.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened or begun.
        """
        return await self._client.request(managed.change("database/sleep", app=app, name=name))

    async def sleep_all(self) -> str:
        """Let all databases of the cluster hibernate now. For operators."""
        return await self._client.request(managed.change("database/sleep", all=True))

    async def wake(self, name: str, *, app: str | None = None) -> str:
        """Wake a database, so that its next client does not wait.

        Args:
            name: The database's name.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened or begun.
        """
        return await self._client.request(managed.change("database/wake", app=app, name=name))

    async def list_dropped(self, *, app: str | None = None) -> tuple[DroppedInfo, ...]:
        """List the dropped databases that can be brought back, the last one first.

        Args:
            app: Only this application's. An application's key sees only its own.
        """
        call = managed.page("database/dropped", DroppedInfo, app=app)
        return (await self._client.request(call)).items

    async def undrop(
        self,
        name: str,
        *,
        app: str | None = None,
        incarnation: str | None = None,
        into: str | None = None,
        replace: bool = False,
        force: bool = False,
    ) -> str:
        """Bring a dropped database back, with every write that it had.

        Args:
            name: The name that it had.
            app: The application. Defaults to the key's; an operator has to name one.
            incarnation: Which one, if several of this name were dropped.
            into: Another name for it.
            replace: Also if the name is taken. What that database had stays in its history.
            force: Also if most of its members are missing. It may then lack writes.

        Returns:
            A sentence that says what has happened.
        """
        which = {"app": app, "name": name, "incarnation": incarnation}
        call = managed.change("database/undrop", **which, into=into, replace=replace, force=force)
        return await self._client.request(call, COPY_S)

    async def progress(self, name: str, *, app: str | None = None) -> str:
        """Return what a running import, fork, restore or undrop is doing, for people. The result is
        empty if none runs, and while an import's file is uploaded and checked.

        Args:
            name: The name of the database that it creates or restores.
            app: The application. Defaults to the key's; an operator has to name one.
        """
        return await self._client.request(managed.progress(app=app, name=name))

    async def erase(
        self,
        name: str,
        *,
        app: str | None = None,
        incarnation: str | None = None,
        drop: bool = False,
    ) -> Erased:
        """Erase the dropped databases of a name with their history, on all nodes and in the bucket.

        If it is not ``done``, it goes on by itself. Call this without ``drop`` to check again.

        Args:
            name: The name that they had.
            app: The application. Defaults to the key's; an operator has to name one.
            incarnation: Erase only this one.
            drop: First drop the database that has the name now.
        """
        call = managed.erase(app=app, name=name, incarnation=incarnation, drop=drop)
        return await self._client.request(call, COPY_S)

    async def recover(
        self,
        name: str | None = None,
        *,
        app: str | None = None,
        all: bool = False,
        dry_run: bool = False,
        without_bucket: bool = False,
    ) -> tuple[Recovered, ...]:
        """Continue databases that have lost half of their replicas or more, from the newest copy.

        Writes that only the lost machines had are lost. Retire those machines first. This needs an
        operator key.

        Args:
            name: One database. If it cannot be recovered, that is raised.
            app: Its application; with ``all``, only this application's databases.
            all: Every database that needs it. Check ``recovered`` of each.
            dry_run: Only list them.
            without_bucket: Ignore the bucket, although it may have newer writes.
        """
        how = {"all": all, "dry_run": dry_run, "without_bucket": without_bucket}
        return await self._client.request(managed.recover(app=app, name=name, **how), COPY_S)

    async def check_migrations(
        self, folder: Folder, match: str, *, app: str | None = None, baseline: str | None = None
    ) -> Rehearsal:
        """Rehearse migrations on the data of every database. This changes nothing, and wakes none.

        Args:
            folder: The folder of a migration tool, or one of numbered ``.sql`` files, or the
                file from ``alembic upgrade head --sql``.
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.
            baseline: The last migration of the databases that have tables and no record of any, or
                the one that is a squash of those that were pushed.

        Raises:
            Conflict: A migration that was pushed before has changed or is missing.
            OSError: The folder cannot be read.
        """
        what = {"app": app, "match": match, "baseline": baseline}
        call = managed.with_files("migration/check", Rehearsal, folder, **what)
        return await self._client.request(call, COPY_S)

    async def push_migrations(
        self,
        folder: Folder,
        match: str,
        *,
        app: str | None = None,
        baseline: str | None = None,
        eager: bool = False,
        force: bool = False,
    ) -> Pushed:
        """Rehearse migrations, and begin to roll them out. It is safe to repeat this.

        Programs can rely on the new schema once :meth:`list_migrations` shows the state ``done``.

        Args:
            folder: The folder of a migration tool, or one of numbered ``.sql`` files, or the
                file from ``alembic upgrade head --sql``.
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.
            baseline: The last migration of the databases that have tables and no record of any, or
                the one that is a squash of those that were pushed.
            eager: Also wake the hibernating databases and migrate them.
            force: Go on without the databases on which it fails.

        Raises:
            Refused: The rehearsal has failed (``migration-failed``), and nothing has changed.
            Conflict: A migration that was pushed before has changed or is missing.
            OSError: The folder cannot be read.
        """
        what = {"app": app, "match": match, "baseline": baseline, "eager": eager, "force": force}
        call = managed.with_files("migration/push", Pushed, folder, **what)
        return await self._client.request(call, COPY_S)

    async def list_migrations(
        self, match: str | None = None, *, app: str | None = None
    ) -> tuple[MigrationStatus, ...]:
        """List migration sets, with how many databases have each schema. This wakes none.

        Args:
            match: Only the set with this pattern.
            app: Only this application's. An application's key sees only its own.
        """
        call = managed.page("migration/list", MigrationStatus, app=app, match=match)
        return (await self._client.request(call, SET_S)).items

    async def pause_migrations(self, match: str, *, app: str | None = None) -> str:
        """Stop applying the last push. All databases serve with the schema that they have.

        Args:
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened or begun.
        """
        call = managed.change("migration/pause", app=app, match=match)
        return await self._client.request(call, SET_S)

    async def resume_migrations(
        self, match: str, *, app: str | None = None, force: bool = False
    ) -> str:
        """Continue a rollout that is paused. Databases that have failed are tried again, also after
        the rollout has ended.

        Args:
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.
            force: Go on without the databases on which it fails.

        Returns:
            A sentence that says what has happened or begun.
        """
        call = managed.change("migration/resume", app=app, match=match, force=force)
        return await self._client.request(call, SET_S)

    async def undo_migrations(
        self, match: str, *, app: str | None = None, force: bool = False
    ) -> str:
        """Withdraw the last push, and begin to restore its databases to the moment before it.

        Args:
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.
            force: Also restore those with later writes, which then stay only in their history.

        Returns:
            A sentence that says what has happened or begun.
        """
        call = managed.change("migration/undo", app=app, match=match, force=force)
        return await self._client.request(call, SET_S)

    async def set_baseline(self, name: str, migration: str, *, app: str | None = None) -> str:
        """Say which migrations of its set a database with tables and no record has.

        Args:
            name: The database. For an import it need not exist yet.
            migration: The last migration that it has, or ``"none"`` if all are to run.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened or begun.
        """
        call = managed.change("migration/baseline", app=app, name=name, migration=migration)
        return await self._client.request(call, COPY_S)

    async def forget_migrations(self, match: str, *, app: str | None = None) -> str:
        """Remove a migration set. Its databases stay as they are.

        Args:
            match: The names of the set's databases, as a pattern such as ``"t-*"``.
            app: The application. Defaults to the key's; an operator has to name one.

        Returns:
            A sentence that says what has happened or begun.
        """
        call = managed.change("migration/forget", app=app, match=match)
        return await self._client.request(call, SET_S)

    async def create_key(
        self,
        *,
        app: str | None = None,
        scope: Scope = "write",
        databases: str = "*",
        expires: int = 0,
        name: str = "",
    ) -> NewKey:
        """Create an API key. An application's key cannot create one that outlives it.

        Args:
            app: The application. Defaults to the key's. An operator key has none.
            scope: Only an operator may choose ``"operator"``.
            databases: The one database that it opens, or a pattern such as ``"t-*"``.
            expires: Unix seconds, or 0 for never.
            name: A label for listings.

        Returns:
            The key, whose text is shown only this once.
        """
        return await self._client.request(
            managed.create_key(
                app=app, scope=scope, databases=databases, expires=expires, name=name
            )
        )

    async def list_keys(self, *, app: str | None = None) -> tuple[KeyInfo, ...]:
        """List API keys, including revoked and expired ones.

        Args:
            app: Only this application's. An application's key sees only its own.
        """
        keys: list[KeyInfo] = []
        cursor = None
        while True:
            call = managed.page("key/list", KeyInfo, app=app, cursor=cursor)
            page = await self._client.request(call)
            keys += page.items
            cursor = page.next_cursor
            if cursor is None:
                return tuple(keys)

    async def revoke_key(self, key_id: str) -> str:
        """Revoke an API key, on all nodes and for good.

        Args:
            key_id: The eight hex digits in the middle of the key.

        Returns:
            A sentence that names any nodes that are down, and have yet to learn of it.
        """
        return await self._client.request(managed.change("key/revoke", id=key_id))

    async def list_apps(self) -> tuple[AppInfo, ...]:
        """List the applications that have databases or limits, as far as the key may see them."""
        return (await self._client.request(managed.page("app/list", AppInfo))).items

    async def set_limits(
        self,
        app: str,
        *,
        max_size: Limit = None,
        max_databases: Limit = None,
        max_rate: Limit = None,
    ) -> str:
        """Change the limits of an application. For operators.

        Each is a number, ``"none"``, or ``"default"`` for the nodes' settings. None leaves it.

        Args:
            app: The application.
            max_size: Bytes of all its databases together.
            max_databases: How many databases it may have.
            max_rate: Requests a second, in each gateway worker.

        Returns:
            A sentence that says what has happened or begun.
        """
        return await self._client.request(
            managed.set_limits(app, size=max_size, databases=max_databases, rate=max_rate)
        )

    async def status(self) -> Status:
        """Return what is wrong in the cluster, which nodes are up, the state of the backup, and how
        far the last rotation of the secret is. For operators."""
        return await self._client.request(managed.get("status", Status))

    async def replicas(self, name: str, *, app: str | None = None) -> managed.Replicas:
        """Return what each member reports of its replica of a database. For operators.

        Args:
            name: The database's name.
            app: Its application.
        """
        return await self._client.request(
            managed.get("database/replicas", managed.Replicas, app=app, name=name)
        )

    async def node_usage(self) -> managed.NodeUsage:
        """Return the resources of each node, and the load of the last minutes. For operators."""
        return await self._client.request(managed.get("node/usage", managed.NodeUsage))

    async def check_nodes(self) -> managed.NodeCheck:
        """Check once whether any one node can be stopped, as ``torpor node wait`` does. For
        operators."""
        return await self._client.request(managed.get("node/check", managed.NodeCheck), CHECK_S)

    async def list_nodes(self) -> tuple[NodeInfo, ...]:
        """List the nodes. For operators."""
        return (await self._client.request(managed.page("node/list", NodeInfo))).items

    async def decommission(self, peer: str, *, undo: bool = False) -> str:
        """Begin to move all replicas of a node to others. For operators.

        Args:
            peer: The node's name or peer id.
            undo: Cancel this instead.

        Returns:
            A sentence that says what has happened or begun.
        """
        return await self._client.request(managed.change("node/decommission", peer=peer, undo=undo))

    async def retire(self, peer: str, *, force: Force | None = None) -> str:
        """Remove a node from the cluster for good. For operators.

        Args:
            peer: The node's name or peer id.
            force: ``"running"``: even if it runs and has replicas. ``"lose-writes"``: even if no
                other node has its last writes.

        Returns:
            A sentence that says what has happened or begun.
        """
        return await self._client.request(
            managed.change("node/retire", peer=peer, force=force), RETIRE_S
        )

    async def finalize_upgrade(self) -> str:
        """Use the formats of the release that all nodes run. Afterwards no node can go back to the
        previous release. For operators.

        Returns:
            A sentence that says what has happened.
        """
        return await self._client.request(managed.change("upgrade/finalize"))

    async def waive_backup(self, *, undo: bool = False) -> str:
        """Accept that the cluster has no backup, so that it stops reporting that. For operators.

        Args:
            undo: Report a missing backup again.

        Returns:
            A sentence that says what has happened.
        """
        return await self._client.request(managed.change("backup/waive", undo=undo))

    async def rotate_secret(
        self, *, end_tokens: float | None = None, trust: Sequence[str] = ()
    ) -> Rotation:
        """Replace the cluster secret, so that retired machines cannot come back. For operators.

        Awake databases are restarted afterwards; :meth:`status` shows how many are left.

        Args:
            end_tokens: Seconds after which all tokens that were issued so far end. None: never.
            trust: The nodes that have joined after a retirement, and shall get the new secret.
        """
        return await self._client.request(managed.rotate(end_tokens=end_tokens, trust=list(trust)))

    async def restart_gateway(self) -> int:
        """Replace the workers of the responding gateway, and return their number. For operators."""
        return await self._client.request(managed.restart_gateway())

    async def audit(
        self,
        *,
        app: str | None = None,
        key: str | None = None,
        cursor: str | None = None,
        limit: int | None = None,
    ) -> AuditPage:
        """Read the audit log of all nodes, newest first. For operators.

        Args:
            app: Only changes to this application.
            key: Only changes by the key with this id.
            cursor: The ``next_cursor`` of the previous page.
            limit: The maximum number of entries. A page never has more than 250.
        """
        return await self._client.request(
            managed.get("audit", AuditPage, app=app, key=key, cursor=cursor, limit=limit)
        )
