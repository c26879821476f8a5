"""Finds and ends rqlited processes that an earlier node process left behind.

An rqlited is killed when its node ends, unless the node dies during the spawn. It may also
take long to exit. So the node looks before it starts any: there is one rqlited for a
directory, ever. A process is stopped only if its pid, start time and program are those in the
record, or if it runs our program below our own data directory, where nobody else starts one.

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
    """What ``run.json`` says. ``identity`` is None for an intent to start a process."""

    run: int
    executable: str
    identity: Identity | None


@frozen
class Orphan:
    """A process that was found alive. If ``stopped`` is false it survived SIGKILL, and its
    directory must not be used."""

    name: str
    incarnation: str
    pid: int
    stopped: bool


def record(files: ReplicaFiles, run: int, executable: str, identity: Identity | None) -> None:
    """Write ``run.json``: first the intent (``identity`` is None), then the process."""
    value = {
        "run": run,
        "executable": executable,
        "pid": identity.pid if identity else 0,
        "started": identity.started if identity else "",
    }
    # A loss costs nothing, because a power cut also ends the process.
    write_atomic(files.run, json.dumps(value).encode(), durable=False)


def erase(files: ReplicaFiles) -> None:
    """Delete ``run.json``. Call this once no process of this node runs on the directory."""
    # A record that stays names a process that has ended, which the next sweep ignores.
    with suppress(OSError):
        files.run.unlink()


def recorded(files: ReplicaFiles) -> RunRecord | None:
    """The record of a directory, or None if there is none that can be read."""
    try:
        value: Any = json.loads(files.run.read_bytes())
    except (OSError, ValueError):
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
    except (KeyError, TypeError, ValueError):
        return None


def running(files: ReplicaFiles) -> tuple[Identity, ...]:
    """The rqlited processes that run on this directory by its record. A zombie or a recycled pid
    does not count."""
    known = recorded(files)
    if known is None:
        return ()
    if known.identity is None:
        return tuple(
            who for who, argv in processes.find(known.executable) if argv[-1] == str(files.rqlite)
        )
    if not processes.alive(known.identity):
        return ()
    argv = processes.command(known.identity.pid)
    # Pid and start time already prove that the process was ours. Before a signal is sent, check
    # also that it still is this program on this directory.
    return (
        (known.identity,)
        if argv[:1] == (known.executable,) and argv[-1:] == (str(files.rqlite),)
        else ()
    )


def _unrecorded(
    directories: Directories, executable: str, known: set[int]
) -> Iterator[tuple[ReplicaFiles, Identity]]:
    """Yield the processes that have no record, because their directory was deleted while they
    ran."""
    for who, argv in processes.find(executable):
        path = Path(argv[-1])
        if who.pid not in known and len(path.parts) > 3 and path.parents[2] == directories.data_dir:
            yield ReplicaFiles(path.parts[-3], path.parts[-2], path.parent), who


async def sweep(directories: Directories, executable: str = "") -> tuple[Orphan, ...]:
    """Kill every process that an earlier node left, all at once, and delete the records. Call it
    when a node starts, before it runs any rqlited itself. ``executable`` is the program that this
    node runs. Returns what was found.

    SIGTERM would save nothing, because rqlited takes no snapshot when it stops, and it may never
    exit (``specs/design/rqlite.md#stopping``). The next start applies the log again, including any
    entry that has failed while nobody monitored the process (P37)."""
    places = directories.with_run_record()
    found = [(files, who) for files in places for who in running(files)]
    found += _unrecorded(directories, executable, {who.pid for _place, who in found})
    left = await processes.kill_all(who for _place, who in found)
    unusable = {files.path for files, who in found if who in left}
    for files in places:
        if files.path not in unusable:
            erase(files)
    return tuple(
        Orphan(files.name, files.incarnation, who.pid, who not in left) for files, who in found
    )
