"""Keeps the edits of a large transaction in a temporary file, until they go to the replicas.

Such a transaction is replicated in parts, called *stages*. The sandbox sends the worker all stages
before the first is replicated. So quotas can be checked before anything is replicated, and
rqlited's file does not change while the sandbox compares pages with it.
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
"""A delete may use the disk reserve, which other writes must leave free, if it changes at most an
eighth of the reserve and leaves an eighth free (:mod:`runtime.common.machine.reserve`). Dividing
``keep_free``, which is twice the reserve, by this number gives that eighth."""
_GROWTH_PART: Final = 4
"""The divisor of ``keep_free`` that gives half of the disk reserve. A delete that makes its
database grow has to leave that much free. Otherwise one tenant's triggers could fill the room that
the others need for their deletes."""


class Stages:
    """A temporary file with the parts (stages) of one large transaction, which a sandbox has
    produced and the writer has yet to replicate. The coroutines raise :class:`ApiError`."""

    def __init__(self, limits: Limits, storage: Storage) -> None:
        self._limits = limits
        self._storage = storage
        self._file: IO[bytes] | None = None
        self._offsets = [0]
        """The byte offset of each stage in the file, followed by the offset of the last stage's
        end."""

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

        def read_from_file() -> bytes:
            file.seek(begin)
            return file.read(end - begin)

        try:
            return await asyncio.to_thread(read_from_file)
        except OSError as error:
            detail = f"the transaction cannot be read back: {error.strerror}"
            raise ApiError("storage-low", detail) from None

    async def check_room(
        self, pages: int, in_use: int = 0, *, deletes: bool = False, grows: bool = False
    ) -> None:
        """Raise :class:`ApiError` (``storage-low``) unless the disk has room for a batch that
        writes or frees ``pages`` pages. Each page takes a frame of rqlited's write-ahead log
        however small its edit is, and a batch must be applied once it has committed.

        ``in_use`` is the number of pages that the database has afterwards. ``deletes`` says that
        the batch may use the disk reserve, and ``grows`` that it makes the database larger."""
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
        if file is not None:  # Close in a thread, because freeing gigabytes takes a while.
            asyncio.get_running_loop().run_in_executor(None, file.close)
