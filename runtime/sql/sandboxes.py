"""The pool of sandboxes: the processes in which a worker runs SQL.

A sandbox serves one :class:`Source` in its life, so a tenant who takes it over never sees another
database. It runs one group of requests or one session at a time. A statement that crashes it or
never ends is found by running the requests of its group alone. :class:`Slots` bounds the number of
busy sandboxes, and shares them fairly.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

import msgspec
from attrs import define
from msgspec.structs import replace

from runtime.channel.sql_limits import Limits
from runtime.machine import clock
from runtime.requests.calls import Call
from runtime.requests.problems import ApiError, Retry
from runtime.sql.messages import Reply, Request, SandboxJob, decode, encode
from runtime.sql.sandbox.child import Ended
from runtime.sql.sandbox.processes import Confined, Processes
from runtime.sql.stages import Stages

REQUESTS: Final = 32
"""How many sandboxes of a worker run requests without a session."""
SESSIONS: Final = 256
"""How many sandboxes of a worker may belong to sessions."""
_GRACE_S: Final = 0.5
"""SQLite notices a deadline only between two instructions. After this time its process is
killed."""
_MARGIN_S: Final = 0.02
"""A statement is interrupted this long before its call's deadline, so that its error has a
cause."""
_LONG_S: Final = 0.1
_PROCESS: Final = "runtime.programs.sql_sandbox"

_Tenant = tuple[str, str]


@define(eq=False)
class Source:
    """The files of a database. ``name`` is the same as long as they are, and no other database
    ever has it."""

    name: str
    paths: tuple[str, ...]
    cached: bool = True
    """A sandbox may keep them open for the next request."""

    @classmethod
    def running(cls, file: str, run: int) -> Source:
        """Return the source for the database at this path, which this run of rqlited has open."""
        return cls(f"{file} {run}", (file, f"{file}-wal", f"{file}-shm"))

    @classmethod
    def empty(cls, app: str, name: str) -> Source:
        """Return the source that stands in for a database that does not exist."""
        return cls(f"empty {app}/{name}", (), cached=False)


class Crashed(Exception):
    """The sandbox has ended, or was killed because it took too long (``late``)."""

    def __init__(self, *, late: bool) -> None:
        self.late = late

    def problem(self, call: Call) -> ApiError:
        if self.late:
            return ApiError("query-timeout", call.too_late)
        return ApiError("limit-exceeded", "the statement has crashed SQLite; nothing was changed")


class Slots:
    """Shares ``total`` slots among applications, and each one's among its databases.

    An application may take another slot only while it has fewer than are free, and a database only
    while it has fewer than its application could still take. So whoever takes many leaves room for
    the next one (dynamic thresholds, Choudhury and Hahne 1998)."""

    def __init__(self, total: int) -> None:
        self._free = total
        self._held: dict[str | _Tenant, int] = {}
        """The slots of each application, and of each database."""
        self._waiting: dict[_Tenant, deque[asyncio.Future[None]]] = {}

    def try_take(self, tenant: _Tenant) -> bool:
        """Take a slot for an application and a database, if it may have one now."""
        of_database, of_app = self._held.get(tenant, 0), self._held.get(tenant[0], 0)
        if of_database >= self._free - of_app:
            return False
        self._free -= 1
        self._held[tenant], self._held[tenant[0]] = of_database + 1, of_app + 1
        return True

    async def take(self, tenant: _Tenant, deadline: float) -> None:
        """Wait for a slot until this loop time. Raises :class:`ApiError`."""
        if tenant not in self._waiting and self.try_take(tenant):
            return
        given = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(tenant, deque()).append(given)
        self._grant()
        try:
            async with asyncio.timeout_at(deadline):
                await given
        except BaseException as error:
            if not given.cancelled():
                self.release(tenant)
            if isinstance(error, TimeoutError):
                raise ApiError("busy", "too many statements of this database are running") from None
            raise

    def release(self, tenant: _Tenant) -> None:
        self._free += 1
        for holder in (tenant, tenant[0]):
            if count := self._held.pop(holder) - 1:
                self._held[holder] = count
        if self._waiting:
            self._grant()

    def _grant(self) -> None:
        for tenant, waiters in [*self._waiting.items()]:
            while waiters and waiters[0].cancelled():
                waiters.popleft()
            granted = bool(waiters) and self.try_take(tenant)
            if granted:
                waiters.popleft().set_result(None)
            if granted or not waiters:
                del self._waiting[tenant]
                # Move the tenant to the end, so that its next waiter comes after all other tenants.
                if waiters:
                    self._waiting[tenant] = waiters


@define(eq=False)
class Sandbox:
    """One process, as long as a request or a session has it."""

    process: Confined
    slots: Slots
    tenant: _Tenant
    limit: int
    """The largest reply, in bytes."""
    source: Source
    reusable: bool = True
    """This is False while a reply is outstanding, and after the process has taken much memory."""

    async def run(
        self,
        job: SandboxJob,
        deadline: float,
        stages: Stages | None = None,
        past: Sequence[str] = (),
    ) -> Reply:
        """Its reply, shortly after this loop time at the latest. The holder of the write lock gives
        ``stages``, which gets those of the reply's change set. ``past`` has the paths of the files
        for :attr:`SandboxJob.past`.

        Raises :class:`Crashed`, :class:`Retry` if the files cannot be opened, and what
        :meth:`Stages.add` raises."""
        loop, channel = asyncio.get_running_loop(), self.process.channel
        self.reusable = False
        try:
            channel.send(encode(replace(job, requests=[*map(Request.packed, job.requests)])))
            while True:
                answer = await channel.answer(self.limit, deadline + _GRACE_S - loop.time())
                reply = decode(answer, Reply)
                if reply.status in ("files", "past"):
                    paths = self.source.paths if reply.status == "files" else past
                    # A disk that hangs must not stop the worker.
                    async with asyncio.timeout_at(deadline):
                        await loop.run_in_executor(None, self._give, paths)
                elif reply.status != "stage":
                    if not 0 < len(reply.outcomes) <= len(job.requests):
                        raise Ended
                    self.reusable = not reply.grown
                    return reply
                elif stages is not None:
                    async with asyncio.timeout_at(deadline):
                        await stages.add(reply.stage)
                else:
                    raise Ended
        except (Ended, msgspec.MsgspecError, TimeoutError):
            raise Crashed(late=loop.time() >= deadline) from None
        except OSError as error:
            raise Retry(
                ApiError("unavailable", f"its files cannot be read: {error.strerror}")
            ) from None

    def _give(self, paths: Sequence[str]) -> None:
        with ExitStack() as opened:
            files: list[int] = []
            for path in paths:
                files.append(os.open(path, os.O_RDONLY | os.O_CLOEXEC))
                opened.callback(os.close, files[-1])
            self.process.give(files)


def restrict(request: Request, call: Call) -> None:
    """Give a request the time and the scope of its caller, right before it goes to a sandbox. This
    cannot be forgotten, because a request has no time to run without it."""
    request.seconds = seconds_until(call.deadline)
    request.read_only = not call.caller.may("write")
    request.row_limit = call.caller.row_limit


def seconds_until(deadline: float) -> float:
    """Return how many seconds a statement may take. ``deadline`` is the call's, in loop time."""
    return deadline - clock.monotonic() - _MARGIN_S


class Sandboxes:
    """All sandboxes of a worker. ``pool`` makes the pool of their processes."""

    def __init__(self, limits: Limits, pool: type[Processes] = Processes) -> None:
        self._processes = pool(_PROCESS, (msgspec.json.encode(limits).decode(),))
        self.limits = limits
        self._limit = 4 * limits.result_bytes + (16 << 20)
        self._requests, self._sessions = Slots(REQUESTS), Slots(SESSIONS)
        self._running: dict[Sandbox, float] = {}
        """The sandboxes that are running a request, each with the monotonic time at which it
        began."""

    def prepare(self) -> None:
        """Fork the spare processes, so that the first requests do not wait for that."""
        self._processes.prepare()

    async def run(
        self,
        tenant: _Tenant,
        source: Source,
        job: SandboxJob,
        deadline: float,
        stages: Stages | None = None,
    ) -> Reply:
        """Run requests without a session, as :meth:`Sandbox.run` does. If this is cancelled, their
        process is killed. Raises :class:`Crashed`, :class:`Retry` and :class:`ApiError`."""
        for last in (False, True):
            await self._requests.take(tenant, deadline)
            sandbox = await self._start(self._requests, tenant, source, fresh=last)
            self._running[sandbox] = clock.monotonic()
            try:
                return await sandbox.run(job, deadline, stages)
            # Retry once in a fresh process, because something else may have killed this one.
            except Crashed as crashed:
                if last or crashed.late or job.quick or len(job.requests) > 1:
                    raise
            finally:
                del self._running[sandbox]
                self.release(sandbox)
        raise AssertionError

    async def read(self, call: Call, request: Request, source: Source, batches: int = 0) -> Reply:
        """Run one read alone in a process. For ``batches``, see :class:`SandboxJob`. Raises
        :class:`Retry` and :class:`ApiError`."""
        restrict(request, call)
        job = SandboxJob(source.name, [request], None, batches)
        try:
            return await self.run((call.app, request.database), source, job, call.deadline)
        except Crashed as crashed:
            raise crashed.problem(call) from None

    def reads_long(self, file: str) -> bool:
        """Whether a request without a session has been running for a while on this database."""
        before = clock.monotonic() - _LONG_S
        return any(
            file in sandbox.source.paths and began < before
            for sandbox, began in self._running.items()
        )

    async def for_session(self, app: str, name: str, source: Source) -> Sandbox:
        """Reserve a sandbox for a session, until :meth:`release` is called. Raises
        :class:`ApiError` (``busy``) if none is available."""
        if not self._sessions.try_take((app, name)):
            raise ApiError("busy", "this database has too many open transactions and sessions")
        return await self._start(self._sessions, (app, name), source)

    async def _start(
        self, slots: Slots, tenant: _Tenant, source: Source, *, fresh: bool = False
    ) -> Sandbox:
        try:
            process = await self._processes.take(source.name, fresh=fresh)
        except BaseException as error:
            slots.release(tenant)
            if isinstance(error, OSError):
                raise ApiError("busy", f"no process for SQL could be started: {error}") from None
            raise
        return Sandbox(process, slots, tenant, self._limit, source)

    def release(self, sandbox: Sandbox) -> None:
        """Give back a sandbox whose request or session is over. Its process is kept for reuse if
        possible, and killed otherwise."""
        process, source = sandbox.process, sandbox.source
        if not sandbox.reusable or process.channel.has_ended:
            process.kill()
        else:
            if sandbox.slots is self._sessions:
                process.channel.send(b"")
            if not source.cached:
                process.channel.send(encode(SandboxJob(source.name, [])))
            self._processes.keep(process, awake=source.cached)
        sandbox.slots.release(sandbox.tenant)

    def forget(self, source: Source) -> None:
        """Have all sandboxes close these files. Deleted ones would keep their space on the disk."""
        source.cached = False
        self._processes.forget(source.name)

    async def end(self) -> None:
        await self._processes.end()
