"""Runs import checks and exports in sandboxes, because a hostile file can crash SQLite."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from attrs import define, field

from runtime.gateway.callers.scheduler import Scheduler
from runtime.gateway.calls import Call
from runtime.gateway.file_stat import FileStat
from runtime.gateway.problems import ApiError
from runtime.gateway.sandbox import import_check
from runtime.gateway.sandbox.child import Child, Ended
from runtime.gateway.sandbox.framing import READY
from runtime.gateway.sandbox.import_check import REJECTED
from runtime.gateway.sandbox.import_plan import Plan
from runtime.gateway.sandbox.processes import Processes
from runtime.machine.directories import TEMPORARY

_EXPORT: Final = "runtime.gateway.session.export"
_ROOM: Final = 3
"""An export writes two copies, and must not fill the disk with them (F146)."""
_DETAIL: Final = 65536
"""Bytes for the reason of an error."""


@define(eq=False)
class FileChecks:
    """Checks the files of imports for one worker, each in a new process."""

    scheduler: Scheduler
    _processes: Processes = field(
        factory=lambda: Processes(import_check.__name__, (), 0), init=False
    )

    async def body_of(self, call: Call, limit: int) -> bytes:
        """The body with which rqlited makes the same database, of at most ``limit`` bytes. The file
        has no more either. Raises :class:`ApiError`."""
        return await self._check(call, call.body, "", limit)

    async def plan_of(self, call: Call, outline: bytes, import_id: str, limit: int) -> Plan:
        """How an import in steps begins and ends. Raises :class:`ApiError`."""
        return msgspec.json.decode(await self._check(call, outline, import_id, limit), type=Plan)

    async def _check(self, call: Call, file: bytes, import_id: str, limit: int) -> bytes:
        header = f"{limit} {import_id}".encode()
        try:
            async with (
                self.scheduler.heavy(call, "file"),
                asyncio.timeout_at(call.deadline),
                self._processes.one(call.app) as one,
            ):
                answer = await one.channel.request(header, file, limit=limit + _DETAIL, within=None)
        except TimeoutError:
            raise ApiError("busy", "the file could not be checked in time") from None
        except OSError as error:
            raise ApiError("busy", f"the file cannot be checked now: {error.strerror}") from None
        except Ended:
            detail = "it cannot be checked within the limits of CPU time and memory"
            raise ApiError("invalid-file", detail) from None
        if answer[:1] == REJECTED:
            kind, _, detail = answer[1:].decode(errors="replace").partition(" ")
            raise ApiError(kind, detail)
        return answer

    async def end(self) -> None:
        await self._processes.end()


async def exported(paths: Sequence[str]) -> BinaryIO:
    """An open file without a name that has the newest state of a database. ``paths``: its file and,
    if rqlited has it open, its log and the log's index. Raises :class:`ApiError`."""
    database = Path(paths[0])
    temporary = database.parents[1] / TEMPORARY
    try:
        size = sum(FileStat.of(path).size for path in paths)
        if shutil.disk_usage(database).free < _ROOM * size:
            raise ApiError("storage-low", "this node has no room to write the file")
        temporary.mkdir(mode=0o700, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=temporary, ignore_cleanup_errors=True) as place:
            into = Path(place) / "export"
            child = await Child.start(_EXPORT, str(into), *paths)
            try:
                await child.channel.answer(len(READY), None)
            finally:
                await child.end()
            return into.open("rb")
    except (OSError, Ended):
        raise ApiError("unavailable", "the file could not be written on this node") from None
