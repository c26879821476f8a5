"""Has large answers written by other processes (F181).

An answer of some megabytes takes a worker as long as a hundred small ones, and in one piece. A
client that asked for such answers again and again made all others wait for each of them. Small
answers are written at once.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from typing import Final, TypeVar, cast

from attrs import define, field

from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.log import Log
from runtime.gateway.problems import Refusal
from runtime.gateway.sql.statements import Question
from runtime.gateway.untrusted import answer_process
from runtime.gateway.untrusted.answer_process import WithRows
from runtime.gateway.untrusted.child import Ended
from runtime.gateway.untrusted.processes import Processes
from runtime.gateway.untrusted.turns import Turns
from runtime.gateway.upstream.connection import Response

T = TypeVar("T")

LARGE: Final = 256 << 10
"""Bytes of rqlited's answer, which take a worker one or two milliseconds."""
NAMED: Final = 1 << 20
"""So many bytes of column names, which items repeat in each row, take as long."""
_COLUMNS: Final = re.compile(rb'"columns":\[(?:"(?:[^"\\]++|\\.)*+",?)*+')
PROCESSES: Final = 2
_LEAST_S: Final = 1.0
"""An answer that rqlited gave just in time still gets this long."""
HELD: Final = 8
"""What waits to be written for one application may take so many times the largest answer."""
_GROWS: Final = 7
"""An answer for a client may have so many times the bytes of rqlited's, with the names of its
columns."""


def is_large(body: bytes) -> bool:
    """Whether the client's answer may be large, told by rqlited's without reading it (F288)."""
    if len(body) >= LARGE:
        return True
    rows = body.count(b"],[")
    if rows * len(body) < NAMED:
        return False
    return any(rows * len(columns) >= NAMED for columns in _COLUMNS.findall(body))


@define(eq=False)
class LargeAnswers:
    """The processes that write for one worker. ``result_bytes``: the largest answer of rqlited."""

    log: Log
    result_bytes: int
    shares: Shares
    _turns: Turns = field(factory=lambda: Turns(PROCESSES), init=False)
    _held: Counter[str] = field(factory=Counter[str], init=False)
    _processes: Processes = field(init=False)

    def __attrs_post_init__(self) -> None:
        arguments = (str(self.result_bytes),)
        self._processes = Processes(answer_process.__name__, arguments, PROCESSES)

    async def answer(self, call: Call, question: Question[T], response: Response) -> T:
        """The answer in rqlited's response, of whatever size. Raises :class:`Refusal`."""
        size, asked = len(response.body), cast("object", question)
        if not is_large(response.body) or response.status != 200 or not isinstance(asked, WithRows):
            return question.answer(response)
        self._held[call.app] += size
        try:
            if self._held[call.app] > HELD * self.result_bytes:
                raise Refusal("busy", "too many large answers of this application wait")
            async with self.shares.heavy(call, "large answer"):
                said = await self._written(call, asked, response)
        except OSError as error:
            self.log.say("large answer written by the worker", because=str(error), app=call.app)
            return question.answer(response)
        except Refusal as refusal:
            if call.writes:  # it may have happened, so its client must not simply come again
                raise Refusal("result-too-large", refusal.detail, True) from None
            raise
        finally:
            self._held -= Counter({call.app: size})
        return cast("T", answer_process.outcome(*said))

    async def _written(
        self, call: Call, asked: WithRows, response: Response
    ) -> tuple[bytes, bytes]:
        within = max(_LEAST_S, call.deadline - asyncio.get_running_loop().time())
        question, most = answer_process.question(asked), _GROWS * self.result_bytes
        async with self._turns.turn(call.app, within) as given:
            if not given:
                raise Refusal("busy", "too many large answers are being written")
            try:
                async with self._processes.one(call.app) as writer:
                    kind = await writer.channel.ask(question, response.body, most=1, within=within)
                    return kind, await writer.channel.answer(most, within)
            except Ended:
                detail = "it cannot be written within the limits of processor time and memory"
                raise Refusal("result-too-large", detail) from None

    async def end(self) -> None:
        """The worker ends: end all processes."""
        await self._processes.end()
