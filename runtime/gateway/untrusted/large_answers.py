"""Has large answers written by other processes (F181).

An answer of some megabytes takes a worker as long as a hundred small ones, and in one piece. A
client that asked for such answers again and again made all others wait for each of them. Small
answers are written at once.
"""

from __future__ import annotations

import asyncio
from typing import Final

from attrs import define, field

from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.log import Log
from runtime.gateway.problems import Refusal
from runtime.gateway.sql.statements import ReadOne
from runtime.gateway.untrusted import answer_process
from runtime.gateway.untrusted.answer_process import WRITTEN
from runtime.gateway.untrusted.child import Ended
from runtime.gateway.untrusted.processes import Processes
from runtime.gateway.untrusted.turns import Turns
from runtime.gateway.upstream.connection import Response

LARGE: Final = 256 << 10
"""Bytes of rqlited's answer, which take a worker one or two milliseconds."""
PROCESSES: Final = 2
_LEAST_S: Final = 1.0
"""An answer that rqlited gave just in time still gets this long."""
_GROWS: Final = 4
"""An answer for a client may have so many times the bytes of rqlited's, and the names of its
columns besides."""


@define(eq=False)
class LargeAnswers:
    """The processes that write for one worker. ``result_bytes``: the largest answer of rqlited."""

    log: Log
    result_bytes: int
    shares: Shares
    _turns: Turns = field(factory=lambda: Turns(PROCESSES), init=False)
    _processes: Processes = field(init=False)

    def __attrs_post_init__(self) -> None:
        arguments = (str(self.result_bytes),)
        self._processes = Processes(answer_process.__name__, arguments, PROCESSES)

    async def answer(self, call: Call, read: ReadOne, response: Response) -> bytes:
        """What the client gets. Raises :class:`Refusal`."""
        async with self.shares.heavy(call, "large answer"):
            left = call.deadline - asyncio.get_running_loop().time()
            return await self._written(call.app, read, response, max(_LEAST_S, left))

    async def _written(self, app: str, read: ReadOne, response: Response, within: float) -> bytes:
        question = answer_process.question(read.rows, read.form)
        most = _GROWS * self.result_bytes + read.form.names
        async with self._turns.turn(app, within) as given:
            if not given:
                raise Refusal("busy", "too many large answers are being written")
            try:
                async with self._processes.one(app) as writer:
                    first = await writer.channel.ask(
                        question, response.body, most=most, within=within
                    )
                    if first == WRITTEN:
                        return await writer.channel.answer(most, within)
            except OSError as error:
                self.log.say("large answer written by the worker", because=str(error), app=app)
                return read.answer(response)
            except Ended:
                detail = "it cannot be written within the limits of processor time and memory"
                raise Refusal("result-too-large", detail) from None
        kind, _, detail = first.decode(errors="replace").partition(" ")
        raise Refusal(kind, detail)

    async def end(self) -> None:
        """The worker ends: end all processes."""
        await self._processes.end()
