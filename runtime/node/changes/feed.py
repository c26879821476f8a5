"""Answers the requests for changed rows, on any node.

A node that has a replica reads its own log, and any other node has a member do that. The request
waits on the node that got it. No request passes a gate, so following keeps no database awake.

A cursor is signed. The scope ``read`` is enough to follow a database, and with a cursor from the
past it would show rows that were deleted before.
"""

from __future__ import annotations

import base64
import hmac
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final
from weakref import WeakValueDictionary

import msgspec
import trio
from msgspec import Struct

from protocol.ids import Peer
from protocol.wire.records import Position, Record
from runtime.common.operations import changes as operations
from runtime.common.operations.changes import Batch, Change
from runtime.common.operations.declaration import Rejected
from runtime.common.sql.changed import listed_changes, with_text_integers
from runtime.common.sql.messages import Effect
from runtime.common.sql.reverts import LoggedRequest
from runtime.node.changes.activity import Activity
from runtime.node.changes.log import Cursor, Logs, Page
from runtime.node.history import search
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.handlers.past import explained, parse_position
from runtime.node.history.service import Histories
from runtime.node.network.network import PeerRejected, PeerUnreachable
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles

_SIGNATURE_BYTES: Final = 16
_MEMBER_S: Final = 20.0
"""How long a member may take for one page. It may have to build the database from history."""
_LOG_PAGE_BYTES: Final = 1 << 20
"""With the largest batch, a page of this size still fits into a frame to a worker."""
_READERS: Final = 4
"""How many followers of one database read at a time, so that they leave threads for others."""
_START_AGAIN: Final = "get a new cursor, and then read the tables again"


class _Read(Struct):
    """A request to a member. Without a cursor, it is for the cursor of the present."""

    incarnation: str
    cursor: Cursor | None
    current: bool = False
    """The member first has to catch up with all acknowledged writes."""


class _Response(Struct):
    """A member's page. Without one, ``error`` says why, and ``reset`` whether that is final."""

    page: Page | None = None
    error: str = ""
    reset: bool = False


class Feed(Service):
    """``secret`` signs the cursors. It is the same on all nodes, for the cluster's whole life."""

    def __init__(
        self, node: LocalNode, histories: Histories, logs: Logs, activity: Activity, secret: bytes
    ) -> None:
        self._node = node
        self._state = node.state
        self._histories = histories
        self._logs = logs
        self._activity = activity
        self._key = hmac.digest(secret, b"torpor change feed", "sha256")
        self._readers = WeakValueDictionary[str, trio.Semaphore]()
        node.network.serve("changes", self._serve)
        node.on_record.append(logs.forget)

    # One write.

    @handles(operations.ROWS)
    async def rows(self, given: operations.OneWrite, request: Request) -> operations.WrittenRows:
        entry, place = await self._find(request.record, given)
        part = entry.parts[place]
        changes = changes_of(part.effect)
        return operations.WrittenRows(part.request, changes, _irreversible(part.effect))

    @handles(operations.LOG)
    async def log(self, given: operations.LogFrom, request: Request) -> operations.LogPage:
        record = request.record
        if given.cursor is not None:
            return await self._log_page(record, given, msgspec.convert(given.cursor, Cursor))
        entry, place = await self._find(record, given)
        if because := _irreversible(entry.parts[place].effect):
            raise _cannot_revert(given, because)
        generation, index = entry.position
        cursor = Cursor(record.incarnation, generation, index - 1, entry.number)
        page = await self._log_page(record, given, cursor)
        if not page.requests:
            raise Rejected("this replica has not applied the write yet: retry", "unavailable")
        if page.requests[0].position != str(entry.position):
            raise Rejected("this write had no effect, because another node had taken over before")
        target = page.requests[place].name
        return msgspec.structs.replace(page, request=entry.parts[place].request, target=target)

    async def _log_page(
        self, record: Record, given: operations.LogFrom, cursor: Cursor
    ) -> operations.LogPage:
        with explained():
            try:
                page = await self._logs.after(record, cursor, _LOG_PAGE_BYTES)
            except Gap as gap:
                raise _cannot_revert(given, f"the writes since are not known ({gap})") from None
        requests = [
            LoggedRequest(batch.position, place, effect)
            for batch in page.batches
            for place, effect in enumerate(batch.effects)
        ]
        return operations.LogPage(requests, page.cursor.number, page.more, page.cursor)

    async def _find(self, record: Record, given: operations.OneWrite) -> tuple[search.Entry, int]:
        """Return the write that ``given`` names, and the place of its request there. Raises
        :class:`Rejected`."""
        position = parse_position(given.position, "position")
        with explained():
            page = await self._histories.entries(
                record.incarnation,
                before=Position(position.generation, position.index + 1),
                limit=1,
                rows=True,
            )
        entry = next((entry for entry in page.entries if entry.position == position), None)
        parts = entry.parts if entry else ()
        places = [place for place, part in enumerate(parts) if given.request in ("", part.request)]
        if entry is None or not places:
            which = f"request {given.request} at" if given.request else "write at"
            raise Rejected(f"history has no {which} {position}", "not-in-history")
        places = [place for place in places if parts[place].effect != Effect()] or places[:1]
        if len(places) > 1:
            ids = ", ".join(parts[place].request for place in places)
            raise Rejected(f"several requests share {position}: name one of {ids}", "bad-request")
        return entry, places[0]

    # The feed of one database.

    @handles(operations.CHANGES)
    async def changes(self, given: operations.Follow, request: Request) -> operations.Changes:
        record = request.record
        activity = self._activity
        name = record.creation.app, record.creation.name
        cursor = self._verified(given.after, record) if given.after else None
        deadline = trio.current_time() + (given.wait if cursor else 0)
        activity.watch(record)
        readers = self._readers.setdefault(record.incarnation, trio.Semaphore(_READERS))
        while True:
            async with readers:
                seen = activity.last_sign(name)
                page = await self._read(_Read(record.incarnation, cursor, current=not given.wait))
            batches = batches_of(page, big_integers_as_text=given.big_integers == "text")
            if batches or page.more or trio.current_time() >= deadline or self._state.may_exit:
                return operations.Changes(batches, self._signed(page.cursor), page.more)
            cursor = page.cursor
            await activity.wait(name, deadline, lambda seen=seen: activity.last_sign(name) > seen)

    async def _read(self, read: _Read) -> Page:
        """Have the first member that can do so read a page, beginning with this node. Raises
        :class:`Rejected`."""
        if (record := self._state.records.get(read.incarnation)) is None:
            raise Rejected("the database was dropped", "no-such-database")
        me = self._node.peer
        connected = self._node.network.connected()
        # A node that was just killed is still live, but has no connection, so it comes last.
        members = sorted(
            self._node.live().intersection(record.peers),
            key=lambda peer: (peer != me, peer not in connected, peer),
        )
        error = "none of them is live"
        for peer in members:
            try:
                response = await (
                    self._read_here(read) if peer == me else self._read_at(peer, read)
                )
            except (PeerUnreachable, PeerRejected, msgspec.MsgspecError) as failure:
                response = _Response(error=str(failure))
            if response.page is not None:
                return response.page
            if response.reset:
                raise Rejected(f"{response.error}: {_START_AGAIN}", "cursor-reset")
            error = response.error
        raise Rejected(f"no member can read the changes now ({error}): retry", "unavailable")

    async def _read_at(self, peer: Peer, read: _Read) -> _Response:
        payload = msgspec.msgpack.encode(read)
        response = await self._node.network.request(peer, "changes", payload, _MEMBER_S)
        return msgspec.msgpack.decode(response, type=_Response)

    async def _serve(self, _sender: Peer, payload: bytes) -> bytes:
        response = await self._read_here(msgspec.msgpack.decode(payload, type=_Read))
        return msgspec.msgpack.encode(response)

    async def _read_here(self, read: _Read) -> _Response:
        if (record := self._state.records.get(read.incarnation)) is None:
            return _Response(error="its member does not know the database")
        try:
            if read.cursor is None:
                return _Response(await self._logs.present(record))
            if read.current:
                await self._logs.present(record)
            return _Response(await self._logs.after(record, read.cursor))
        except Gap as gap:
            return _Response(error=str(gap), reset=read.cursor is not None)
        except (HistoryError, OSError) as error:
            return _Response(error=str(error))

    def _signed(self, cursor: Cursor) -> str:
        payload = msgspec.msgpack.encode(cursor)
        signature = hmac.digest(self._key, payload, "sha256")[:_SIGNATURE_BYTES]
        return base64.urlsafe_b64encode(signature + payload).decode().rstrip("=")

    def _verified(self, text: str, record: Record) -> Cursor:
        """Return the cursor that a client has sent. Raises :class:`Rejected`."""
        with suppress(ValueError, msgspec.MsgspecError):
            payload = base64.urlsafe_b64decode(f"{text}==")[_SIGNATURE_BYTES:]
            cursor = msgspec.msgpack.decode(payload, type=Cursor)
            if hmac.compare_digest(self._signed(cursor).encode(), text.encode()):
                if cursor.incarnation == record.incarnation:
                    return cursor
                detail = "this cursor is of another database, or of one that was dropped"
                raise Rejected(f"{detail}: {_START_AGAIN}", "cursor-reset")
        raise Rejected(
            "the value of `after` is not a cursor that this cluster has issued", "bad-request"
        )

    # All databases of an application.

    @handles(operations.CHANGED)
    async def changed(
        self, given: operations.Since, request: Request
    ) -> operations.ChangedDatabases:
        caller = request.caller
        activity = self._activity
        if not (app := caller.app or given.app):
            raise Rejected("an operator key has no application: name one as `app`", "bad-request")
        if given.app not in ("", app):
            raise Rejected(f"this key is of the application {app}", "forbidden")
        deadline = trio.current_time() + given.wait
        token = given.since
        while True:
            signs = activity.since(app, token)
            names = activity.watch_all(app) if signs is None else signs
            token = activity.token
            for pattern in (given.match, caller.databases):
                names = [name for name in names if fnmatchcase(name, pattern)]
            if names or signs is None or trio.current_time() >= deadline or self._state.may_exit:
                return operations.ChangedDatabases(sorted(names), signs is None, token)
            await activity.wait((app, ""), deadline, lambda: False)


def changes_of(effect: Effect | None) -> list[Change]:
    """Return what a consumer needs to know of one request. None stands for an unknown effect, such
    as that of a request which an earlier release has logged."""
    if effect is not None and not effect.changes_tables:
        with suppress(msgspec.MsgspecError):
            return listed_changes(effect)
    return [Change("reload")]


def batches_of(page: Page, *, big_integers_as_text: bool = False) -> list[Batch]:
    """Return the batches of a page in which a consumer would see changes."""
    batches: list[Batch] = []
    for batch in page.batches:
        if changes := [change for effect in batch.effects for change in changes_of(effect)]:
            shown = [*map(with_text_integers, changes)] if big_integers_as_text else changes
            batches.append(Batch(batch.position, batch.time / 1e9, shown))
    return batches


def _irreversible(effect: Effect | None) -> str:
    """Return why a request can never be reverted, or an empty string."""
    if effect is None:
        return "it is not known what it has changed"
    if effect.schema:
        return "it has changed the schema"
    return "" if effect.tables or effect.virtual else "it has changed no row"


def _cannot_revert(given: operations.OneWrite, because: str) -> Rejected:
    instead = f"a restore to before {given.position} undoes it, with all later writes"
    return Rejected(f"this write cannot be reverted, because {because}: {instead}")
