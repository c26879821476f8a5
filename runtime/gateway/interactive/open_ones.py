"""The open transactions of one worker, from their first statement to their end.

These rules hold:

- A transaction lives in the worker that began it, on the node whose rqlited leads the database. Its
  token names both, so every gateway can find it.
- While it is open, its database stays awake. It ends when nobody has used it for
  :data:`IDLE_S`, and after :data:`WHOLE_S` in any case.
- A repeated step has no second effect: the last answer is kept.
- Nobody is told "conflict" while an earlier try of the same batch may still arrive.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections import OrderedDict
from typing import Final

import msgspec
from attrs import define, evolve, field, frozen

from runtime.gateway.calls import Call
from runtime.gateway.interactive.commit import (
    COMMITTED,
    GIVEN_UP,
    Batch,
    Conflict,
    Decided,
    Outcome,
)
from runtime.gateway.interactive.keys import Keys
from runtime.gateway.interactive.private import Over, PrivateStates
from runtime.gateway.interactive.tape import Tape
from runtime.gateway.interactive.transaction import Transaction
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.doors import Doors, Passage
from runtime.gateway.routing.queries import ForwardedAnswer, Queries
from runtime.gateway.sql.idempotency import Key
from runtime.gateway.worker_config import WorkerConfig

IDLE_S: Final = 30.0
WHOLE_S: Final = 300.0
"""Less than half of the shortest ``gateway.idempotency_ttl``, so its outcome outlives it."""
OPEN: Final = 200
"""The most open transactions of one worker."""
OPEN_OF_ONE: Final = 32
"""The most of one application."""
_LOOK_S: Final = 1.0
_READ_ONLY: Final = 10_000
"""Of so many transactions that have only read, a worker remembers that they have committed."""

_TOKEN: Final = re.compile(
    r"([0-9A-Za-z]+)\.([0-9a-f]{16})\.([0-9a-f]{8,9}-[0-9a-f]{24})\.([a-z0-9_-]+)"
)


@frozen
class Token:
    """What a client knows of its transaction."""

    peer: str
    """The node that has it."""
    worker: str
    """The worker of that node (:attr:`OpenOnes.place`)."""
    id: str
    """Begins with the time at which it began, in Unix seconds."""
    database: str

    def __str__(self) -> str:
        return f"{self.peer}.{self.worker}.{self.id}.{self.database}"

    @classmethod
    def read(cls, text: str) -> Token:
        """Raises :class:`Refusal`."""
        found = _TOKEN.fullmatch(text)
        if found is None:
            raise Refusal("bad-request", "transaction must be what the first step has answered")
        return cls(*found.groups())

    @property
    def began(self) -> int:
        return int(self.id.partition("-")[0], 16)


@define(eq=False)
class Open:
    """One open transaction."""

    token: Token
    app: str
    passage: Passage
    """Keeps its database awake."""
    transaction: Transaction
    began: float
    used: float
    turn: asyncio.Lock = field(factory=asyncio.Lock)
    """One step at a time."""
    number: int = 0
    """That of the last step."""
    answer: bytes | Refusal = b""
    """The answer to the last step."""
    committed: bytes | Refusal | None = None
    """What its commit has led to."""


@define(eq=False)
class OpenOnes:
    """All of them."""

    config: WorkerConfig
    doors: Doors
    queries: Queries
    states: PrivateStates
    place: str = field(factory=lambda: secrets.token_hex(8), init=False)
    """Names this worker."""
    _open: dict[str, Open] = field(factory=dict[str, Open], init=False)
    _beginning: list[str] = field(factory=list[str], init=False)
    """The applications of those that wait for their process. They count already (F277)."""
    _keys: dict[str, Keys] = field(factory=dict[str, Keys], init=False)
    """By incarnation."""
    _read_only: OrderedDict[Token, str] = field(factory=OrderedDict[Token, str], init=False)
    """Those that have committed and left no row that says so, with their applications."""

    async def begin(self, call: Call, name: str, passage: Passage) -> Open:
        """Begin a transaction on the local database, which leads. The passage belongs to it from
        now on. Raises :class:`Refusal`."""
        keys = self._keys.setdefault(passage.incarnation, Keys())
        keys.begin()
        self._beginning.append(call.app)
        try:
            self._check_room(call.app)
            door = self.doors.at(passage.url)
            if door is None or not door.file:
                raise Refusal("unavailable", "its files are not known here")
            private = await self.states.begin(call.app, door.file, call.deadline)
        except BaseException as error:
            self._leave(keys, passage)
            if isinstance(error, Over):
                raise Refusal("unavailable", str(error)) from None
            raise
        finally:
            self._beginning.remove(call.app)
        id_ = f"{int(time.time()):x}-{secrets.token_hex(12)}"
        token = Token(self.config.peer, self.place, id_, name)
        tape = Tape(self.config.parameters)
        now = asyncio.get_running_loop().time()
        one = Open(
            token,
            call.app,
            passage,
            Transaction(private, keys, tape, self.config.rows),
            now,
            now,
        )
        self._open[id_] = one
        return one

    def _check_room(self, app: str) -> None:
        apps = self._beginning + [one.app for one in self._open.values()]
        if len(apps) > OPEN:
            raise Refusal("busy", f"{OPEN} transactions are open")
        if apps.count(app) > OPEN_OF_ONE:
            raise Refusal("busy", f"{OPEN_OF_ONE} transactions of this application are open")

    def find(self, call: Call, token: Token) -> Open:
        """Raises :class:`Refusal`."""
        one = self._open.get(token.id)
        if one is None or one.app != call.app or one.token != token:
            raise Refusal("transaction-gone", "it has ended, or was not used for too long")
        one.used = asyncio.get_running_loop().time()
        return one

    def committed_reads(self, call: Call, token: Token) -> bool:
        """Whether this one has committed here without a write."""
        return self._read_only.get(token) == call.app

    async def commit(self, call: Call, one: Open) -> None:
        """Make it happen. Raises :class:`Refusal`. If that says that it may have happened,
        :meth:`settle` finds out."""
        self.find(call, one.token)  # it may have ended while this commit waited for its turn
        tape, keys = one.transaction.tape, one.transaction.keys
        try:
            if tape.writes:
                tape.check()
                await self._send(call, one)
                keys.committed()
            else:
                self._read_only[one.token] = one.app
                if len(self._read_only) > _READ_ONLY:
                    self._read_only.popitem(last=False)
        finally:
            await self.forget(one)

    async def _send(self, call: Call, one: Open) -> None:
        tape = one.transaction.tape
        key = self._key(one.token, COMMITTED)
        call = msgspec.structs.replace(
            self._own(call, one.token), incarnation=one.passage.incarnation
        )
        decided = await self.queries.write(
            call, one.token.database, Batch(key, tuple(tape.parts), tape.growth), tape.moment
        )
        assert not isinstance(decided, ForwardedAnswer), (
            "a call that was forwarded is never sent on"
        )
        if isinstance(decided, Conflict):
            if decided.table:
                one.transaction.keys.taken(decided.table)
            # An earlier try may still be on its way: it must not happen after this answer.
            if call.doubt.there and await self.settle(call, one.token) is True:
                return
            call.doubt.there = False
            raise Refusal("conflict", f"{decided.detail}; begin again")
        if decided is Outcome.DECIDED and not await self._decided(call, one.token):
            raise Refusal(
                "transaction-gone", "somebody has asked for its outcome before it was sent"
            )

    async def settle(self, call: Call, token: Token) -> bool | ForwardedAnswer:
        """Whether a transaction has committed. From now on it has, or never will. Raises
        :class:`Refusal`."""
        if time.time() - token.began > self.config.idempotency_ttl_s / 2:
            raise Refusal(
                "transaction-gone", "it is too long ago: nobody knows any more", call.writes
            )
        try:
            return await self._settle(call, token)
        except Refusal as refusal:
            # Whoever asks by a commit may have sent one before.
            doubt = refusal.may_have_committed or (call.writes and refusal.status >= 500)
            raise evolve(refusal, may_have_committed=doubt) from None

    async def _settle(self, call: Call, token: Token) -> bool | ForwardedAnswer:
        call = msgspec.structs.replace(call, writes=True, creates=False, idempotency_key=token.id)
        decided = await self.queries.write(call, token.database, Batch(self._key(token, GIVEN_UP)))
        if isinstance(decided, ForwardedAnswer):
            return decided
        if decided is Outcome.DONE:
            call.doubt.there = False
            return False
        return await self._decided(call, token)

    async def _decided(self, call: Call, token: Token) -> bool | ForwardedAnswer:
        return await self.queries.read(call, token.database, Decided(self._key(token, "")))

    def _key(self, token: Token, digest: str) -> Key:
        ttl_s = round(self.config.idempotency_ttl_s)
        return Key(f"transaction {token.id}", digest, int(time.time()), ttl_s)

    @staticmethod
    def _own(call: Call, token: Token) -> Call:
        """The call as that of this gateway alone: it is never sent on, since only this worker has
        the statements. It may be repeated, since the transaction's row lets it happen once."""
        caller = msgspec.structs.replace(call.caller, forwarded=True)
        return msgspec.structs.replace(
            call, caller=caller, writes=True, creates=False, idempotency_key=token.id
        )

    async def forget(self, one: Open) -> None:
        """End a transaction. Nothing of it happens any more."""
        if self._open.pop(one.token.id, None) is None:
            return
        try:
            await one.transaction.private.end()
        finally:
            self._leave(one.transaction.keys, one.passage)

    def _leave(self, keys: Keys, passage: Passage) -> None:
        keys.end()
        if keys.unused:
            self._keys.pop(passage.incarnation, None)
        self.doors.leave(passage)

    async def run(self) -> None:
        """End those that nobody uses, until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            await asyncio.sleep(_LOOK_S)
            now = clock()
            late = [
                one
                for one in self._open.values()
                if now - one.used > IDLE_S or now - one.began > WHOLE_S
            ]
            for one in late:
                if not one.turn.locked():
                    await self.forget(one)

    async def end(self) -> None:
        """The worker ends."""
        await self.states.end()
