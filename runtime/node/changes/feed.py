"""Answers the requests for changed rows, on any node.

A node that has a replica reads its own log, and any other node has a member do that. The request
waits on the node that got it. No request passes a gate, so following keeps no database awake.

Cursors are signed. The scope ``read`` is enough to follow a database, and a forged cursor from the
past would show such a caller rows that were deleted before it began.
"""

from __future__ import annotations

import base64
import hmac
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Annotated, Final
from weakref import WeakValueDictionary

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import astuple

from protocol.ids import Peer
from protocol.wire.records import Position, Record
from protocol.wire.versions import Since
from runtime.common.machine import clock
from runtime.common.operations import changes as operations
from runtime.common.operations.changes import Batch, Change
from runtime.common.operations.declaration import Rejected
from runtime.common.sql.changed import listed_changes, with_text_integers
from runtime.common.sql.messages import Effect
from runtime.common.sql.reverts import LoggedRequest
from runtime.common.sql.sets import shown_by
from runtime.node.changes.activity import Activity
from runtime.node.changes.log import Cursor, Logs, Page
from runtime.node.history import search
from runtime.node.history.errors import Gap, HistoryError
from runtime.node.history.handlers.past import explained, parse_position
from runtime.node.history.service import Histories
from runtime.node.migrations.lease import SetLease
from runtime.node.network.network import PeerRejected, PeerUnreachable
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles

_SIGNATURE_BYTES: Final = 16
_MEMBER_S: Final = 20.0
"""How long a member may take for one page. It may have to build the database from history."""
_LOG_PAGE_BYTES: Final = 1 << 20
"""The size limit for a page of the log that a revert reads. Even if its last batch has the maximum
size, the page still fits into a frame to a worker."""
_READERS: Final = 4
"""How many requests may read the change feed of one database at a time. The limit leaves threads
for other databases."""
_SHOWN_SINCE: Final = 8
"""The first protocol version in which all nodes accept a cursor with ``shown``."""
_START_AGAIN: Final = "get a new cursor, and then read the tables again"


class _ClientCursor(Cursor, frozen=True, array_like=True):
    """The cursor that a client gets."""

    shown: Annotated[str, Since(8)] = ""
    """The result of :func:`shown_by` of which the client has been notified."""


class _Read(Struct):
    """A request to a member for the page of changes after ``cursor``. If ``cursor`` is None, the
    member returns an empty page whose cursor follows all acknowledged writes."""

    incarnation: str
    cursor: Cursor | None
    current: bool = False
    """Whether the member has to catch up with all acknowledged writes before it reads the page."""


class _Response(Struct):
    """A member's response to a :class:`_Read`. If ``page`` is None, ``error`` says why. ``reset``
    then means that the cursor cannot be continued, so that no other member is tried."""

    page: Page | None = None
    error: str = ""
    reset: bool = False


class Feed(Service):
    """Handles the requests for changed rows. ``secret`` signs the cursors. It is the same on all
    nodes, for the cluster's whole life."""

    def __init__(
        self,
        node: LocalNode,
        histories: Histories,
        logs: Logs,
        activity: Activity,
        set_lease: SetLease,
        secret: bytes,
    ) -> None:
        self._node = node
        self._state = node.state
        self._histories = histories
        self._logs = logs
        self._activity = activity
        self._set_lease = set_lease
        self._key = hmac.digest(secret, b"torpor change feed", "sha256")
        self._readers = WeakValueDictionary[str, trio.Semaphore]()
        node.network.serve("changes", self._serve)
        node.on_record.append(logs.forget)

    # One write.

    @handles(operations.ROWS)
    async def rows(
        self, arguments: operations.OneWrite, request: Request
    ) -> operations.WrittenRows:
        entry, place = await self._find(request.record, arguments)
        part = entry.parts[place]
        changes = changes_of(part.effect)
        return operations.WrittenRows(part.request, changes, _irreversible(part.effect))

    @handles(operations.LOG)
    async def log(self, arguments: operations.LogFrom, request: Request) -> operations.LogPage:
        record = request.record
        if arguments.cursor is not None:
            return await self._log_page(
                record, arguments, msgspec.convert(arguments.cursor, Cursor)
            )
        entry, place = await self._find(record, arguments)
        if because := _irreversible(entry.parts[place].effect):
            raise _cannot_revert(arguments, because)
        generation, index = entry.position
        cursor = Cursor(record.incarnation, generation, index - 1, entry.number)
        page = await self._log_page(record, arguments, cursor)
        if not page.requests:
            raise Rejected("this replica has not applied the write yet: retry", "unavailable")
        if page.requests[0].position != str(entry.position):
            raise Rejected("this write had no effect, because another node had taken over before")
        target = page.requests[place].name
        return msgspec.structs.replace(page, request=entry.parts[place].request, target=target)

    async def _log_page(
        self, record: Record, arguments: operations.LogFrom, cursor: Cursor
    ) -> operations.LogPage:
        with explained():
            try:
                page = await self._logs.after(record, cursor, _LOG_PAGE_BYTES)
            except Gap as gap:
                raise _cannot_revert(arguments, f"the writes since are not known ({gap})") from None
        requests = [
            LoggedRequest(batch.position, place, effect)
            for batch in page.batches
            for place, effect in enumerate(batch.effects)
        ]
        return operations.LogPage(requests, page.cursor.number, page.more, page.cursor)

    async def _find(
        self, record: Record, arguments: operations.OneWrite
    ) -> tuple[search.Entry, int]:
        """Find the write that ``arguments`` names in the database's history. Returns its entry, and
        the index of the named request among the requests that share that entry. Raises
        :class:`Rejected`."""
        position = parse_position(arguments.position, "position")
        with explained():
            page = await self._histories.entries(
                record.incarnation,
                before=Position(position.generation, position.index + 1),
                limit=1,
                rows=True,
            )
        entry = next((entry for entry in page.entries if entry.position == position), None)
        parts = entry.parts if entry else ()
        places = [
            place for place, part in enumerate(parts) if arguments.request in ("", part.request)
        ]
        if entry is None or not places:
            which = f"request {arguments.request} at" if arguments.request else "write at"
            raise Rejected(f"history has no {which} {position}", "not-in-history")
        places = [place for place in places if parts[place].effect != Effect()] or places[:1]
        if len(places) > 1:
            ids = ", ".join(parts[place].request for place in places)
            raise Rejected(f"several requests share {position}: name one of {ids}", "bad-request")
        return entry, places[0]

    # The feed of one database.

    @handles(operations.CHANGES)
    async def changes(self, arguments: operations.Follow, request: Request) -> operations.Changes:
        record = request.record
        activity = self._activity
        name = record.creation.app, record.creation.name
        cursor = None
        notified = None
        if arguments.after:
            cursor, notified = self._verified(arguments.after, record)
        deadline = trio.current_time() + (arguments.wait if cursor else 0)
        activity.watch(record)
        readers = self._readers.setdefault(record.incarnation, trio.Semaphore(_READERS))
        while True:
            seen = activity.last_sign(name)
            shown = await self._shown(record)
            notified = shown if notified is None else notified
            async with readers:
                current = not arguments.wait or shown != notified
                page = await self._read(_Read(record.incarnation, cursor, current=current))
            batches = batches_of(page, big_integers_as_text=arguments.big_integers == "text")
            # The reload comes after all logged rows, because those may have the earlier schema.
            if shown != notified and not page.more:
                position = Position(page.cursor.generation, page.cursor.index)
                batches.append(Batch(str(position), clock.now(), [Change("reload")]))
                notified = shown
            if batches or page.more or trio.current_time() >= deadline or self._state.may_exit:
                return operations.Changes(batches, self._signed(page.cursor, notified), page.more)
            cursor = page.cursor
            await activity.wait(name, deadline, lambda seen=seen: activity.last_sign(name) > seen)

    async def _shown(self, record: Record) -> str:
        """Return :func:`shown_by` for a database. A push or an undo changes the rows that a
        hibernating database shows, and leaves nothing in its log. Raises :class:`Rejected`."""
        if self._state.versions.written < _SHOWN_SINCE:
            return ""
        return shown_by(await self._set_lease.current(record.creation.app), record.creation.name)

    async def _read(self, read: _Read) -> Page:
        """Return a page of changes from the first live member that can read it. This node is tried
        first if it is a member. Raises :class:`Rejected`."""
        if (record := self._state.records.get(read.incarnation)) is None:
            raise Rejected("the database was dropped", "no-such-database")
        me = self._node.peer
        connected = self._node.network.connected()
        # A node that was just killed is still live, but has no connection, so it comes last.
        members = sorted(
            self._node.live().intersection(record.peers),
            key=lambda peer: (peer != me, peer not in connected, peer),
        )
        error = "no member is live"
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
            return _Response(error="the member does not know the database")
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

    def _signed(self, cursor: Cursor, shown: str) -> str:
        # Without `shown`, the cursor is one that a node of the previous release accepts too.
        payload = msgspec.msgpack.encode((*astuple(cursor), shown) if shown else cursor)
        signature = hmac.digest(self._key, payload, "sha256")[:_SIGNATURE_BYTES]
        return base64.urlsafe_b64encode(signature + payload).decode().rstrip("=")

    def _verified(self, text: str, record: Record) -> tuple[Cursor, str]:
        """Decode a client's cursor into the arguments of :meth:`_signed`. Raises :class:`Rejected`
        if its signature is wrong, or if it belongs to a database other than that of ``record``."""
        with suppress(ValueError, msgspec.MsgspecError):
            payload = base64.urlsafe_b64decode(f"{text}==")[_SIGNATURE_BYTES:]
            *place, shown = astuple(msgspec.msgpack.decode(payload, type=_ClientCursor))
            cursor = Cursor(*place)
            if hmac.compare_digest(self._signed(cursor, shown).encode(), text.encode()):
                if cursor.incarnation == record.incarnation:
                    return cursor, shown
                detail = "this cursor belongs to another database, or to one that was dropped"
                raise Rejected(f"{detail}: {_START_AGAIN}", "cursor-reset")
        raise Rejected(
            "the value of `after` is not a cursor that this cluster has issued", "bad-request"
        )

    # All databases of an application.

    @handles(operations.CHANGED)
    async def changed(
        self, arguments: operations.Since, request: Request
    ) -> operations.ChangedDatabases:
        caller = request.caller
        activity = self._activity
        if not (app := caller.app or arguments.app):
            raise Rejected("an operator key has no application: name one as `app`", "bad-request")
        if arguments.app not in ("", app):
            raise Rejected(f"this key is of the application {app}", "forbidden")
        deadline = trio.current_time() + arguments.wait
        token = arguments.since
        while True:
            signs = activity.since(app, token)
            names = activity.watch_all(app) if signs is None else signs
            token = activity.token
            for pattern in (arguments.match, caller.databases):
                names = [name for name in names if fnmatchcase(name, pattern)]
            if names or signs is None or trio.current_time() >= deadline or self._state.may_exit:
                return operations.ChangedDatabases(sorted(names), signs is None, token)
            await activity.wait((app, ""), deadline, lambda: False)


def changes_of(effect: Effect | None) -> list[Change]:
    """Return the changes that the feed shows for one request's ``effect``. If the request has
    changed table definitions, or its effect is unknown (None, as in the logs of earlier releases),
    the only change is ``reload``, which tells the client to read its tables again."""
    if effect is not None and not effect.changes_tables:
        with suppress(msgspec.MsgspecError):
            return listed_changes(effect)
    return [Change("reload")]


def batches_of(page: Page, *, big_integers_as_text: bool = False) -> list[Batch]:
    """Convert a page's batches to the form that clients get. Batches without visible changes are
    left out."""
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


def _cannot_revert(arguments: operations.OneWrite, because: str) -> Rejected:
    instead = f"a restore to before {arguments.position} undoes it, with all later writes"
    return Rejected(f"this write cannot be reverted, because {because}: {instead}")
