"""Provides the files for queries and exports with ``at``.

The gateway's own node builds them (:mod:`runtime.node.history.handlers.past`). They need the scope
``admin``, because the past has deleted rows. The present of a hibernating database that has no
sealed replica is read in the same way, and with any scope.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from attrs import define, field

from runtime.common.operations import history as operations
from runtime.common.operations.declaration import Named
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Tenant
from runtime.gateway.api.management import Management
from runtime.gateway.pool import files
from runtime.gateway.pool.sandboxes import Source

KEPT_S: Final = 10.0
"""How long a worker keeps the file of a query with ``at``, for further queries of that position."""


@define(eq=False)
class _Kept:
    """A past state, in a file that has no name and lives as long as ``source``."""

    state: tuple[str, str]
    """The incarnation and the position."""
    source: Source
    expiry: asyncio.TimerHandle


@define(eq=False)
class Past:
    """The past states that one worker reads."""

    management: Management
    _kept: dict[str, _Kept] = field(factory=dict[str, _Kept], init=False)
    """The past state that was last queried, for each application."""
    _present: weakref.WeakValueDictionary[Tenant, asyncio.Lock] = field(
        factory=weakref.WeakValueDictionary[Tenant, asyncio.Lock], init=False
    )
    """A database's reads of the present take turns, so that they share one file."""

    async def resolve(self, call: Call, name: str, at: str) -> operations.Resolved:
        """Return the position that ``at`` names. Raises :class:`ApiError`."""
        given = operations.Resolve(name, at)
        body = await self.management.on_database(operations.RESOLVE, call, given)
        return msgspec.json.decode(body, type=operations.Resolved)

    async def _materialized(self, call: Call, name: str, at: str, incarnation: str = "") -> Path:
        """Have the node build a file with a past state, and return its path. The caller must delete
        the file."""
        given = operations.Materialize(name, at)
        body = await self.management.on_database(operations.MATERIALIZE, call, given, incarnation)
        return Path(msgspec.json.decode(body, type=operations.PastFile).path)

    async def file(self, call: Call, name: str, at: str, incarnation: str) -> Source:
        """Return a past state in a file that has no name, and lives as long as the result. The
        caller must have checked the scope. Raises :class:`ApiError`."""
        return _unlinked(await self._materialized(call, name, at, incarnation))

    async def exported(self, call: Call, name: str, at: str) -> BinaryIO:
        """Return a past state as an open, unlinked file for an export. Raises :class:`ApiError`."""
        _require_admin(call)
        path = await self._materialized(call, name, at)
        try:
            return await files.exported([str(path)])
        finally:
            await asyncio.to_thread(path.unlink, missing_ok=True)

    async def source(self, call: Call, name: str, at: str) -> Source:
        """Return the file for a query of a past state. The node resolves ``at`` each time, so a
        cached file never answers for a database that was dropped. Raises :class:`ApiError`."""
        _require_admin(call)
        return await self._source(call, name, await self.resolve(call, name, at))

    async def present(self, call: Call, name: str) -> Source:
        """Return a file with every acknowledged write of a database, without waking it. Raises
        :class:`ApiError`."""
        lock = self._present.setdefault((call.app, name), asyncio.Lock())
        async with lock:
            body = await self.management.on_database(operations.PRESENT, call, Named(name))
            found = msgspec.json.decode(body, type=operations.Resolved)
            return await self._source(call, name, found)

    async def _source(self, call: Call, name: str, found: operations.Resolved) -> Source:
        state = found.id, found.position
        kept = self._kept.get(call.app)
        if kept is not None and kept.state == state:
            source = kept.source
        else:
            source = await self.file(call, name, found.position, found.id)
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
        detail = (
            f"this key has the scope {call.caller.scope}, but history has deleted rows, so it needs"
        )
        raise ApiError("forbidden", f"{detail} admin")
