"""Sandboxes without processes. They run the product's sessions, so SQL and pages are real."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec
import trio

from runtime.common.confinement.sql_limits import Limits
from runtime.common.pages.wal_view import FilesReplaced
from runtime.common.sql.messages import Reply, SandboxJob, decode, encode
from runtime.common.tasks.migrations import Folder, Task
from runtime.gateway.pool.processes import Processes
from runtime.node.scans.scanner import ScanSandbox
from runtime.sandbox.migrations import rehearsal
from runtime.sandbox.migrations.connection import MigratingConnection
from runtime.sandbox.migrations.pending import attempt
from runtime.sandbox.session.runner import Runner


class SqlSandbox:
    """Stands for :mod:`runtime.sandbox.session.process`, and for the channel to it."""

    def __init__(self, limits: Limits, before_read: Callable[[], Awaitable[None]]) -> None:
        self._before_read = before_read
        self.channel = self
        self.has_ended = False
        self.source = ""
        self.idle_timer = None
        self.stopped = False
        self._limits = limits
        self._runner: Runner | None = None
        self._job: SandboxJob | None = None
        self._past: list[int] = []
        self._replies = deque[Reply]()

    def send(self, message: bytes) -> None:
        if not message:
            if self._runner is not None:
                self._runner.reset()
        elif (job := decode(message, SandboxJob)).requests:
            # A statement takes no virtual time, so the real clocks must not interrupt it.
            self._job = msgspec.structs.replace(job, quick=False)
            for request in job.requests:
                request.unpack()
                request.seconds = 3600 if request.seconds > 0 else 0
        else:
            self._close()

    def usage(self) -> tuple[int, int]:
        return 0, 0

    def cpu_s(self) -> float:
        """A statement takes no virtual time, so it need not yield the CPU."""
        return 0.0

    def give(self, files: Sequence[int]) -> None:
        if self._runner is not None:
            self._past = [*map(os.dup, files)]
            return
        connection = MigratingConnection([*map(os.dup, files)], self._limits)
        self._runner = Runner(connection, self._limits, self._stage, None, attempt)

    async def answer(self, _limit: int, _within: float) -> bytes:
        await asyncio.sleep(0.0002)
        if self._job is not None and self._job.lock is None:
            await self._before_read()
        while not self._replies:
            assert self._job is not None
            if self._runner is None:
                if self._job.session == "resume":
                    return encode(Reply("lost"))
                return encode(Reply("files"))
            if self._job.past and not self._past:
                return encode(Reply("past"))
            past, self._past = self._past, []
            try:
                self._replies.append(self._runner.run(self._job, past))
            except FilesReplaced:
                self._close()
            else:
                if self._runner.broken:
                    self._close()
        return encode(self._replies.popleft())

    def _stage(self, edits: object) -> None:
        self._replies.append(Reply("stage", stage=encode(edits)))

    def _close(self) -> None:
        runner, self._runner = self._runner, None
        if runner is not None:
            runner.close()

    def kill(self) -> None:
        self.has_ended = True
        self._close()


class SqlSandboxes(Processes):
    """A worker's pool. It adds each sandbox to ``made``, so that they can end with the worker.
    A sandbox awaits ``before_read`` before each answer to a job without the write lock."""

    def __init__(
        self,
        made: list[SqlSandbox],
        before_read: Callable[[], Awaitable[None]],
        module: str,
        arguments: tuple[str, ...],
    ) -> None:
        super().__init__(module, arguments)
        self._before_read = before_read
        self._all = made

    async def _made(self, again: bool = True) -> Any:
        self._all[:] = [sandbox for sandbox in self._all if not sandbox.has_ended]
        limits = msgspec.json.decode(self.arguments[0], type=Limits)
        self._all.append(SqlSandbox(limits, self._before_read))
        return self._all[-1]


class RehearsalSandbox(ScanSandbox[Any, Any]):
    """Stands for the process of :mod:`runtime.sandbox.migrations.rehearsal`."""

    @classmethod
    async def start(cls, program: Any, limits: Limits) -> RehearsalSandbox:
        sandbox = cls(program, None, None)
        sandbox._limits = limits
        return sandbox

    async def request(
        self, message: Any, files: Sequence[int], seconds: float, reply: type, limit: int
    ) -> Any:
        await trio.sleep(0.001)
        if isinstance(message, Folder):
            return decode(rehearsal.parse(message), reply)
        if isinstance(message, Task):
            self._rehearsal = rehearsal.Rehearsal(message, self._limits)
            message = ""
        finding = self._rehearsal.run(message, [*map(os.dup, files)])
        return msgspec.structs.replace(finding, seconds=0.0)

    async def ready(self) -> None:
        pass

    async def end(self) -> None:
        pass
