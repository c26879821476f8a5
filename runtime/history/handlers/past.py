"""The node's side of history: its log, bookmarks, forks, restores and files of past states.

A request names a point in the past as people do. It is resolved to a position here, and checked
against the history, before the engine sees it. So a point that is not in history changes nothing.

This is also where forks expire, because the engine has no wall clock.
"""

from __future__ import annotations

import errno
import hashlib
import math
import re
import secrets
import shutil
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import structlog
import trio

from protocol import limits
from protocol.inputs import CreateFrom, DropDatabase, Input, SetBookmark
from protocol.state.node import NodeState
from protocol.wire.records import Origin, Position, Record
from runtime import durations, operations
from runtime.audit import AuditLog
from runtime.history import errors
from runtime.history.handlers.reconfiguration import Operate, restore
from runtime.history.service import Histories
from runtime.network.network import Network
from runtime.network.peer_query import WITHIN, PeerQuery
from runtime.operations import NOW, Identity, Rejected

DIRECTORY: Final = ".past"
"""The folder in the data directory for files on their way to a gateway worker. It is emptied at
each start."""
EXPIRY: Final = Identity("ttl", "", "operator")
"""Who drops an expired fork, in the audit log."""
_TICK_S: Final = 2.0
_HANDOVER_S: Final = 60.0
"""Seconds after which a file that was made for a worker is deleted. A worker takes its file at
once, so by then it has ended or given up."""
_DROPS: Final = 32
"""Expired forks that one node drops at a time."""
_POLL_S: Final = 0.005
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_POSITION: Final = re.compile(r"[0-9]{1,15}\.[0-9]{1,15}")
_BOOKMARK: Final = re.compile(rf"[A-Za-z][A-Za-z0-9._-]{{0,{limits.BOOKMARK_NAME - 1}}}")
_FORMS: Final = (
    "give a position (3.1042), a duration ago (10m), a time with its zone (2026-01-31T12:00:00Z) "
    "or a bookmark"
)

log = structlog.stdlib.get_logger("history")


class Past:
    """Runs the operations on a database's past. Every public method raises
    :class:`~runtime.operations.Rejected`. ``state`` is only read. ``fits_again`` returns whether
    this node's quota has room for a copy of a database."""

    def __init__(
        self,
        state: NodeState,
        histories: Histories,
        network: Network,
        live: Callable[[], set[str]],
        audit: AuditLog,
        data_dir: Path,
        fits_again: Callable[[str], bool],
        operate: Operate,
    ) -> None:
        self._state, self._histories, self._operate = state, histories, operate
        self._live, self._audit = live, audit
        self._directory = data_dir / DIRECTORY
        self._handed: dict[Path, float] = {}
        """The files that workers were given → when they are deleted, by trio's clock."""
        self._expiring: set[str] = set()
        self._spread = PeerQuery(network, state.config.peer, "bookmark", bool, self._knows)
        self._room = PeerQuery(network, state.config.peer, "fork room", bool, fits_again)

    # Points in the past.

    async def _position(self, record: Record, at: str, before: str = "") -> Position:
        """The position that ``at`` names, or the one before the write at ``before``."""
        resolve, incarnation = self._histories.resolve, record.incarnation
        with _explained():
            if before:
                return await resolve(incarnation, before=_position(before, "before"))
            if at == NOW:
                return await resolve(incarnation)
            if _POSITION.fullmatch(at):
                return await resolve(incarnation, at=Position.parse(at))
            if _BOOKMARK.fullmatch(at):
                return await resolve(incarnation, at=_bookmarked(record, at))
            return await resolve(incarnation, time=moment(at, time.time_ns()))

    async def resolve(self, record: Record, given: operations.Resolve) -> operations.Resolved:
        position = await self._position(record, given.at, given.before)
        return operations.Resolved(record.incarnation, str(position))

    async def history(self, record: Record, given: operations.Search) -> operations.HistoryPage:
        before = _position(given.cursor, "cursor") if given.cursor else None
        with _explained():
            page = await self._histories.entries(
                record.incarnation,
                grep=given.grep,
                before=before,
                limit=min(given.limit, operations.PAGE),
            )
        entries = [
            operations.HistoryEntry(
                str(entry.position),
                entry.time / 1e9,
                [*entry.statements],
                [*entry.keys],
                [*entry.requests],
            )
            for entry in page.entries
        ]
        return operations.HistoryPage(entries, [*page.gaps], page.cursor and str(page.cursor))

    async def materialize(self, record: Record, given: operations.AtPoint) -> operations.PastFile:
        position = await self._position(record, given.at)
        path = self._directory / "files" / f"{record.incarnation}.{secrets.token_hex(8)}"
        try:
            with _explained():
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                await self._histories.materialize(record.incarnation, position, path)
        finally:
            self._handed[path] = trio.current_time() + _HANDOVER_S
        return operations.PastFile(str(path.absolute()))

    async def erase(self, incarnation: str) -> str:
        """Delete the files of a database that no worker has taken. Raises OSError."""
        for path in await trio.Path(self._directory).glob(f"files/{incarnation}.*"):
            await path.unlink(missing_ok=True)
        return ""

    # Bookmarks.

    def bookmarks(self, record: Record, _given: object) -> operations.Bookmarks:
        return operations.Bookmarks({name: str(at) for name, at in record.bookmarked.items()})

    async def bookmark(self, record: Record, given: operations.SetBookmark) -> operations.Resolved:
        if given.bookmark == NOW or not _BOOKMARK.fullmatch(given.bookmark):
            raise Rejected(
                f"a bookmark's name begins with a letter, has at most {limits.BOOKMARK_NAME} "
                f"letters, digits, dots, - and _, and is not {NOW!r}",
                "bad-request",
            )
        position = await self._position(record, given.at)
        await self._set(record.incarnation, given.bookmark, position)
        return operations.Resolved(record.incarnation, str(position))

    async def delete_bookmark(self, record: Record, given: operations.SetBookmark) -> object:
        position = _bookmarked(record, given.bookmark)
        await self._set(record.incarnation, given.bookmark, None)
        return operations.Resolved(record.incarnation, str(position))

    async def _set(self, incarnation: str, name: str, position: Position | None) -> None:
        """Set a bookmark, or delete it if ``position`` is None. This also waits for the live nodes,
        so that the client's next request finds the change on any of them."""
        await self._done(lambda number: SetBookmark(0, number, incarnation, name, position))
        change = self._change(incarnation, name)
        await self._spread.send(self._live(), f"{incarnation} {name} {change}")

    def _change(self, incarnation: str, name: str) -> int:
        record = self._state.records.get(incarnation)
        bookmarks = record.bookmarks if record else ()
        return max((bookmark.change for bookmark in bookmarks if bookmark.name == name), default=0)

    async def _knows(self, subject: str) -> bool:
        with suppress(ValueError), trio.move_on_after(WITHIN):
            incarnation, name, change = subject.split()
            while self._change(incarnation, name) < int(change):  # noqa: ASYNC110 (the engine's state)
                await trio.sleep(_POLL_S)
            return True
        return False

    async def _done(self, make: Callable[[int], Input]) -> str:
        answer = await self._operate(make)
        if answer.problem is not None:
            raise Rejected(answer.detail, answer.problem)
        return answer.detail

    # Forks and restores.

    async def fork(self, record: Record, given: operations.Fork) -> operations.Forked:
        """Create a new database from a point in this one's history. The source's members are
        preferred as the fork's members, since they only need to make hard links."""
        origin = Origin(record.incarnation, await self._position(record, given.at))
        app, sources = record.creation.app, self._histories.members(record.incarnation)
        # Each node counts its own replicas, and this one may have none of them.
        room = await self._room.send(self._live() & {*sources}, record.incarnation)
        if not all(room.values()):
            detail = f"the size limit of {app} has no room for a copy of this database"
            raise Rejected(f"{detail}: drop one, or have the limit raised", "quota-reached")
        expires = math.ceil(time.time() + given.ttl) if given.ttl else 0
        incarnation = await self._done(
            lambda number: CreateFrom(0, number, app, given.fork, origin, sources, expires=expires)
        )
        return operations.Forked(given.fork, incarnation, str(origin.position), expires or None)

    async def restore(self, record: Record, given: operations.Restore) -> operations.Restored:
        """Restore a database to a point in its history. A repeated request is answered from its
        receipt before its point is resolved, because by now ``10m`` or a bookmark may mean another
        position."""
        incarnation = record.incarnation
        client = _digest(given.key or secrets.token_hex())
        key = f"{client}/{_digest(f'{given.at}/{given.before}')}"
        used = {receipt.key for receipt in record.receipts if receipt.key.startswith(client)}
        if used and key not in used:
            raise Rejected("this key was used for another restore", "idempotency-key-reused")
        if (receipt := record.receipt(key)) is None:
            origin = Origin(incarnation, await self._position(record, given.at, given.before))
            receipt = await restore(self._state, self._operate, incarnation, origin, key=key)
        return operations.Restored(str(receipt.restored), str(receipt.undo), repeated=bool(used))

    # Expiry.

    async def run(self) -> None:
        """Until cancelled, drop expired forks, and delete the files that no worker has taken."""
        await trio.to_thread.run_sync(shutil.rmtree, self._directory, True)
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(_TICK_S)
                for record in self._expired():
                    self._expiring.add(record.incarnation)
                    nursery.start_soon(self._drop, record)
                for path in [key for key, at in self._handed.items() if at < trio.current_time()]:
                    del self._handed[path]
                    with suppress(OSError):
                        await trio.to_thread.run_sync(path.unlink)

    def _expired(self) -> Iterable[Record]:
        """Return the next few expired forks of which this node is the first live member."""
        now, me = time.time(), self._state.config.peer
        due = [
            record for record in self._state.records.values() if 0 < record.creation.expires <= now
        ]
        live = self._live() if due else set[str]()
        return [
            record
            for record in due
            if record.incarnation not in self._expiring
            and min(live & {*record.peers}, default="") == me
        ][: max(0, _DROPS - len(self._expiring))]

    async def _drop(self, record: Record) -> None:
        """Drop an expired fork. If that fails, the next tick tries again."""
        creation = record.creation
        try:
            await self._done(lambda number: DropDatabase(0, number, record.incarnation))
            what = {"app": creation.app, "name": creation.name, "incarnation": record.incarnation}
            self._audit.record(EXPIRY, "drop", what, "ok")
        except Rejected as rejected:
            log.warning(
                "expired fork not dropped", database=creation.internal, because=str(rejected)
            )
        finally:
            self._expiring.remove(record.incarnation)


def moment(text: str, now: int) -> int:
    """The time that a duration before ``now`` or an ISO 8601 time with a zone names, in Unix ns.

    Raises:
        Rejected: It is neither, or it is in the future.
    """
    if (ago := durations.seconds(text)) is not None:
        return now - round(min(ago, now / 1e9 - 1) * 1e9)
    try:
        at = (datetime.fromisoformat(text) - _EPOCH) // timedelta(microseconds=1) * 1000
    except (ValueError, TypeError):
        # A time without a zone cannot be subtracted, and raises TypeError.
        raise Rejected(f"{text!r} is no point in the past: {_FORMS}", "bad-request") from None
    if at > now:
        here = datetime.fromtimestamp(now / 1e9, UTC).isoformat(timespec="seconds")
        raise Rejected(f"{text} is in the future: it is {here} here", "not-in-history")
    return max(at, 1)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:20]


def _position(text: str, what: str) -> Position:
    if not _POSITION.fullmatch(text):
        raise Rejected(f"{what} is a position from the history, such as 3.1042", "bad-request")
    return Position.parse(text)


def _bookmarked(record: Record, name: str) -> Position:
    if (position := record.bookmarked.get(name)) is None:
        known = ", ".join(record.bookmarked) or "none"
        raise Rejected(
            f"there is no bookmark {name!r}; this database has {known}", "not-in-history"
        )
    return position


@contextmanager
def _explained() -> Generator[None]:
    """Turn the errors of a history into those of a request."""
    try:
        yield
    except errors.Gap as error:
        raise Rejected(str(error), "not-in-history") from None
    except errors.Unavailable as error:
        raise Rejected(str(error), "unavailable") from None
    except errors.HistoryError as error:
        raise Rejected(str(error), "storage-failed") from None
    except OSError as error:
        problem = "storage-low" if error.errno == errno.ENOSPC else "storage-failed"
        raise Rejected(f"this node's disk has failed: {error.strerror}", problem) from None
