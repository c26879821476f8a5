"""Collects the pages that a client's copy lacks.

The pages come from ordinary reads. So routing, failover, sealed replicas, tokens, fair shares and
pending migrations need no code here. The reads are *passive*: they neither wake a database nor keep
it awake. Nothing is sent before the last page is known, because both sync protocols need the
outcome before the first page. Until then the pages wait in a temporary file.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from typing import Final

import msgspec
from attrs import frozen

from runtime.common.machine import clock
from runtime.common.pages.layout import PAGE
from runtime.common.pages.vfs import NoRoom, Scratch, TemporaryFile
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Shares
from runtime.common.sql import lexer
from runtime.common.sql.messages import Part, Progress, Request, Statement, decode
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.statements import error_of
from runtime.gateway.edge.exchange import Exchange

_PIECE_PAGES: Final = 64
_TEXT: Final = "-- sync of a local copy"
"""The SQL text under which the sync of a local copy appears in the statistics and in the log of
slow queries."""
_SMALL_PAGES: Final = 1024
"""A client's first sync counts as large if the database has more pages than this. It then takes a
slot from :attr:`Pulls.first_slots`."""

Framing = Callable[[int, bool], bytes]
"""Returns the bytes that precede a page, given its number and whether it is the last one."""


class Pages:
    """The pages that a client's local copy lacks. With them, the copy has the state that ``head``
    identifies, whose size is ``count`` pages. The pages are kept in a temporary file, so each takes
    only a few bytes of memory."""

    def __init__(self, file: TemporaryFile) -> None:
        self._file = file
        self._numbers = array("I")
        """The database page number of each page in the temporary file, in order. A later page
        supersedes an earlier one with the same number."""
        self._places: Sequence[int] = ()
        """The indexes, within the temporary file, of the pages to send. Superseded pages are left
        out."""
        self.head = 0
        self.count = 0

    def __len__(self) -> int:
        return len(self._places)

    def add(self, part: Part) -> None:
        """Append the pages of the next part to the temporary file. For any part but the first this
        may block on the disk, so call it in a thread. Raises :class:`NoRoom`."""
        self.head = part.head
        self.count = part.count
        self._file.xWrite(b"".join(part.pages.values()), len(self._numbers) * PAGE)
        self._numbers.extend(part.pages)
        if part.following is None:
            self._places = self._newest_places()

    def _newest_places(self) -> Sequence[int]:
        is_seen = bytearray(self.count + 1)
        places = array("I")
        for place in reversed(range(len(self._numbers))):
            number = self._numbers[place]
            if number <= self.count and not is_seen[number]:
                is_seen[number] = True
                places.append(place)
        places.reverse()
        return places

    def _piece(self, start: int, framing: Framing) -> bytes:
        parts: list[bytes] = []
        for place in self._places[start : start + _PIECE_PAGES]:
            parts.append(framing(self._numbers[place], place == self._places[-1]))
            parts.append(self._file.xRead(PAGE, place * PAGE))
        return b"".join(parts)

    async def send(
        self, exchange: Exchange, prefix: bytes, framing: Framing, suffix: bytes
    ) -> None:
        """Write the body of a response that has begun. Raises :class:`ApiError` if the credential
        expires or is revoked meanwhile.

        The response has to be chunked, because pyturso ignores ``Content-Length``, and would commit
        a response that is cut between two pages. Each chunk also ends within a page, so that the
        client notices a cut even behind a proxy that completes the response."""
        pending = prefix + self._piece(0, framing)
        for start in range(_PIECE_PAGES, len(self), _PIECE_PAGES):
            await exchange.write(pending[:-1])
            if exchange.disconnected:
                return
            pending = pending[-1:] + await asyncio.to_thread(self._piece, start, framing)
        await exchange.write(pending + suffix, last=True)


@frozen
class Pulls:
    """Collects the pages for the syncs (*pulls*) of local copies in one worker. ``slots`` limits
    the concurrent pulls that need more than one read. Clients never retry, so further pulls wait
    for a slot."""

    runs: Runs
    slots: Shares
    first_slots: Shares
    """A separate pool for the first syncs of large databases, because a slow client holds such a
    slot for minutes."""

    @asynccontextmanager
    async def since(self, call: Call, name: str, progress: Progress) -> AsyncGenerator[Pages]:
        """Collect the pages that a local copy lacks, given its current state in ``progress``. The
        yielded pages are valid only within the ``async with`` block. Raises :class:`ApiError`."""
        limits = self.runs.config.of_sessions
        scratch = Scratch(limits.scratch, limits.scratch_bytes, limits.keep_free, enabled=True)
        with ExitStack() as held:
            file = TemporaryFile(scratch)
            held.callback(file.xClose)
            pages = Pages(file)
            part = await self._part(call, name, progress)
            pages.add(part)
            if part.following is not None:
                is_large = part.following.base is None and part.count > _SMALL_PAGES
                slots = self.first_slots if is_large else self.slots
                await slots.wait((call.app, name), call.deadline)
                held.callback(slots.release, (call.app, name))
            while part.following is not None:
                part = await self._part(call, name, part.following)
                try:
                    await asyncio.to_thread(pages.add, part)
                except NoRoom as error:
                    raise ApiError("storage-low", f"the copy cannot be sent: {error}") from None
            yield pages

    async def _part(self, call: Call, name: str, progress: Progress) -> Part:
        call.check()
        if clock.monotonic() >= call.deadline:
            raise ApiError("query-timeout", call.too_late)
        call = call.with_timeout(self.runs.config.query_timeout_s, clock.monotonic())
        request = Request([Statement(_TEXT, lexer.PAGES, [progress], 0)], database=name)
        outcome = await self.runs.read_passively(call, request)
        if outcome.error is not None:
            raise error_of(outcome.error)
        try:
            return decode(outcome.results[0].rows, Part)
        except msgspec.DecodeError, IndexError:
            raise ApiError("internal-error", "the sandbox has returned no valid pages") from None
