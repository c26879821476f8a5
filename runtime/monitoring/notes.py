"""Files that a node keeps for people alone. If one is damaged or cannot be written, the node goes
on without it."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec
import trio

from runtime.machine.directories import write_whole

T = TypeVar("T")


def read(path: Path, kind: type[T]) -> T:
    """What the file holds, or an empty value of its kind."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except (OSError, ValueError, msgspec.MsgspecError):
        return kind()


async def write(path: Path, value: object) -> None:
    """In a thread, so that a slow disk does not hold up the node."""
    data = msgspec.json.encode(value)
    with suppress(OSError):
        await trio.to_thread.run_sync(write_whole, path, data, abandon_on_cancel=True)
