"""Extracts a SQLite file from a plain rqlite's data directory.

The latest writes may exist only in the Raft log, so a temporary rqlited replays it as a single-node
cluster and writes a backup. It runs on a copy; the original is never modified."""

from __future__ import annotations

import fcntl
import json
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead
from pathlib import Path
from typing import Final

from runtime.common.confinement import private_ports
from runtime.common.machine import lookup, signed_tcp
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.ports import LOOPBACK, free_port
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.confinement import protect_ports
from runtime.node.rqlited.preparation import (
    FOREIGN,
    StartSpec,
    Timers,
    arguments,
    environment,
)

RAFT_LOG: Final = "raft.db"
_STARTED_WITHIN_S: Final = 3600.0
"""Seconds to wait until rqlited has applied its log and leads. For gigabytes this takes minutes."""
_WRITTEN_WITHIN_S: Final = 3600.0
_POLL_S: Final = 0.05
_CRASHED: Final = ("panic:", "fatal error:")
"""When a Go program crashes, the line that gives the cause begins with one of these. The stack
trace follows that line."""

_Get = Callable[[str, float], AbstractContextManager[HTTPResponse]]


class SalvageFailed(Exception):
    """The database could not be extracted. The message is one line."""


@contextmanager
def stopped(directory: Path) -> Generator[None]:
    """Lock a data directory, so that no rqlited starts on it during the block. Raises
    :class:`SalvageFailed` unless the directory belongs to an rqlited 8 that has exited."""
    log = directory / RAFT_LOG
    if not lookup.is_file(log) or not log.stat().st_size:
        raise SalvageFailed(f"{directory} is not an rqlite data directory: it has no {RAFT_LOG}")
    advice = "import its backup instead: curl -o backup.sqlite HOST:4001/db/backup"
    if any(lookup.exists(directory.joinpath(name)) for name in FOREIGN):
        raise SalvageFailed(f"rqlite 9 or 10 has written {directory}; {advice}")
    with log.open("rb") as log_file:
        try:
            fcntl.flock(log_file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SalvageFailed(f"an rqlited runs on {directory}: stop it, or {advice}") from None
        yield


def replay(binary: Binary, directory: Path, file: Path) -> int:
    """Write the database in rqlite's data ``directory`` to the SQLite file ``file``, and return the
    size of that file in bytes. Call this inside :func:`stopped`.

    The Raft log is applied without enforcing foreign keys, because rqlited ignores ``-fk`` in such
    a recovery. Raises :class:`SalvageFailed` and OSError."""
    with tempfile.TemporaryDirectory(dir=file.parent, prefix=f".{file.name}.") as scratch:
        files = Directories(scratch).replica("rqlite_copy", 32 * "0")
        # rqlited makes db.sqlite anew, from its snapshot and its log.
        shutil.copytree(directory, files.rqlite, ignore=shutil.ignore_patterns("db.sqlite*"))
        for copied in lookup.below(files.path):
            copied.chmod(0o700)  # The original may be protected against writing.
        files.temporary.mkdir()
        ports = free_port(LOOPBACK), free_port(LOOPBACK)
        spec = StartSpec(files.name, files.incarnation, 1, "alone", *ports)
        # This file makes rqlited the only member of its group, and commits its whole log.
        peers = files.rqlite / "raft" / "peers.json"
        peers.parent.mkdir(exist_ok=True)
        peers.write_text(json.dumps([{"id": spec.node_id, "address": spec.raft_address}]))
        return _back_up(binary, spec, files, file)


def _back_up(binary: Binary, spec: StartSpec, files: ReplicaFiles, file: Path) -> int:
    command = arguments(binary, spec, Timers(0.25), files.rqlite, None)
    port_key = "" if private_ports.obstacle() else secrets.token_hex()
    with (files.temporary / "log").open("w+b") as log:

        def spawn() -> subprocess.Popen[bytes]:
            protect_ports(spec, port_key)
            variables = environment(files.temporary)
            return subprocess.Popen(command, stdout=log, stderr=log, env=variables, cwd=files.path)

        with ThreadPoolExecutor(1) as throwaway:
            process = throwaway.submit(spawn).result()
        get = partial(_get, spec.http_port, port_key)
        try:
            _wait_until_ready(process, get, log.name)
            return _download_backup(get, file)
        except (ConnectionError, TimeoutError, HTTPException) as error:
            raise SalvageFailed(f"rqlited has not written the whole database: {error}") from None
        finally:
            process.kill()
            process.wait()


@contextmanager
def _get(port: int, port_key: str, path: str, within: float) -> Generator[HTTPResponse]:
    """Send a GET to rqlited, and yield its response. httpx cannot sign a connection."""
    with closing(HTTPConnection(LOOPBACK, port)) as connection:
        connection.sock = signed_tcp.client(port, port_key)
        connection.sock.settimeout(within)
        connection.sock.connect((LOOPBACK, port))
        connection.request("GET", path)
        with connection.getresponse() as response:
            yield response


def _wait_until_ready(process: subprocess.Popen[bytes], get: _Get, log: str) -> None:
    deadline = time.monotonic() + _STARTED_WITHIN_S
    while time.monotonic() < deadline:
        if process.poll() is not None:
            lines = Path(log).read_text("utf-8", "replace").strip().split("\n")
            cause = next((line for line in lines if line.startswith(_CRASHED)), lines[-1])[:300]
            raise SalvageFailed(f"rqlited does not start on this copy, it may be damaged: {cause}")
        with suppress(OSError, HTTPException), get("/readyz", 1) as response:
            if response.status == 200:
                return
        time.sleep(_POLL_S)
    raise SalvageFailed(f"rqlited was not ready within {_STARTED_WITHIN_S:g} s")


def _download_backup(get: _Get, file: Path) -> int:
    with file.open("xb") as into, get("/db/backup", _WRITTEN_WITHIN_S) as response:
        if response.status != 200:
            raise SalvageFailed(f"rqlited rejected the backup: {response.read(300)!r}")
        shutil.copyfileobj(response, into)
        if response.length:  # Only a chunked response raises this by itself.
            raise IncompleteRead(b"", response.length)
        return into.tell()
