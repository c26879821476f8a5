"""Vets statements in processes that may die (F85).

These rules hold:

- A statement that ends its process is refused, and so is the same text when it comes again. Other
  statements do not notice. One whose process was ended from outside is tried once more.
- Processes are shared fairly. Of the statements that wait, the one whose application has the fewest
  under way is next. An application never has all processes.
- Verdicts are remembered, so a repeated statement costs nothing.
- A client that goes away ends no process: the statement is finished, and its verdict remembered.
  But a statement for which nobody waits any more is not begun (F291).
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from typing import Final

from attrs import define, field

from protocol.wire.structure import CodecError
from runtime.gateway.log import Log
from runtime.gateway.problems import Refusal
from runtime.gateway.sql.vetting import Refused, Verdict
from runtime.gateway.untrusted import vetting_process
from runtime.gateway.untrusted.child import Child, Ended
from runtime.gateway.untrusted.vetting_process import Statement

PROCESSES: Final = 3
"""The most processes of one worker. One is always there; the others start when they are needed."""
IDLE_S: Final = 30.0
"""How long a process waits for work before it ends, unless it is the last one."""
SILENT_S: Final = 30.0
"""How long one answer may take. The limit of processor time ends a process much earlier, unless the
machine is too busy to run it."""
ANSWER_BYTES: Final = 8 << 20
"""The longest answer. A verdict holds the statement, whose length has a limit of its own."""
REMEMBERED: Final = 4_096
"""The most verdicts that are remembered, and the longest text, in characters, whose verdict is."""
LONG_ONES: Final = 32
"""Of longer texts, so many verdicts are remembered besides."""
_AGAIN_S: Final = 1.0
"""The pause after a process that could not be started."""
TOO_MUCH: Final = Refused("it cannot be checked within the limits of processor time and memory")

_Key = tuple[str | bytes, int]


def _key(text: str, depth: int) -> _Key:
    short = len(text) <= REMEMBERED
    return text if short else hashlib.sha256(text.encode(errors="surrogatepass")).digest(), depth


@define(eq=False)
class _Job:
    """A statement that waits for its verdict."""

    app: str
    key: _Key
    statement: Statement
    verdict: asyncio.Future[Verdict]
    tried: bool = False
    waiters: int = 0


@define(eq=False)
class VettingPool:
    """The processes that vet the statements of one worker. ``waiting``: the most statements that
    may wait for one."""

    log: Log
    waiting: int
    _known: dict[_Key, Verdict] = field(factory=dict[_Key, Verdict], init=False)
    _long: dict[_Key, Verdict] = field(factory=dict[_Key, Verdict], init=False)
    _jobs: dict[_Key, _Job] = field(factory=dict[_Key, _Job], init=False)
    """All statements without a verdict yet."""
    _queue: list[_Job] = field(factory=list[_Job], init=False)
    """Those of them that no process has."""
    _running: Counter[str] = field(factory=Counter[str], init=False)
    """Application → how many statements processes have."""
    _idle: list[asyncio.Future[_Job]] = field(factory=list[asyncio.Future[_Job]], init=False)
    """One for each process that waits for work."""
    _processes: int = field(default=0, init=False)
    _starting: bool = field(default=False, init=False)
    _tasks: asyncio.TaskGroup | None = field(default=None, init=False)

    async def run(self) -> None:
        """Keep the processes until this is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            self._another()
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                self._tasks = None

    def known(self, text: str, depth: int) -> Verdict | None:
        """The verdict on a short text, if it was vetted before."""
        return self._known.get((text, depth))

    def known_long(self, text: str, depth: int) -> Verdict | None:
        """The same for a long one."""
        return self._long.get(_key(text, depth))

    async def vet(self, app: str, text: str, depth: int) -> Verdict:
        """The verdict on a statement of this application. The caller limits the time. Raises
        :class:`Refusal` when too many statements wait."""
        key = _key(text, depth)
        known = self._known.get(key) or self._long.get(key)
        if known is not None:
            return known
        job = self._jobs.get(key)
        if job is None:
            if len(self._queue) >= self.waiting:
                raise Refusal("busy", f"{len(self._queue)} statements wait to be checked")
            verdict = asyncio.get_running_loop().create_future()
            job = self._jobs[key] = _Job(app, key, Statement(text, depth), verdict)
            self._queue.append(job)
            self._dispatch()
        job.waiters += 1
        try:
            return await asyncio.shield(job.verdict)
        finally:
            job.waiters -= 1
            if not job.waiters and not job.verdict.done() and job in self._queue:
                self._queue.remove(job)
                del self._jobs[key]

    # Who is next.

    def _dispatch(self) -> None:
        """Give waiting statements to idle processes, and start another process if there is none."""
        while (job := self._next()) is not None:
            if not self._idle:
                if self._processes < PROCESSES and not self._starting:
                    self._another()
                return
            self._queue.remove(job)
            self._running[job.app] += 1
            self._idle.pop().set_result(job)

    def _next(self) -> _Job | None:
        fitting = [job for job in self._queue if self._running[job.app] < PROCESSES - 1]
        return min(fitting, key=lambda job: self._running[job.app], default=None)

    def _decided(self, job: _Job, verdict: Verdict) -> None:
        del self._jobs[job.key]
        small = job.key[0] == job.statement.text or verdict is TOO_MUCH
        known, most = (self._known, REMEMBERED) if small else (self._long, LONG_ONES)
        if len(known) >= most:
            del known[next(iter(known))]
        known[job.key] = verdict
        if not job.verdict.cancelled():
            job.verdict.set_result(verdict)

    # The processes.

    def _another(self) -> None:
        if self._tasks is not None:
            self._processes += 1
            self._starting = True
            self._tasks.create_task(self._serve())

    async def _serve(self) -> None:
        """One process, from its start to its end."""
        try:
            process = await Child.start(vetting_process.__name__)
        except OSError as error:
            self.log.say("vetting process not started", because=str(error))
            await asyncio.sleep(_AGAIN_S)
            self._starting = False
            self._left()
            return
        self._starting = False
        job = None
        try:
            while (job := await self._work()) is not None:
                question = vetting_process.question(job.statement)
                answer = await process.channel.ask(question, most=ANSWER_BYTES, within=SILENT_S)
                verdict = vetting_process.verdict(answer)
                self._running[job.app] -= 1
                self._decided(job, verdict)
        except (Ended, CodecError):
            assert job is not None
            self._running[job.app] -= 1
            self._failed(job, await process.broke())
        finally:
            await process.end()
            self._left()

    async def _work(self) -> _Job | None:
        """Wait for the next statement. None: the process is not needed any more."""
        while True:
            given: asyncio.Future[_Job] = asyncio.get_running_loop().create_future()
            self._idle.append(given)
            self._dispatch()
            await asyncio.wait((given,), timeout=IDLE_S)
            if given.done():
                return given.result()
            self._idle.remove(given)
            if self._processes > 1:
                return None

    def _failed(self, job: _Job, broke: bool) -> None:
        if broke:
            self.log.say("statement refused", because="it ended the process", app=job.app)
            self._decided(job, TOO_MUCH)
        elif job.tried:
            del self._jobs[job.key]
            busy = Refusal("busy", "the processes that check statements are ended from outside")
            if not job.verdict.cancelled():
                job.verdict.set_exception(busy)
        else:
            job.tried = True
            self._queue.insert(0, job)

    def _left(self) -> None:
        """A process has ended."""
        self._processes -= 1
        if not self._processes:
            self._another()
        self._dispatch()
