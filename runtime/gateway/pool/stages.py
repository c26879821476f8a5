"""Keeps the edits of a large transaction in a temporary file, until they go to the replicas.

The sandbox sends all its stages before the first is replicated. So the transaction's growth is
known in time, and the outer file does not change while the sandbox compares pages with it.
"""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from typing import IO, Final

from runtime.common.confinement.sql_limits import Limits
from runtime.common.pages.layout import PAGE
from runtime.common.pages.vfs import STEP
from runtime.common.requests.problems import ApiError
from runtime.gateway.pool.storage import Storage

_DELETE_PART: Final = 16
"""``keep_free`` is twice the disk reserve, so this part of it is an eighth of the reserve. A delete
may change that much in the reserve, and has to leave as much
(:mod:`runtime.common.machine.reserve`)."""
_GROWTH_PART: Final = 4
"""A delete that takes pages has to leave half of the reserve. Otherwise one tenant's triggers could
fill the room that the others need for their deletes."""


class Stages:
    """The stages that the holder of one write lock has sent. Its coroutines raise
    :class:`ApiError`."""

    def __init__(self, limits: Limits, storage: Storage) -> None:
        self._limits = limits
        self._storage = storage
        self._file: IO[bytes] | None = None
        self._offsets = [0]
        """Where each stage begins, and then the end of the last."""

    def __len__(self) -> int:
        return len(self._offsets) - 1

    async def add(self, edits: bytes) -> None:
        end = self._offsets[-1] + len(edits)
        if not self._storage.takes_writes and end > STEP:
            raise ApiError("storage-low", "the disk has no room for the transaction")
        if 0 < self._limits.scratch_bytes < end:
            raise ApiError("quota-reached", "the transaction is larger than its database may be")
        try:
            if self._file is None:
                self._file = tempfile.TemporaryFile(dir=self._limits.scratch or None)  # noqa: SIM115
            await asyncio.to_thread(self._file.write, edits)
        except OSError as error:
            detail = f"the transaction cannot be stored: {error.strerror}"
            raise ApiError("storage-low", detail) from None
        self._offsets.append(end)

    async def read(self, index: int) -> bytes:
        file = self._file
        begin, end = self._offsets[index : index + 2]
        assert file is not None

        def read() -> bytes:
            file.seek(begin)
            return file.read(end - begin)

        try:
            return await asyncio.to_thread(read)
        except OSError as error:
            detail = f"the transaction cannot be read back: {error.strerror}"
            raise ApiError("storage-low", detail) from None

    async def check_room(
        self, pages: int, in_use: int = 0, *, deletes: bool = False, grows: bool = False
    ) -> None:
        """Check that the disk has room to write or free so many pages. Each takes a frame of
        rqlited's write-ahead log however small its edit is, and a committed batch cannot wait.
        The database has ``in_use`` pages afterwards. ``deletes`` says that the batch may use the
        disk reserve, and ``grows`` that it takes pages."""
        directory = self._limits.scratch
        needed = pages * PAGE
        if not directory or (needed <= STEP and self._storage.takes_writes):
            return
        keep_free = self._limits.keep_free
        if deletes and needed <= keep_free // _DELETE_PART:
            # The next snapshot makes a copy of the write-ahead log.
            keep_free = keep_free // (_GROWTH_PART if grows else _DELETE_PART) + needed
        # The write-ahead log may have each page twice, because it has the stages too.
        if 0 < self._limits.largest_incremental < 2 * needed:
            keep_free += in_use * PAGE  # The next snapshot copies the whole database.
        disk = await asyncio.to_thread(shutil.disk_usage, directory)
        if disk.free - needed < keep_free:
            detail = f"the disk has no room to change {needed >> 20} MiB: change less at a time"
            if deletes and grows:
                detail = (
                    "the disk has no room for what this delete adds through triggers or a "
                    "full-text index: delete other rows, drop tables or databases, or make room"
                )
            elif needed <= STEP:
                detail = "the disk has no room even for a delete: drop a database, or make room"
            raise ApiError("storage-low", detail)

    def clear(self) -> None:
        file, self._file, self._offsets = self._file, None, [0]
        if file is not None:  # to free gigabytes takes the kernel a while
            asyncio.get_running_loop().run_in_executor(None, file.close)
