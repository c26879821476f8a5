"""Executes a *run*: consecutive statements of a stream, until the first one fails.

A run is forwarded to the leader like any other call. If the stream has no session and needs none
afterwards, it is an ordinary request: it shares a Raft entry with others, and a hibernating
database answers its reads. Otherwise it is a step of a session.

libSQL's clients know one URL and never retry, so the gateway retries for them. To make that safe,
each write carries a serial number, as in the client sessions of Raft (Ongaro 2014, section 6.3).
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import random
import secrets
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.handlers import Reading
from runtime.gateway.api.sessions import SessionEndpoints
from runtime.gateway.calls import Call, Doubt, checked
from runtime.gateway.problems import ApiError
from runtime.gateway.routing.sessions import Session, Token
from runtime.gateway.sql.messages import Outcome, Request, encode

ENDPOINT: Final = "hrana-run"
_LARGER: Final = 6
"""A run may be this many times larger than a client's message, since stored texts are put in."""
NEW: Final = ""
"""As :attr:`Run.session`: the run begins a session."""
_READING: Final = Reading()
_BACKOFF_S: Final = 0.5


class Run(Struct, array_like=True):
    database: str
    request: Request
    commits: bool
    """It may commit something."""
    session: str | None = None
    """The token of its session, :data:`NEW`, or None."""
    number: int = 0
    """Its number in the session."""
    nonce: str = ""
    """Tells it from another run with this number, which a replayed baton would cause."""
    close: bool = False
    """The session ends afterwards."""


class Ran(Struct, array_like=True):
    """What became of a run."""

    outcome: Outcome
    nonce: str = ""
    session: str | None = None
    """The token of its session, if that still holds something."""
    in_transaction: bool = False


_decode_run: Final = msgspec.msgpack.Decoder(Run).decode
_decode_ran: Final = msgspec.msgpack.Decoder(Ran).decode


class Runs:
    """The runs of all streams of one worker."""

    def __init__(self, sessions: SessionEndpoints) -> None:
        self.config, self.scheduler = sessions.config, sessions.sql.scheduler
        self._sessions, self._sql = sessions, sessions.sql
        self._id = secrets.token_hex(8)
        self._serials = itertools.count(1)
        self._slots = itertools.count()
        self._free: list[int] = []
        """Slots without a write in flight. A database stores one outcome for each slot, so the
        lowest is used first."""

    def endpoint(self) -> Endpoint:
        """Where other gateways and workers send runs."""
        config = self.config
        bounds = Bounds(
            max(config.query_timeout_s, config.transaction_timeout_s), _LARGER * config.body_bytes
        )
        return Endpoint(ENDPOINT, ("POST",), "read", self._forwarded, bounds)

    async def send(self, call: Call, run: Run) -> Ran:
        """Execute a run for a client of this worker. Raises :class:`ApiError`."""
        slot = None
        if run.session is None and run.commits:
            slot = heapq.heappop(self._free) if self._free else next(self._slots)
            run.request.key, run.request.serial = f"gateway {self._id} {slot}", next(self._serials)
        body = encode(replace(run, request=run.request.packed()))
        call = replace(call, endpoint=ENDPOINT, body=body, doubt=Doubt())
        try:
            return _decode_ran(await self._when_there_is_room(call, run))
        except ApiError as problem:
            raise call.failure(problem) from None
        finally:
            if slot is not None:
                heapq.heappush(self._free, slot)

    async def _when_there_is_room(self, call: Call, run: Run) -> bytes:
        """A database has a limited number of sessions. Other clients retry after ``busy``."""
        while True:
            try:
                return await self._execute(call, run)
            except ApiError as problem:
                left = call.deadline - asyncio.get_running_loop().time()
                if run.session != NEW or problem.type != "busy" or left < 2 * _BACKOFF_S:
                    raise
            await asyncio.sleep(random.uniform(0, _BACKOFF_S))

    async def _forwarded(self, call: Call) -> bytes:
        run = _decode_run(call.body)
        run.request.unpack()
        return await self._execute(call, run)

    async def _execute(self, call: Call, run: Run) -> bytes:
        name, request, sessions = checked(call, run.database), run.request, self._sessions.sessions
        call = replace(call, writes=run.commits, once=run.session is None)
        # These clients cannot create a database, and read or BEGIN before their first write.
        creates = self.config.writes_create and call.caller.may("write")

        def render(outcome: Outcome, _more: bytes = b"") -> bytes:
            return encode(Ran(outcome, run.nonce))

        async def step(call: Call, session: Session) -> bytes:
            outcome = await sessions.step(call, session, request)
            if run.close or not session.holds_something:
                sessions.end(session)
                return render(outcome)
            return encode(Ran(outcome, run.nonce, str(session.token), session.in_transaction))

        if run.session == NEW:
            return await self._sessions.begin(replace(call, creates=creates), name, 0, step)
        if run.session is not None:
            token = Token.of(name, run.session)
            request.key = f"session {token.id} {run.number} {run.nonce}"
            return await sessions.resume(call, token, run.number, step, request.key, render)
        try:
            return await self._sql.execute(call, name, request, render, _READING)
        except ApiError as problem:
            if problem.type != "no-such-database" or run.commits or not creates:
                raise
        return await self._sql.as_if_new(call, name, request, render, _READING)
