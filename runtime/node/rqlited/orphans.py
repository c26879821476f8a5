"""Finds and ends rqlited processes that an earlier node process left behind.

An rqlited is killed when its node ends, unless the node dies during the spawn. It may also take
long to exit. So the node searches for such processes before it starts any, because two must never
run on one directory. A process is stopped only if its pid, start time and program are those
recorded in the replica's ``run.json``, or if it runs our program below our own data directory,
where nobody else starts one.

``run.json`` is written twice: the intent before the process is started, and the process right after
it. If the node is killed between the two, only the intent remains. Then the process is found by its
command line, which ends with the directory. The file needs no fsync. It only has to outlive this
process; if the machine goes down, it may be lost, but then so are the orphans."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from attrs import frozen

from runtime.common.machine import processes
from runtime.common.machine.directories import Directories, ReplicaFiles, write_atomic
from runtime.common.machine.processes import Identity


@frozen
class RunRecord:
    """The contents of a replica's ``run.json``, which records the rqlited that was last started on
    it. ``identity`` has the pid and start time, and is None if the process was only about to be
    started."""

    run: int
    executable: str
    identity: Identity | None


@frozen
class Orphan:
    """An rqlited that an earlier node process has left running. If ``stopped`` is false, it has
    survived SIGKILL, and its directory must not be used."""

    name: str
    incarnation: str
    pid: int
    stopped: bool


def record(files: ReplicaFiles, run: int, executable: str, identity: Identity | None) -> None:
    """Write the replica's ``run.json``. Call this with ``identity=None`` just before rqlited is
    started, and again with the identity of the process just afterwards."""
    value = {
        "run": run,
        "executable": executable,
        "pid": identity.pid if identity else 0,
        "started": identity.started if identity else "",
    }
    # The file needs no sync, because a power cut that loses it also ends the process.
    write_atomic(files.run, json.dumps(value).encode(), durable=False)


def erase(files: ReplicaFiles) -> None:
    """Delete ``run.json``. Call this once no process of this node runs on the directory."""
    # If the file cannot be deleted, it names a process that has ended, which :func:`sweep` ignores.
    with suppress(OSError):
        files.run.unlink()


def recorded(files: ReplicaFiles) -> RunRecord | None:
    """Return the contents of the replica's ``run.json``, or None if that is missing or
    unreadable."""
    try:
        value: Any = json.loads(files.run.read_bytes())
    except OSError, ValueError:
        return None
    if not isinstance(value, dict):
        return None
    fields = cast("dict[str, Any]", value)
    try:
        pid = int(fields["pid"])
        started = str(fields["started"])
        return RunRecord(
            int(fields["run"]),
            str(fields["executable"]),
            Identity(pid, started) if pid > 0 else None,
        )
    except KeyError, TypeError, ValueError:
        return None


def running(files: ReplicaFiles) -> tuple[Identity, ...]:
    """Return the rqlited processes that are running on this replica's directory, according to its
    ``run.json``. A zombie does not count, nor does another process that has reused the pid."""
    run_record = recorded(files)
    if run_record is None:
        return ()
    if run_record.identity is None:
        return tuple(
            identity
            for identity, argv in processes.find(run_record.executable)
            if argv[-1] == str(files.rqlite)
        )
    if not processes.alive(run_record.identity):
        return ()
    argv = processes.command(run_record.identity.pid)
    # Pid and start time already prove that the process was ours. Before a signal is sent, check
    # also that it still is this program on this directory.
    return (
        (run_record.identity,)
        if argv[:1] == (run_record.executable,) and argv[-1:] == (str(files.rqlite),)
        else ()
    )


def _unrecorded(
    directories: Directories, executable: str, known: set[int]
) -> Iterator[tuple[ReplicaFiles, Identity]]:
    """Yield each rqlited that runs below this data directory and whose pid is not in ``known``,
    with its replica's paths. Such a process has no ``run.json``, because its directory was deleted
    while it ran."""
    for identity, argv in processes.find(executable):
        path = Path(argv[-1])
        if (
            identity.pid not in known
            and len(path.parts) > 3
            and path.parents[2] == directories.data_dir
        ):
            yield ReplicaFiles(path.parts[-3], path.parts[-2], path.parent), identity


async def sweep(directories: Directories, executable: str = "") -> tuple[Orphan, ...]:
    """Kill every rqlited that an earlier node process has left, all at once, and delete their
    ``run.json`` files. Call it when a node starts, before it runs any rqlited itself.
    ``executable`` is the program that this node runs. Returns the processes that were found.

    SIGTERM would save nothing, because rqlited takes no snapshot when it stops, and it may never
    exit (``specs/design/rqlite.md#stopping``). The next start applies the log again, including any
    entry that has failed while nobody monitored the process (P37)."""
    replicas = directories.with_run_record()
    orphans = [(files, identity) for files in replicas for identity in running(files)]
    orphans += _unrecorded(directories, executable, {identity.pid for _files, identity in orphans})
    survivors = await processes.kill_all(identity for _files, identity in orphans)
    unusable = {files.path for files, identity in orphans if identity in survivors}
    for files in replicas:
        if files.path not in unusable:
            erase(files)
    return tuple(
        Orphan(files.name, files.incarnation, identity.pid, identity not in survivors)
        for files, identity in orphans
    )
