"""The operations that list, inspect, configure, wake and drop databases."""

from __future__ import annotations

from typing import Any, Final

import attrs
import msgspec

from protocol.inputs import DatabaseRequest, DropDatabase, PutToSleep, SetPreference
from protocol.report import views
from protocol.wire.records import Record
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import PAGE, Changed, OneDatabase, Rejected
from runtime.common.sql.sets import SYSTEM_APP
from runtime.node.admin import status
from runtime.node.admin.monitor import Monitor
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Page, Request, Service, handles

_COUNTED: Final = ("size", "queries", "wakes", "last_used", "replicas", "health")
_IDLE: Final = {"never": 0, "default": -1}
"""As in :class:`protocol.wire.records.Preference`, whose other values are microseconds."""


class Databases(Service):
    def __init__(self, node: LocalNode, monitor: Monitor, max_size: int) -> None:
        self._node = node
        self._monitor = monitor
        self._max_size = max_size
        """The setting ``database.max_size``."""

    def _record(self, given: OneDatabase | operations.Sleep) -> Record:
        return self._node.record(given.app, given.name, given.incarnation)

    # Listing and inspecting.

    def _page(self, given: operations.Paged) -> tuple[list[Record], str]:
        prefix = given.prefix
        cursor = given.cursor
        if given.app:
            prefix = f"{given.app}/{prefix}"
            cursor = cursor if "/" in cursor else f"{given.app}/{cursor}"
        if cursor and "/" not in cursor:
            detail = f"the cursor {cursor!r} names no application: write it as APP/NAME"
            raise Rejected(detail, "bad-request")
        return views.page(self._node.state, prefix, cursor, min(given.limit, PAGE))

    @handles(operations.KNOWN_DATABASES)
    def known(self, given: operations.Paged) -> Page:
        """Return a page of databases without querying another node. The decisions about each
        database are left out, because they make up most of a view."""
        records, cursor = self._page(given)
        found = views.directory(self._node.state, records)
        return Page([self._shown(attrs.evolve(view, decisions=())) for view in found], cursor)

    @handles(operations.LIST_DATABASES)
    async def listed(self, given: operations.Paged) -> Page:
        """Return a page of databases, with the counts of all nodes. Torpor's own databases are
        listed only if the request names their application."""
        known = self.known(given)
        names = self._node.names.shown()
        if SYSTEM_APP not in (given.app, given.prefix.partition("/")[0]):
            known.rows[:] = [row for row in known.rows if row["app"] != SYSTEM_APP]
        records, _ = self._page(given)
        rows = await self._monitor.uses(records, first=not given.cursor)
        uses = {row["incarnation"]: row for row in rows}
        for row in known.rows:
            use = uses[row["incarnation"]]
            row.update({key: use[key] for key in _COUNTED}, cluster_state=use["state"])
            row["nodes"] = sorted(
                names.get(member["peer"], "(retired)") for member in row["members"]
            )
        return known

    def _shown(self, view: views.DatabaseView) -> dict[str, Any]:
        """Return a database as JSON, with the size of its replica on this node, or None if that is
        unknown."""
        size = self._monitor.sizes.get(view.incarnation)
        word = next((word for word, value in _IDLE.items() if value == view.sleep_after), None)
        idle = word or view.sleep_after / 1e6
        return status.database(view, self._node.clock()) | {"size": size, "sleep_after": idle}

    @handles(operations.INSPECT)
    def inspect(self, given: OneDatabase) -> list[dict[str, Any]]:
        records = self._node.records(given.app, given.name)
        return [self._shown(view) for view in views.directory(self._node.state, records)]

    @handles(operations.REPLICAS)
    async def replicas(self, given: OneDatabase) -> dict[str, Any]:
        return await self._monitor.replicas(self._record(given))

    # Changing.

    @handles(operations.SLEEP)
    async def sleep(self, given: operations.Sleep) -> Changed:
        if given.all and (given.app or given.name):
            raise Rejected("all is for the whole cluster: leave out app and name", "bad-request")
        if given.all:
            return Changed(await self._node.command(lambda number: PutToSleep(0, number)))
        incarnation = self._record(given).incarnation
        return Changed(await self._node.command(lambda number: PutToSleep(0, number, incarnation)))

    @handles(operations.WAKE)
    async def wake(self, given: OneDatabase) -> Changed:
        """Request a database as a gateway does for its client."""
        creation = self._record(given).creation
        await self._node.command(
            lambda number: DatabaseRequest(0, number, creation.app, creation.name, creates=False)
        )
        return Changed(f"{creation.app}/{creation.name} is awake")

    @handles(operations.SET)
    async def configure(self, given: operations.SetDatabase) -> Changed:
        record = self._record(given)
        after = record.preference.sleep_after
        replicas = record.preference.replicas
        if isinstance(given.sleep_after, str):
            after = _IDLE[given.sleep_after]
        elif given.sleep_after is not msgspec.UNSET:
            after = round(given.sleep_after * 1e6)
        if given.replicas is not msgspec.UNSET:
            replicas = given.replicas
        size = record.max_size
        if given.max_size is not msgspec.UNSET:
            size = given.max_size
            if 0 < self._max_size < size:
                detail = (
                    f"no database may hold more than {self._max_size} bytes (database.max_size)"
                )
                raise Rejected(detail, "bad-request")
        detail = await self._node.command(
            lambda number: SetPreference(
                0, number, record.incarnation, after, replicas, max_size=size
            )
        )
        return Changed(detail)

    @handles(operations.RESIZE)
    async def resize(self, given: operations.SetDatabase) -> Changed:
        record = self._record(given)
        after = record.preference.sleep_after
        replicas = given.replicas or 0
        detail = await self._node.command(
            lambda number: SetPreference(
                0,
                number,
                record.incarnation,
                after,
                replicas,
                inherited=True,
                max_size=record.max_size,
            )
        )
        return Changed(detail)

    @handles(operations.DROP)
    async def drop(self, given: OneDatabase, request: Request) -> Changed:
        """Drop a database. An operator can also drop data that belongs to no database, by naming
        its incarnation."""
        state = self._node.state
        is_orphan = given.incarnation in state.orphans and request.caller.scope == "operator"
        chosen = given.incarnation if is_orphan else self._record(given).incarnation
        sent = round(request.sent_at * 1e6)
        record = state.records.get(chosen)
        lacking: tuple[str, ...] = ()
        if record is not None and record.phase == "quarantined":
            lacking = await self._monitor.lacking(record)
        return Changed(
            await self._node.command(lambda number: DropDatabase(0, number, chosen, lacking, sent))
        )
