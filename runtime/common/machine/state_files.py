"""Reads and writes small JSON files that a node keeps in its data directory, outside its metadata
database. If such a file is damaged or cannot be written, the node goes on without it."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from runtime.common.machine import threads
from runtime.common.machine.directories import write_atomic


def read[T](path: Path, kind: type[T]) -> T:
    """Decode a JSON file as ``kind``. Returns ``kind()`` if the file is missing, unreadable or
    damaged."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except OSError, ValueError, msgspec.MsgspecError:
        return kind()


async def write(path: Path, value: object) -> None:
    """Replace the file with ``value`` as JSON, and ignore disk errors. The write runs in a thread,
    so that a slow disk does not hold up the node."""
    data = msgspec.json.encode(value)
    # A loss costs only statistics, or names that the other nodes report again.
    replace = partial(write_atomic, path, data, durable=False)
    with suppress(OSError):
        await threads.run(replace, abandon_on_cancel=True)


class Durable:
    """A JSON file that is synced to the disk, so that it survives a power cut. Set ``changed`` to
    make the next :meth:`store` write it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.changed = False
        self._storing = trio.Lock()

    async def store(self, value: object) -> str:
        """Write ``value`` durably as JSON, if ``changed`` is set. Returns the reason if the write
        has failed, and an empty string otherwise."""
        async with self._storing:
            if not self.changed:
                return ""
            data = msgspec.json.encode(value)
            self.changed = False
            try:
                with trio.CancelScope(shield=True):
                    await threads.run(write_atomic, self.path, data)
            except OSError as error:
                self.changed = True
                return str(error.strerror)
            return ""
