"""Sends a SQLite file as the body of a request. Each try reads the file anew, piece by piece."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Final

from attrs import frozen

type Progress = Callable[[int], object]
"""A callback that is called before each piece is sent, with the number of bytes up to the end of
that piece."""

IMPORT_S: Final = 3600.0
"""The default timeout of an import, in seconds."""
_PIECE: Final = 1 << 18


@frozen
class Upload:
    path: Path
    size: int
    changed: int
    """The file's modification time, in nanoseconds."""
    progress: Progress | None

    @classmethod
    def of(cls, path: str | os.PathLike[str], progress: Progress | None) -> Upload:
        """Describe the file at this path for an upload. Raises OSError if it is not accessible, and
        ValueError if it has a non-empty ``-wal`` or ``-journal`` file, which the upload would
        miss."""
        file = Path(path).resolve()
        for log in (Path(f"{file}-wal"), Path(f"{file}-journal")):
            with contextlib.suppress(FileNotFoundError):
                if log.stat().st_size:
                    raise ValueError(
                        f"{log} is not empty: close the database, or use torpor import"
                    )
        status = file.stat()
        return cls(file, status.st_size, status.st_mtime_ns, progress)

    def pieces(self) -> Generator[bytes]:
        """Yield the file's contents in pieces. Raises ValueError before the last piece if the file
        has changed, so that no gateway gets a mixture of two states."""
        sent = 0
        with self.path.open("rb") as file:
            while sent < self.size:
                piece = file.read(min(_PIECE, self.size - sent))
                sent += len(piece)
                if self.progress is not None:
                    self.progress(sent)
                if not piece or os.fstat(file.fileno()).st_mtime_ns != self.changed:
                    raise ValueError(f"{self.path} was changed while it was read")
                yield piece
