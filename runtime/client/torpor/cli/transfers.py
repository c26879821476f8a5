"""Copies a whole database into a file.

The file appears only when it is complete, and an existing file is never overwritten.
"""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path
from typing import BinaryIO, Final, cast

import httpx

from torpor import calls
from torpor.blocking_io import http_client
from torpor.cli.errors import Failed, Unusable
from torpor.cli.files import sync_name
from torpor.cli.progress import progress
from torpor.cli.target import Target, failed
from torpor.errors import error_of
from torpor.policy import Answered, problem_of
from torpor.wire import client_headers, default_tls, timeouts

LONGEST_S: Final = 86_400.0
"""The timeout of a transfer in seconds, which is the largest ``gateway.transfer_timeout``. It must
be long, because the gateway copies a database before it sends the first byte."""


def export(target: Target, file: Path, at: str | None = None) -> int:
    """Write a database to a file, and return the number of bytes. ``at``: a point in its history.
    Raises :class:`Failed`."""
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
    """Write the answer piece by piece, because a database may be larger than the memory. This makes
    only one try, at the first gateway, which has just responded if there are several."""
    call = calls.backup(target.database, at)
    url = target.gateways.urls[0]
    headers = client_headers(target.app, target.gateways.key)
    size = 0
    try:
        with (
            progress(f"Exporting {target.app}/{target.database}", unit="bytes") as advance,
            http_client(target.gateways.tls or default_tls([url])) as http,
            http.stream(
                call.method, url + call.path, headers=headers, timeout=timeouts(LONGEST_S)
            ) as answer,
        ):
            if answer.status_code != 200:
                outcome = Answered(
                    time.monotonic(), answer.status_code, answer.headers, answer.read()
                )
                raise failed(error_of(problem_of(outcome, unsure=False)))
            for piece in answer.iter_bytes():
                into.write(piece)
                size += len(piece)
                advance(len(piece))
    except httpx.RequestError as error:
        raise (Failed if size else Unusable)(f"{url}: {error}") from None
    return size
