"""Has whole files read by processes of their own: those of imports, and databases for exports."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from attrs import define, field

from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.problems import Refusal
from runtime.gateway.sandbox import file_process
from runtime.gateway.sandbox.child import Child, Ended
from runtime.gateway.sandbox.file_process import REFUSED
from runtime.gateway.sandbox.file_staging import Plan
from runtime.gateway.sandbox.framing import READY
from runtime.gateway.sandbox.processes import Processes
from runtime.gateway.stamp import Stamp
from runtime.machine.directories import TEMPORARY

_EXPORT: Final = "runtime.gateway.session.export"
_ROOM: Final = 3
"""An export writes two copies, and must not fill the disk with them (F146)."""
_DETAIL: Final = 65536
"""Bytes for the reason of a refusal."""


@define(eq=False)
class FileChecks:
    """Checks the files of imports for one worker, each in a new process."""

    shares: Shares
    _processes: Processes = field(
        factory=lambda: Processes(file_process.__name__, (), 0), init=False
    )

    async def body_of(self, call: Call, most: int) -> bytes:
        """The body with which rqlited makes the same database, of at most ``most`` bytes. The file
        has no more either. Raises :class:`Refusal`."""
        return await self._asked(call, call.body, "", most)

    async def plan_of(self, call: Call, outline: bytes, import_id: str, most: int) -> Plan:
        """How an import in steps begins and ends. Raises :class:`Refusal`."""
        return msgspec.json.decode(await self._asked(call, outline, import_id, most), type=Plan)

    async def _asked(self, call: Call, file: bytes, import_id: str, most: int) -> bytes:
        question = f"{most} {import_id}".encode()
        try:
            async with (
                self.shares.heavy(call, "file"),
                asyncio.timeout_at(call.deadline),
                self._processes.one(call.app) as one,
            ):
                answer = await one.channel.ask(question, file, most=most + _DETAIL, within=None)
        except TimeoutError:
            raise Refusal("busy", "the file could not be checked in time") from None
        except OSError as error:
            raise Refusal("busy", f"the file cannot be checked now: {error.strerror}") from None
        except Ended:
            detail = "it cannot be checked within the limits of processor time and memory"
            raise Refusal("invalid-file", detail) from None
        if answer[:1] == REFUSED:
            kind, _, detail = answer[1:].decode(errors="replace").partition(" ")
            raise Refusal(kind, detail)
        return answer

    async def end(self) -> None:
        """The worker ends: end all processes."""
        await self._processes.end()


async def exported(paths: Sequence[str]) -> BinaryIO:
    """An open file without a name that has the newest state of a database. ``paths``: its file and,
    if rqlited has it open, its log and the log's index. Raises :class:`Refusal`."""
    database = Path(paths[0])
    temporary = database.parents[1] / TEMPORARY
    try:
        size = sum(Stamp.of(path).size for path in paths)
        if shutil.disk_usage(database).free < _ROOM * size:
            raise Refusal("storage-low", "this node has no room to write the file")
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
        raise Refusal("unavailable", "the file could not be written on this node") from None
