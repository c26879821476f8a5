"""A *link*: one multiplexed connection from a worker to another worker or gateway.

Its frames are numbered, so any number of calls may be in flight.

- The receiver greets first, and no call is sent before that. So a call that fails with
  :class:`NotSent` has certainly had no effect, even if the receiver was about to exit, or has
  rejected a certificate after TLS 1.3 let the sender finish its handshake.
- The frames of one loop iteration leave in one write. A large message is cut into pieces, which
  take turns with all other messages, so it delays nobody.
- A machine that lost power or is stalled closes no connection. So if calls wait on a link and no
  bytes arrive, the sender pings the receiver. The link fails if the ping is not answered.
- Only the sender closes a link, because only it knows that no call is on its way. A receiver that
  stops asks it to, as HTTP/2 does with GOAWAY.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any, Final, cast

import msgspec
from attrs import define

from runtime.common.requests.calls import CLIENT_LEFT, Call, Sink, Ticket
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Tenant
from runtime.common.sql import work as messages
from runtime.common.sql.messages import Request, Step, encode
from runtime.common.sql.work import Export, Problem, Work
from runtime.gateway.database.upstream.connection import Broken, NotSent

PIECE: Final = 64 << 10
"""The most bytes of a message in one frame."""
UNSENT_BYTES: Final = 256 << 20
"""The most bytes of one database's results that may wait for a slow link."""
SWEEP_S: Final = 0.1
"""Time between two checks of a link with calls in flight."""
PING_S: Final = 0.4
"""A link is pinged after its calls have waited this long without any byte."""
STALL_S: Final = 3.0
"""The timeout for the response to a ping, after which the link fails. It has to be long enough for
a busy gateway, because the outcome of the writes on a failed link is unknown."""
IDLE_S: Final = 30.0
"""A link is closed after this time without calls. Otherwise its other end could vanish unnoticed,
and the outcome of the next write on it would be unknown."""
_GRACE_S: Final = 1.0
"""The sender waits this much longer than a call's deadline, so that the receiver can still report
how the call has ended."""
HEADER: Final = struct.Struct(">IBQ")
"""The header of each frame: the length of its contents in bytes, its :class:`Kind`, and the number
of the call to which it belongs."""

Answer = Callable[[Call, Work], Awaitable[object]]
"""Runs a call that has arrived on a link, and returns its result. Raises :class:`ApiError`."""


class Kind:
    """The kinds of frames on a link. They are plain integers, because the members of an Enum would
    take ten times as long to look up."""

    PIECE = 0
    """The frame has a piece of a large message, and more pieces follow. The frame with the last
    piece has the kind of the message itself."""
    CALL = 1
    RESULT = 2
    PROBLEM = 3
    CHUNK = 4
    """The frame has a part of an exported file. The next part is sent only after the caller has
    responded with :attr:`CONTINUE`."""
    CONTINUE = 5
    CANCEL = 6
    """The caller no longer wants the rest of the file."""
    PING = 7
    HELLO = 8
    """The receiver's first frame on a new link, and also its response to a ping."""
    LEAVING = 9
    """The receiver is stopping. It requests that the sender send no further calls, and close the
    link after the last result."""
    UNWANTED = 10
    """The sender has cancelled a call. The receiver stops the call's work if that is still
    possible, and responds to the call in either case."""
    PROGRESS = 11
    """The receiver has extended the call's deadline, and the sender has to do the same."""


class Abandoned(Broken):
    """The caller has stopped waiting for a call that may have been sent. The link is intact."""


@define(eq=False)
class _Large:
    """A large message that is being sent in pieces. ``rest`` is the part that is still to be sent,
    and ``owner`` is the tenant to which the message counts."""

    kind: int
    number: int
    rest: memoryview
    owner: Tenant | None


class _Frames(asyncio.Protocol):
    """The framing and the output queue, which both ends of a link share."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.has_received = False
        """Whether any bytes have arrived since the last periodic check of the link, which clears
        this flag."""
        self._loop = asyncio.get_running_loop()
        self._input = b""
        self._pieces: dict[int, list[bytes]] = {}
        self._output: list[bytes] = []
        self._large = deque[_Large]()
        self._flushing = False
        self._blocked = False

    def _on_message(self, kind: int, number: int, message: bytes) -> None:
        raise NotImplementedError

    def _send(
        self, kind: int, number: int = 0, message: bytes = b"", owner: Tenant | None = None
    ) -> None:
        if len(message) <= PIECE:
            self._output += HEADER.pack(len(message), kind, number), message
        else:
            self._large.append(_Large(kind, number, memoryview(message), owner))
        self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        output, self._output = self._output, []
        if self.transport.is_closing():
            self._large.clear()
            return
        if self._large and not self._blocked:
            large = self._large.popleft()
            piece, large.rest = bytes(large.rest[:PIECE]), large.rest[PIECE:]
            kind = Kind.PIECE if large.rest else large.kind
            output += HEADER.pack(len(piece), kind, large.number), piece
            if large.rest:
                self._large.append(large)
        self.transport.write(b"".join(output))
        self._flushing = bool(self._large) and not self._blocked
        if self._flushing:
            self._loop.call_soon(self._flush)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def pause_writing(self) -> None:
        self._blocked = True

    def resume_writing(self) -> None:
        self._blocked = False
        self._schedule_flush()

    def data_received(self, data: bytes) -> None:
        self.has_received = True
        data = self._input + data
        offset = 0
        while len(data) - offset >= HEADER.size:
            size, kind, number = HEADER.unpack_from(data, offset)
            if size > PIECE:  # The other side speaks another protocol.
                self.transport.abort()
                return
            if (end := offset + HEADER.size + size) > len(data):
                break
            message = data[end - size : end]
            offset = end
            if kind == Kind.PIECE:
                self._pieces.setdefault(number, []).append(message)
                continue
            if number in self._pieces:
                message = b"".join([*self._pieces.pop(number), message])
            self._on_message(kind, number, message)
        self._input = data[offset:]


class _Pending(msgspec.Struct):
    """A call that waits for its result, or for the next chunk of its file."""

    answer: asyncio.Future[Any]
    call: Call
    work: Work
    incarnation: str
    cancelled: bool = False
    """Whether the receiver was sent :attr:`Kind.UNWANTED`."""


class Link(_Frames):
    """The end of a link that sends calls. It accepts calls while it is still connecting, and sends
    them once the other end has greeted.

    Args:
        peer: The name of the other end in error messages.
        connect: Opens the connection for this link, and verifies the identity of the other end. It
            raises OSError or :class:`NotSent`.
        connect_s: The timeout for connecting and receiving the greeting.
        pings: Whether to ping the other end when it sends nothing. Links between the workers of one
            node need no pings, because the node notices a stalled worker.
    """

    def __init__(
        self,
        peer: str,
        connect: Callable[[Link], Awaitable[object]],
        connect_s: float,
        *,
        pings: bool,
    ) -> None:
        super().__init__()
        self.usable = True
        """Whether the link accepts further calls."""
        self.established = False
        """Whether the other end was verified and has greeted, so that calls may have reached it."""
        self._peer = peer
        self._pings = pings
        self._numbers = count(1)
        self._pending: dict[int, _Pending] = {}
        self._greeted = asyncio.Event()
        self._silent_sweeps = 0
        self._idle = False
        self._timer = self._loop.call_later(SWEEP_S, self._sweep)
        self._connecting = self._loop.create_task(self._connect(connect, connect_s))

    async def _connect(self, connect: Callable[[Link], Awaitable[object]], within: float) -> None:
        try:
            async with asyncio.timeout(within):
                await connect(self)
                await self._greeted.wait()
        except TimeoutError:
            self._fail(f"no connection to {self._peer} within {within:g} s")
        except OSError as error:
            self._fail(f"no connection to {self._peer}: {error}")
        except NotSent as error:
            self._fail(str(error))
        else:
            self.established = True
            now = self._loop.time()
            for number, pending in self._pending.items():
                if not pending.answer.done():
                    self._send(Kind.CALL, number, messages.pack(pending.call, pending.work, now))

    def submit(self, call: Call, work: Work, incarnation: str = "") -> Awaitable[Any]:
        """Send a call, and return an awaitable for its result. A later :meth:`abandon` of
        ``incarnation`` ends the wait.

        Raises:
            ApiError: The other end has answered with it.
            NotSent: Nothing has reached the other end.
            Broken, TimeoutError: The call may have run, unless the link was never established.
        """
        if call.sink is not None:
            return self._download(call, work, call.sink)
        return self._submit(next(self._numbers), call, work, incarnation)

    def _submit(self, number: int, call: Call, work: Work, incarnation: str) -> asyncio.Future[Any]:
        answer = self._loop.create_future()
        self._pending[number] = _Pending(answer, call, work, incarnation)
        if self.established:
            self._send(Kind.CALL, number, messages.pack(call, work, self._loop.time()))
        if self._idle:
            self._idle = False
            self._timer.cancel()
            self._timer = self._loop.call_later(SWEEP_S, self._sweep)
        return answer

    async def _download(self, call: Call, work: Work, sink: Sink) -> None:
        number = next(self._numbers)
        begun = False
        answer = self._submit(number, call, work, "")
        try:
            while (chunk := await answer) is not None:
                begun = True
                await sink(chunk)
                if (pending := self._pending.get(number)) is None:
                    raise Broken(f"{self._peer} has ended the transfer")
                answer = pending.answer = self._loop.create_future()
                self._send(Kind.CONTINUE, number)
        except Broken as error:
            if begun:  # No other member can send the rest of this file.
                raise ApiError("unavailable", str(error)) from None
            raise
        finally:
            if self._pending.pop(number, None) is not None and self.established:
                self._send(Kind.CANCEL, number)

    def abandon(self, incarnation: str) -> None:
        """Make the calls that were submitted with this ``incarnation`` raise :class:`Abandoned`.
        Their results are still read when they come, because a call may have begun a session that
        has to be closed."""
        for pending in self._pending.values():
            if pending.incarnation == incarnation and not pending.answer.done():
                pending.answer.set_exception(Abandoned("another leader was elected meanwhile"))

    def retire(self) -> None:
        """Take no further calls, and close the link after the last result."""
        self.usable = False
        if not self._pending:
            self._fail("the link is closed")

    def _finish(self, number: int, error: Exception) -> None:
        if not (answer := self._pending.pop(number).answer).done():
            answer.set_exception(error)

    def _fail(self, because: str) -> None:
        """End the link, and fail all its calls."""
        self.usable = False
        self._timer.cancel()
        self._connecting.cancel()
        if hasattr(self, "transport"):
            self.transport.abort()
        for number in [*self._pending]:
            self._finish(number, Broken(because) if self.established else NotSent(because))

    def _sweep(self) -> None:
        """Check the deadlines of the calls, and whether the other end is alive. The time without
        received bytes is counted in runs of this method instead of seconds, so that a pause of this
        worker is not blamed on the other end."""
        if not self._pending:
            self._idle = True
            self._silent_sweeps = 0
            self._timer = self._loop.call_later(IDLE_S if self.usable else 0, self.retire)
            return
        self._timer = self._loop.call_later(SWEEP_S, self._sweep)
        overdue = self._loop.time() - _GRACE_S
        for number, pending in [*self._pending.items()]:
            if pending.call.deadline < overdue:
                self._finish(number, TimeoutError())
            elif pending.call.ticket.cancelled and self.established and not pending.cancelled:
                pending.cancelled = True
                self._send(Kind.UNWANTED, number, pending.call.ticket.cancelled.encode())
        silent = self._pings and self.established and not self.has_received
        self._silent_sweeps = self._silent_sweeps + 1 if silent else 0
        self.has_received = False
        if self._silent_sweeps == round(PING_S / SWEEP_S):
            self._send(Kind.PING)
        elif self._silent_sweeps >= round((PING_S + STALL_S) / SWEEP_S):
            self._fail(f"{self._peer} is down: a ping timed out")

    def _on_message(self, kind: int, number: int, message: bytes) -> None:
        if (pending := self._pending.get(number)) is not None:
            if kind == Kind.PROGRESS:
                pending.call.report_progress(self._loop.time())
                return
            if kind != Kind.CHUNK:
                del self._pending[number]
            if not pending.answer.done():
                self._deliver(pending, kind, message)
            elif kind == Kind.RESULT:
                self._close_unclaimed(pending, message)
        elif kind == Kind.LEAVING:
            self.retire()
        elif kind == Kind.HELLO:
            self._greeted.set()

    def _close_unclaimed(self, pending: _Pending, result: bytes) -> None:
        """Close the session that an abandoned call has begun. No client has its token, so it would
        keep the write lock until its timeout, while the repeated call waits for that lock."""
        work = pending.work
        if not isinstance(work, Request) or work.step is None or work.resumes:
            return
        if session := messages.RESULTS[Request].decode(result).session:
            step = Step(session, work.step.number + 1, close=True)
            call = msgspec.structs.replace(pending.call, ticket=Ticket())
            closing = Request([], database=work.database, step=step)
            self._submit(next(self._numbers), call, closing, "").cancel()

    def _deliver(self, pending: _Pending, kind: int, message: bytes) -> None:
        try:
            if kind == Kind.RESULT:
                pending.answer.set_result(messages.RESULTS[type(pending.work)].decode(message))
            elif kind == Kind.CHUNK:
                pending.answer.set_result(message)
            else:
                sent = messages.decode_problem(message)
                problem = ApiError(
                    sent.type,
                    sent.detail,
                    sent.may_have_committed,
                    code=sent.code,
                    limit=sent.limit,
                )
                pending.answer.set_exception(problem)
        except msgspec.DecodeError as error:
            pending.answer.set_exception(Broken(f"{self._peer} is not understood: {error}"))

    def connection_lost(self, exc: Exception | None) -> None:
        cause = f": {exc}" if exc else ""
        if self.established:
            self._fail(f"{self._peer} closed the connection{cause}")
        else:
            self._fail(f"{self._peer} does not take our queries{cause}")


def interrupted(call: Call, link: Link, error: Broken | TimeoutError) -> ApiError:
    """Handle the failure of a call's link. If the call can safely be retried elsewhere, return an
    ``unavailable`` error. If it has timed out, or may have written and cannot be repeated, raise
    :class:`ApiError` instead."""
    if isinstance(error, TimeoutError):
        raise ApiError("query-timeout", call.too_late, call.writes and link.established) from None
    if not call.repeatable:
        raise ApiError("may-have-committed", str(error), may_have_committed=True) from None
    call.doubt.exists = call.writes
    return ApiError("unavailable", str(error))


class IncomingLink(_Frames):
    """The end of a link that answers calls. Each call runs in a task, which is kept in ``tasks``
    until it ends."""

    def __init__(self, answer: Answer, tasks: set[asyncio.Task[None]]) -> None:
        super().__init__()
        self.closed = self._loop.create_future()
        self._answer = answer
        self._tasks = tasks
        self._running: dict[int, asyncio.Task[None]] = {}
        self._tickets: dict[int, Ticket] = {}
        self._continued: dict[int, asyncio.Future[None]] = {}
        """A future for each call that has sent a chunk. It is done when the caller requests the
        next chunk."""

    def leave(self) -> None:
        """Ask the other end to close the link. Calls that still arrive are answered."""
        self._send(Kind.LEAVING)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._send(Kind.HELLO)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Cancel all running calls of this link, in the same way as if their clients had
        disconnected."""
        self.closed.set_result(None)
        self._large.clear()
        for ticket in self._tickets.values():
            ticket.cancelled = CLIENT_LEFT
        for number in self._continued:
            self._running[number].cancel()

    def _on_message(self, kind: int, number: int, message: bytes) -> None:
        if kind == Kind.CALL:
            self._tickets[number] = Ticket(on_progress=partial(self._send, Kind.PROGRESS, number))
            task = self._running[number] = self._loop.create_task(self._run(number, message))
            self._tasks.add(task)
        elif kind == Kind.PING:
            self._send(Kind.HELLO)
        elif kind == Kind.UNWANTED:
            if ticket := self._tickets.get(number):
                ticket.cancelled = message.decode()
        elif kind == Kind.CANCEL and number in self._running:
            # Cancel in the next iteration, because a task that is cancelled before it has started
            # would not run its cleanup.
            self._loop.call_soon(self._running[number].cancel)
        elif (continued := self._continued.get(number)) is not None and not continued.done():
            continued.set_result(None)

    async def _run(self, number: int, message: bytes) -> None:
        try:
            call, work = messages.unpack(message, self._loop.time(), self._tickets[number])
            if isinstance(work, Export):
                call = msgspec.structs.replace(call, sink=partial(self._send_chunk, number))
            result = encode(await self._answer(call, work))
            tenant = call.caller.app, work.database
            if len(result) > PIECE and self._queued_bytes(tenant) > UNSENT_BYTES:
                detail = "too many large results of this database wait for the network: retry later"
                raise ApiError("busy", detail, call.writes)
            self._send(Kind.RESULT, number, result, tenant)
        except msgspec.DecodeError as error:
            detail = f"this gateway does not understand the call of another one: {error}"
            self._send(Kind.PROBLEM, number, encode(Problem("unavailable", detail)))
        except ApiError as error:
            problem = Problem(
                error.type, error.detail, error.may_have_committed, error.code, error.limit
            )
            self._send(Kind.PROBLEM, number, encode(problem))
        finally:
            # Clean up here, because a done callback on the task would cost a loop iteration.
            self._tasks.discard(self._running.pop(number))
            self._continued.pop(number, None)
            del self._tickets[number]

    def _queued_bytes(self, tenant: Tenant) -> int:
        return sum(len(large.rest) for large in self._large if large.owner == tenant)

    async def _send_chunk(self, number: int, chunk: bytes) -> None:
        if self.closed.done():
            raise ApiError("bad-request", "the client has left")
        continued = self._continued[number] = self._loop.create_future()
        self._send(Kind.CHUNK, number, chunk)
        await continued
