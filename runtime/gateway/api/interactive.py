"""The endpoints of transactions that stay open between requests (R21).

These rules hold:

- The first step begins the transaction, on the node whose rqlited leads the database. If that step
  fails, there is no transaction.
- Later steps may be sent to any gateway. They find their transaction by its token.
- A commit whose answer was lost may be sent again, or its outcome asked for, at any gateway.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec
import orjson
from attrs import frozen

from runtime.gateway.api import bodies
from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.endpoints import Endpoints
from runtime.gateway.api.table import DATABASE, ROWS, SQL
from runtime.gateway.calls import Call
from runtime.gateway.interactive.open_ones import Open, OpenOnes, Token
from runtime.gateway.interactive.private import Over
from runtime.gateway.interactive.siblings import Siblings
from runtime.gateway.interactive.transaction import is_savepoint
from runtime.gateway.names import checked
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.leading import Leading
from runtime.gateway.routing.queries import ForwardedAnswer
from runtime.gateway.sql.values import Form
from runtime.gateway.sql.vetting import Read, Write
from runtime.gateway.worker_config import WorkerConfig

_GONE: Final = "transaction-gone"


@frozen
class Interactive:
    """All endpoints below ``/v1/transaction/``."""

    config: WorkerConfig
    sql: Endpoints
    leading: Leading
    ones: OpenOnes
    siblings: Siblings

    def table(self) -> tuple[Endpoint, ...]:
        json = Bounds(self.config.query_timeout_s, self.config.body_bytes)
        step = (*DATABASE, *SQL, *ROWS, "too-many-statements", _GONE)
        end = (*DATABASE, "sql-refused", "may-have-committed", "conflict", _GONE)
        last = tuple(dict.fromkeys((*step, *end)))

        def endpoint(name: str, run: Any, takes: type, gives: type, **more: Any) -> Endpoint:
            path = f"transaction/{name}"
            return Endpoint(path, ("POST",), "write", run, json, takes, gives, **more)

        return (
            endpoint("step", self.step, bodies.Step, bodies.Stepped, problems=step),
            endpoint(
                "commit", self.commit, bodies.Commit, bodies.Committed, writes=True, problems=last
            ),
            endpoint("rollback", self.rollback, bodies.Ended, bodies.Success, problems=end),
            endpoint("outcome", self.outcome, bodies.Ended, bodies.Committed, problems=end),
        )

    async def answer(self, call: Call) -> bytes:
        """Answer a call that another worker of this node has sent."""
        for endpoint in self.table():
            if endpoint.path == call.endpoint:
                run: Any = endpoint.run
                return await run(msgspec.structs.replace(call, writes=endpoint.writes))
        raise Refusal("not-found", "there is nothing at this path")

    async def step(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Step)
        self._check_count(body)
        if body.transaction is not None:
            one = await self._found(call, _token(call, body.transaction))
            return one if isinstance(one, bytes) else await self._run(call, one, body)
        name = checked(call, body.database)
        # Nobody is woken for a statement that is refused.
        vetted = [await self._vetted(call, n, each) for n, each in enumerate(body.queries)]
        creates = self.config.writes_create and any(isinstance(one, Write) for one, _ in vetted)
        way = await self.leading.way(
            msgspec.structs.replace(call, creates=creates),
            name,
            strong=body.consistency == "strong",
        )
        if isinstance(way, ForwardedAnswer):
            token = Token.read(orjson.loads(way.body)["transaction"])
            self.leading.found(call.app, name, token.peer)
            return way.body
        one = await self.ones.begin(call, name, way)
        try:
            return await self._run(call, one, body)
        except BaseException:
            await self.ones.forget(one)
            raise

    def _check_count(self, body: bodies.Step | bodies.Commit) -> None:
        if len(body.queries) > self.config.statements:
            raise Refusal("too-many-statements", f"at most {self.config.statements} are allowed")

    async def _vetted(
        self, call: Call, n: int, given: str | bodies.Statement
    ) -> tuple[Read | Write | str, bodies.Statement]:
        """A verdict, or the text of a statement about savepoints."""
        each = bodies.Statement(given) if isinstance(given, str) else given
        if is_savepoint(each.sql):
            return each.sql, each
        try:
            return await self.sql.vet(call, each.sql), each
        except Refusal as refusal:
            raise Refusal(refusal.type, f"queries[{n}]: {refusal.detail}") from None

    async def _found(self, call: Call, token: Token) -> Open | bytes:
        """The transaction, or the whole answer of the worker that has it. Raises
        :class:`Refusal`."""
        if token.peer != self.config.peer:
            answer = None
            if not call.caller.forwarded:
                answer = await self.leading.to(call, token.database, token.peer)
        elif token.worker == self.ones.place:
            return self.ones.find(call, token)
        else:
            answer = await self.siblings.ask(token.worker, call)
        if answer is not None:
            return answer
        # It may be alive behind a cut, and must not commit after this answer (F314).
        if isinstance(decided := await self.ones.settle(call, token), ForwardedAnswer):
            return decided.body
        raise Refusal(_GONE, "the node or the worker that had it cannot be reached")

    async def _run(self, call: Call, one: Open, body: bodies.Step) -> bytes:
        async with _turn(call, one):
            if body.n and body.n < one.number:
                raise Refusal("bad-request", f"step {one.number} has come before step {body.n}")
            if not body.n or body.n != one.number:
                one.number, one.answer = body.n, await self._carried_out(call, one, body)
        if isinstance(one.answer, Refusal):
            raise one.answer
        return one.answer

    async def _carried_out(self, call: Call, one: Open, body: bodies.Step) -> bytes | Refusal:
        form = Form(body.format == "rows", body.big_integers == "text", self.config.result_bytes)
        results: list[orjson.Fragment] = []
        size = 0
        clock = asyncio.get_running_loop().time
        try:
            for n, given in enumerate(body.queries):
                verdict, each = await self._vetted(call, n, given)
                left = max(0.01, call.deadline - clock())
                try:
                    if isinstance(verdict, str):
                        result = await one.transaction.savepoint(verdict, left)
                    elif isinstance(verdict, Read):
                        result = await one.transaction.read(verdict, each.args, form, left)
                    else:
                        result = await one.transaction.write(verdict, each.args, form, left)
                except Refusal as refusal:
                    which = f"queries[{n}]: " if len(body.queries) > 1 else ""
                    return Refusal(refusal.type, which + refusal.detail)
                written = orjson.dumps(result)
                size += len(written)
                if size > 2 * self.config.result_bytes:
                    because = "its answers were too large together: ask in several steps"
                    one.transaction.tape.spoil(because)
                    return Refusal("result-too-large", because)
                results.append(orjson.Fragment(written))
        except Refusal as refusal:
            return refusal
        except Over as over:
            await self.ones.forget(one)
            return Refusal(_GONE, f"{over}: begin again")
        except BaseException:
            await self.ones.forget(one)  # a statement may be half way: nobody knows its state
            raise
        return orjson.dumps({"transaction": str(one.token), "results": results})

    async def commit(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Commit)
        self._check_count(body)
        token = _token(call, body.transaction)
        if self.ones.committed_reads(call, token):
            return _COMMITTED
        try:
            one = await self._found(call, token)
        except Refusal as refusal:
            if refusal.type != _GONE:
                raise
            # This may be the second try of a commit that has happened.
            if await self._outcome(call, token) != _COMMITTED:
                raise
            return _COMMITTED
        if isinstance(one, bytes):
            return one
        async with _turn(call, one):
            if one.committed is None:
                try:
                    await self._last_step(call, one, body)
                    await self.ones.commit(call, one)
                    one.committed = _COMMITTED
                except Refusal as refusal:
                    one.committed = call.failure(refusal)
        if isinstance(one.committed, Refusal):
            raise one.committed
        return one.committed

    async def _last_step(self, call: Call, one: Open, body: bodies.Commit) -> None:
        """Raises :class:`Refusal`, and then the transaction is over."""
        done = await self._carried_out(call, one, bodies.Step(body.queries))
        if isinstance(done, Refusal):
            await self.ones.forget(one)
            raise done

    async def rollback(self, call: Call) -> bytes:
        token = _token(call, bodies.decode(call.body, bodies.Ended).transaction)
        try:
            one = await self._found(call, token)
        except Refusal as refusal:
            if refusal.type not in (_GONE, "no-such-database"):
                raise
        else:
            if isinstance(one, bytes):
                return one
            async with _turn(call, one):
                await self.ones.forget(one)
        return orjson.dumps({"success": True})

    async def outcome(self, call: Call) -> bytes:
        token = _token(call, bodies.decode(call.body, bodies.Ended).transaction)
        return await self._outcome(call, token)

    async def _outcome(self, call: Call, token: Token) -> bytes:
        decided = await self.ones.settle(call, token)
        if isinstance(decided, ForwardedAnswer):
            return decided.body
        return orjson.dumps({"committed": decided})


_COMMITTED: Final = orjson.dumps({"committed": True})


def _token(call: Call, text: str) -> Token:
    """A token, if the caller's key opens its database. Raises :class:`Refusal`."""
    token = Token.read(text)
    checked(call, token.database)
    return token


@asynccontextmanager
async def _turn(call: Call, one: Open) -> AsyncGenerator[None]:
    """Wait until no other step of this transaction is under way. Raises :class:`Refusal`."""
    try:
        async with asyncio.timeout_at(call.deadline):
            await one.turn.acquire()
    except TimeoutError:
        raise Refusal("query-timeout", call.too_late) from None
    try:
        yield
    finally:
        one.used = asyncio.get_running_loop().time()
        one.turn.release()
