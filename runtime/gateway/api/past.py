"""Endpoints for a database's history: its log, bookmarks, forks, restores and reads with ``at``.

The gateway authorizes a request, and its own node does the work
(:mod:`runtime.history.handlers.past`). So no request is forwarded, and none needs a database that
is awake.

All that shows the past needs the scope ``admin``, because it shows deleted rows. A fork of the
present needs what a read of its source and the creation of its name need.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from pathlib import Path
from typing import Any, BinaryIO, Final

import orjson
from attrs import define, field

from runtime import durations
from runtime.calls import Call, checked
from runtime.gateway.api import bodies
from runtime.gateway.callers.scheduler import Slots
from runtime.gateway.routing.queues import Queues
from runtime.operations import NOW, OPERATIONS
from runtime.problems import ApiError
from runtime.sql.sandbox import files
from runtime.sql.sandboxes import Source
from runtime.sql.storage import Storage

KEPT_S: Final = 10.0
"""How long a worker keeps the file of a query with ``at``, for further queries of that position."""
LONGEST_TTL_S: Final = 365 * 86400.0


@define(eq=False)
class _Kept:
    """A past state, in a file that has no name and lives as long as ``source``."""

    state: tuple[str, str]
    """The incarnation and the position."""
    source: Source
    expiry: asyncio.TimerHandle


@define(eq=False)
class Past:
    """The history endpoints of one worker. ``slots`` limits how many files are built, and how many
    searches run, at a time."""

    queues: Queues
    storage: Storage
    slots: Slots
    _kept: dict[str, _Kept] = field(factory=dict[str, _Kept], init=False)
    """The past state that was last queried, for each application."""

    async def _node(self, call: Call, operation: str, name: str, **arguments: object) -> bytes:
        """Have the node run a history operation on a database. The directory is queried first,
        because this node may not know a new database yet."""
        found = await self.queues.describe(call.app, name, call.deadline)
        which = {"app": call.app, "name": name, "incarnation": found.incarnation}
        given = orjson.dumps(which | arguments)
        return await self.queues.operate(OPERATIONS[operation], call, given)

    async def history(self, call: Call) -> bytes:
        body = bodies.parameters(call.body, bodies.Search)
        name = checked(call, body.database)
        with self.slots.held(call.app, "history request"):
            return await self._node(
                call, "history", name, grep=body.grep, cursor=body.cursor, limit=body.limit
            )

    async def resolve(self, call: Call) -> bytes:
        body = bodies.parameters(call.body, bodies.Resolve)
        name = checked(call, body.database)
        if body.before and body.at != NOW:
            raise ApiError("bad-request", "give either at or before")
        return await self._node(call, "resolve", name, at=body.at, before=body.before)

    async def bookmarks(self, call: Call) -> bytes:
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        return await self._node(call, "bookmarks", name)

    async def bookmark(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.SetBookmark)
        name = checked(call, body.database)
        return await self._node(call, "bookmark", name, bookmark=body.name, at=body.at)

    async def delete_bookmark(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.DeleteBookmark)
        name = checked(call, body.database)
        return await self._node(call, "bookmark delete", name, bookmark=body.name)

    async def fork(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Fork)
        name, fork = checked(call, body.database), checked(call, body.name)
        if call.caller.incarnation:
            raise ApiError("forbidden", "a token of one database creates no other: use an API key")
        if body.at != NOW:
            _require_admin(call)
        ttl_s = durations.seconds(body.ttl) if isinstance(body.ttl, str) else body.ttl
        if body.ttl is not None and not 1 <= (ttl_s or 0) <= LONGEST_TTL_S:
            raise ApiError("bad-request", "ttl is 1 s to 365 days: seconds, or a duration as 1h")
        self.storage.check_quota(call.app)
        with self.slots.held(call.app, "history request"):
            return await self._node(call, "fork", name, fork=fork, at=body.at, ttl=ttl_s or 0)

    async def restore(self, call: Call) -> bytes:
        """Restore a database to a past state. No quota applies, because the rows were there before,
        and a restore may be what frees space."""
        body = bodies.decode(call.body, bodies.Restore)
        name = checked(call, body.database)
        if bool(body.at) == bool(body.before) or body.at == NOW:
            raise ApiError("bad-request", "give either at or before, with a point in the past")
        return await self._node(
            call, "restore", name, at=body.at, before=body.before, key=call.idempotency_key
        )

    # Reads with ``at``.

    async def _materialized(self, call: Call, name: str, **which: str) -> Path:
        """Have the node build a file with a past state, and return its path. The caller must delete
        the file."""
        with self.slots.held(call.app, "history request"):
            return Path(orjson.loads(await self._node(call, "materialize", name, **which))["path"])

    async def exported(self, call: Call, name: str, at: str) -> BinaryIO:
        """Return a past state as an open, unlinked file for an export. Raises :class:`ApiError`."""
        _require_admin(call)
        path = await self._materialized(call, name, at=at)
        try:
            return await files.exported([str(path)])
        finally:
            await asyncio.to_thread(path.unlink, missing_ok=True)

    async def source(self, call: Call, name: str, at: str) -> Source:
        """Return the file for a query of a past state. The node resolves ``at`` each time, so a
        cached file never answers for a database that was dropped. Raises :class:`ApiError`."""
        _require_admin(call)
        found: dict[str, Any] = orjson.loads(await self._node(call, "resolve", name, at=at))
        state = incarnation, position = found["id"], found["position"]
        kept = self._kept.get(call.app)
        if kept is not None and kept.state == state:
            source = kept.source
        else:
            path = await self._materialized(call, name, at=position, incarnation=incarnation)
            source = _unlinked(path)
        if (kept := self._kept.get(call.app)) is not None:
            kept.expiry.cancel()
        expiry = asyncio.get_running_loop().call_later(KEPT_S, self._kept.pop, call.app)
        self._kept[call.app] = _Kept(state, source, expiry)
        return source


def _unlinked(path: Path) -> Source:
    """Open a file and unlink it, so that it cannot outlive this process."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    source = Source(str(path), (f"/proc/self/fd/{descriptor}",), cached=False)
    weakref.finalize(source, os.close, descriptor)
    path.unlink()
    return source


def _require_admin(call: Call) -> None:
    if not call.caller.may("admin"):
        detail = f"this key is for scope {call.caller.scope}; the past has deleted rows, and needs"
        raise ApiError("forbidden", f"{detail} admin")
