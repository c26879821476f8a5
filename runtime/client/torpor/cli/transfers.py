"""Copies a whole database into a file.

The file appears only when it is complete, and an existing file is never overwritten.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path
from typing import BinaryIO, Final, cast

from attrs import evolve

from torpor import calls
from torpor.blocking_transport import Transport
from torpor.cli.errors import Failed, Unusable
from torpor.cli.files import sync_name
from torpor.cli.progress import progress
from torpor.cli.target import Target, failed
from torpor.errors import error_of
from torpor.policy import Answered, Send, problem_of
from torpor.sockets import default_tls
from torpor.wire import client_headers

LONGEST_S: Final = 86_400.0
"""The timeout of a transfer in seconds, which is the largest ``gateway.transfer_timeout``. It must
be long, because the gateway copies a database before it sends the first byte."""


def export(target: Target, file: Path, at: str | None = None) -> int:
    """Export a database to a new SQLite file, and return the file's size in bytes. ``at`` is a
    point in the database's history, or None for its present state. Raises :class:`Failed`."""
    if file.exists():
        raise Failed(f"{file} already exists: move it away, or name another file")
    try:
        with tempfile.NamedTemporaryFile(dir=file.parent, prefix=f".{file.name}.") as part:
            size = _fetch(target, cast("BinaryIO", part), at)
            part.flush()
            os.fsync(part.fileno())
            os.link(part.name, file)  # Unlike a rename, a link never replaces an existing file.
        sync_name(file)
    except FileExistsError:
        raise Failed(f"{file} already exists: move it away, or name another file") from None
    except OSError as error:
        raise Failed(f"{error.filename or file}: {error.strerror}") from None
    return size


def _fetch(target: Target, into: BinaryIO, at: str | None) -> int:
    """Download the database into a file, and return its size in bytes. The response is streamed,
    because it may not fit in memory. Only one attempt is made, at the first gateway; if there are
    several, that one has just responded to a probe."""
    url = target.gateways.urls[0]
    headers = client_headers(target.app, target.gateways.key)
    transport = Transport(target.gateways.tls or default_tls([url]), connections=1)
    with (
        progress(f"Exporting {target.app}/{target.database}", unit="bytes") as advance,
        contextlib.closing(transport),
    ):

        def write(piece: bytes) -> None:
            advance(into.write(piece))

        call = evolve(calls.backup(target.database, at), sink=write)
        outcome = transport.send(call, Send(url, LONGEST_S), headers)
    size = into.tell()
    if not isinstance(outcome, Answered):
        raise (Failed if size else Unusable)(f"{url}: {outcome.why}")
    if outcome.status != 200:
        raise failed(error_of(problem_of(outcome, is_write=False)))
    # A proxy may end a response by closing its connection, and a truncated response then looks
    # complete.
    if not _has_all_pages(into, size):
        raise Failed(f"{url}: the response is not a whole SQLite file: export it again")
    return size


def _has_all_pages(file: BinaryIO, size: int) -> bool:
    """Return whether the file, which has ``size`` bytes, is a SQLite database with at least as many
    pages as its header declares (https://sqlite.org/fileformat.html, section 1.3)."""
    file.seek(0)
    header = file.read(100)
    if len(header) < 100 or not header.startswith(b"SQLite format 3\0"):
        return False
    page_size = int.from_bytes(header[16:18])
    pages = int.from_bytes(header[28:32])
    return size >= pages * (65536 if page_size == 1 else page_size)
