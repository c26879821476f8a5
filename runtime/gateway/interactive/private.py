"""The private state of one transaction, in a process of its own.

Transactions of one database share its open files. Before rqlited folds its log (P36), those that
are open get spare copies of these files.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from attrs import define, field

from protocol.wire.structure import CodecError
from runtime.gateway.interactive import live_file
from runtime.gateway.interactive.live_file import LiveFile, Unsteady
from runtime.gateway.log import Log
from runtime.gateway.untrusted import private_process
from runtime.gateway.untrusted.child import Ended
from runtime.gateway.untrusted.private_process import Answer, Begin, End, Run, Target, Try
from runtime.gateway.untrusted.processes import Confined, Processes

KEPT: Final = 8
"""How many processes of one worker wait for the next transaction."""
_AGAIN_S: Final = 0.005
"""Between two looks at files that change."""
_DETAIL: Final = 1 << 20
"""Bytes of an answer besides its rows."""
_LINGER_S: Final = 1.0
"""How long the files of a database stay open for its next transaction."""


class Over(Exception):
    """The transaction has ended by itself, and nothing of it has happened. The text says why."""


@define(eq=False)
class PrivateStates:
    """All private states of one worker. ``result_bytes``: the largest result."""

    log: Log
    result_bytes: int
    _processes: Processes = field(init=False)
    _live: dict[LiveFile, str] = field(factory=dict[LiveFile, str], init=False)
    """Open files, the newest last → their database file."""
    _unused: dict[LiveFile, asyncio.TimerHandle] = field(
        factory=dict[LiveFile, asyncio.TimerHandle], init=False
    )
    """Those of them that no transaction reads → what will close them."""
    _folding: set[str] = field(factory=set[str], init=False)
    """Database files whose log is about to be folded."""

    def __attrs_post_init__(self) -> None:
        self._processes = Processes(private_process.__name__, (str(self.result_bytes),), KEPT)

    async def begin(self, app: str, path: str, deadline: float) -> Private:
        """A private copy of the present state of the database at this path. Raises :class:`Over`
        when there is none by the loop time ``deadline``."""
        process = live = None
        try:
            async with asyncio.timeout_at(deadline):
                process = await self._processes.take(app)
                live = await self._present(path)
                private = Private(self, process, live)
                process.give(live.files)
                process.channel.tell(private_process.message(Begin(live.state)))
        except BaseException as error:
            if live is not None:
                self.left(live)
            if process is not None:
                await self._processes.kill(process)
            if isinstance(error, OSError):  # a TimeoutError is an OSError
                raise Over(f"its state cannot be read: {error or 'it took too long'}") from None
            raise
        return private

    async def _present(self, path: str) -> LiveFile:
        """The files, with one more user."""
        while True:
            try:
                live = await self._read(path)
            except (Unsteady, FileNotFoundError):
                await asyncio.sleep(_AGAIN_S)
                continue
            if path not in self._folding:
                return live
            try:
                await asyncio.shield(self._copy(live))
            except Unsteady:  # the snapshot has begun: the next state is that after it
                self.left(live)
            except OSError:  # the disk may be full
                return live
            except BaseException:
                self.left(live)
                raise
            else:
                return live

    async def _read(self, path: str) -> LiveFile:
        known = next((live for live in reversed(self._live) if self._live[live] == path), None)
        if known is not None:
            known.users += 1  # they must not be closed meanwhile
            if known in self._unused:
                self._unused.pop(known).cancel()
        # A disk that hangs must not stop the worker.
        reading = asyncio.get_running_loop().run_in_executor(None, live_file.read, path, known)
        reading.add_done_callback(lambda _: self._was_read(path, known, reading))
        try:
            return await asyncio.shield(reading)
        except asyncio.CancelledError:
            reading.add_done_callback(lambda _: self._not_needed(reading))
            raise

    def _was_read(
        self, path: str, known: LiveFile | None, reading: asyncio.Future[LiveFile]
    ) -> None:
        if reading.exception() is None:
            live = reading.result()
            live.users += 1
            self._live.setdefault(live, path)
        if known is not None:
            self.left(known)

    def _not_needed(self, reading: asyncio.Future[LiveFile]) -> None:
        if reading.exception() is None:
            self.left(reading.result())

    def folding(self, path: str, copied: Callable[[], None]) -> None:
        """The log of the database at this path will be folded soon. ``copied`` is called when no
        transaction that is open needs it any more. Until :meth:`folded`, each new one gets its copy
        at once."""
        self._folding.add(path)
        for live in [live for live in self._unused if self._live[live] == path]:
            self._close(live)
        copying = [self._copy(live) for live, of in self._live.items() if of == path]
        asyncio.gather(*copying, return_exceptions=True).add_done_callback(lambda _: copied())

    def folded(self, path: str) -> None:
        self._folding.discard(path)

    def _copy(self, live: LiveFile) -> asyncio.Future[None]:
        live.users += 1
        copying = asyncio.get_running_loop().run_in_executor(None, live.copy)
        copying.add_done_callback(lambda _: self._copied(live, copying))
        return copying

    def _copied(self, live: LiveFile, copying: asyncio.Future[None]) -> None:
        self.left(live)
        if (error := copying.exception()) is not None:
            self.log.say("no spare copy for transactions", because=str(error))

    def left(self, live: LiveFile) -> None:
        """One transaction less reads these files."""
        live.users -= 1
        if live.users:
            return
        self._unused[live] = asyncio.get_running_loop().call_later(_LINGER_S, self._close, live)
        if len(self._unused) > KEPT:
            self._close(next(iter(self._unused)))

    def _close(self, live: LiveFile) -> None:
        self._unused.pop(live).cancel()
        del self._live[live]
        live.close()

    def give_back(self, process: Confined) -> None:
        """A transaction is over, and its process is told to forget it. Raises OSError."""
        process.say(private_process.message(End()))
        self._processes.keep(process)

    async def kill(self, process: Confined) -> None:
        await self._processes.kill(process)

    async def end(self) -> None:
        """The worker ends."""
        for live in tuple(self._unused):
            self._close(live)
        await self._processes.end()


@define(eq=False)
class Private:
    """The private state of one transaction."""

    states: PrivateStates
    process: Confined
    live: LiveFile
    _ended: bool = field(default=False, init=False)
    _waits: bool = field(default=True, init=False)
    """The process has answered nothing yet, or not the last question."""

    async def ask(self, question: Run | Target | Try, within: float) -> Answer:
        """Raises :class:`Ended` when the process has ended, or did not answer in so many
        seconds, and :class:`Over` if another transaction may have it by now."""
        if self._ended:
            raise Over("it has ended meanwhile")
        self._waits = True
        answer = await self.process.channel.ask(
            private_process.message(question),
            most=2 * self.states.result_bytes + _DETAIL,
            within=within,
        )
        self._waits = False
        try:
            return private_process.answer_of(answer)
        except CodecError as error:
            raise Ended from error

    async def end(self) -> None:
        """Forget everything. Another transaction of this application may have the process."""
        if self._ended:
            return
        self._ended = True
        try:
            if self._waits:
                await self.states.kill(self.process)
            else:
                self.states.give_back(self.process)
        except OSError:
            await self.states.kill(self.process)
        finally:
            self.states.left(self.live)
