"""Prepares the files, the command line and the environment for one start of rqlited.

- rqlited is never restarted on a directory that lacks its marker file or its Raft state (P54). A
  directory that another major version of rqlite has written is not touched.
- No rqlited is allowed to found a new Raft group. It would do so whenever its log is blank and it
  has nobody to join, and that empty group may displace the real one.
- The Raft port always uses TLS with the database's own identity, and the HTTP port requires
  the database's own password.

The flags follow facts that were measured on 8.26. The node id is always given, so that a new
address does not make a new identity. Both ports bind only to loopback. Step-down at shutdown is
off, since a member stops only when all do. A node never removes itself. The command line names the
files with the identity and the password, but contains nothing of them."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final, Literal

import structlog
from attrs import field, frozen, validators

from runtime.common.machine import lookup
from runtime.common.machine.directories import Directories, ReplicaFiles, write_atomic
from runtime.common.machine.ports import LOOPBACK
from runtime.common.pages.snapshot_files import repair
from runtime.node.rqlited import raft_log
from runtime.node.rqlited import tls as database_tls
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.credentials import USER
from runtime.node.rqlited.outcomes import Cause

JOIN_INTERVAL: Final = 0.01
"""Seconds between two attempts to join."""
JOIN_WITHIN: Final = 10.0
"""The seconds within which a starting member must have joined its Raft group, so that no member
tries for ever (P52)."""

NEVER: Final = 10**12
"""The number of log entries after which rqlited would take a snapshot by itself. It is too high
ever to be reached, so that only the node triggers snapshots (P36). rqlited would take one at any
moment, even during a read that is long enough to make it fail."""

NO_GROUP: Final = 1000
"""The value of ``-bootstrap-expect`` for a member that may have a blank log, and has to wait until
its group's leader contacts it. It never finds this many members, so it founds no group of its own,
but it votes and follows. rqlited has no other way to wait like that."""

_INHERITED: Final = ("PATH", "HOME", "LANG")
"""rqlited gets only these variables of our environment, and so none of the node's secrets."""
FOREIGN: Final = ("clean_snapshot", "wsnapshots")
"""Files that show that another major version has written a directory. From 9.2 on, rqlited 9 leaves
the first when it is stopped, and rqlited 10 keeps its snapshots in the second."""

log = structlog.stdlib.get_logger("node")


class DataMissing(Exception):
    """Raised if a replica that is to be restarted has lost its marker file or its Raft state. It
    must not start as it is, and has to join its group as a new member (P54)."""

    cause: ClassVar[Cause] = "data_missing"


class DataForeign(DataMissing):
    """Raised if another major version of rqlite has written the replica's directory. rqlite 8 would
    not notice that, and would continue from an older state."""

    cause = "data_foreign"


TEN_YEARS: Final = 10 * 365 * 86400.0
"""The length of Raft's timers in seconds, which is so long that they never expire. The engine
starts all elections itself, and a paused leader has to stay the leader
(:mod:`protocol.replica.election`)."""


@frozen
class Timers:
    """Raft's timeouts in seconds, which are fixed when a process starts. By default they never
    expire, because the node starts all elections itself. An rqlited that runs without a node, as in
    a salvage, needs short ones. The election timeout equals the heartbeat timeout.
    rqlite requires election ≥ heartbeat ≥ lease ≥ 5 ms."""

    heartbeat: float = field(default=TEN_YEARS, validator=validators.ge(0.005))

    @property
    def lease(self) -> float:
        """Raft's leader lease in seconds. A leader steps down when it has not reached a majority
        for this long."""
        return min(self.heartbeat, max(0.25, 0.4 * self.heartbeat))


@frozen
class StartSpec:
    """Everything that one start of an rqlited needs to know."""

    name: str
    """The database's internal name, ``<app>_<name>``, which is also the name of its directory."""
    incarnation: str
    run: int
    """The number by which the caller identifies this start of rqlited. It is reported back in the
    exit."""
    node_id: str
    http_port: int
    raft_port: int
    """The HTTP port and the Raft port are both on loopback. A ``bootstrap`` uses neither."""
    advertised: str = ""
    """The Raft address that is advertised to other members, as ``host:port``. It is that of the
    node's relay. If it is empty, the process advertises its own port, as in benchmarks and
    salvage."""
    mode: Literal["bootstrap", "join", "restart"] = "restart"
    """``bootstrap`` writes the directory of a new Raft group's member, and starts no process
    (:mod:`runtime.node.rqlited.bootstrap`). ``join`` starts rqlited on an empty directory to join
    an existing group. ``restart`` starts it on the existing files."""
    generation: int = 1
    index: int = 1
    voters: tuple[tuple[str, str], ...] = ()
    """A ``bootstrap`` gives the first snapshot the Raft index ``index``, and these voters, as pairs
    of node id and Raft address."""
    join: tuple[str, ...] = ()
    """The Raft addresses of the members that rqlited asks to add it to their group. A ``restart``
    may have some too, if the group may not know this member yet."""
    sources: tuple[str, ...] = ()
    """The peer ids of the other nodes that have a replica of this database."""
    votes: bool = True
    """If false, the member joins as a non-voter, in order to catch up."""
    incomplete: bool = False
    """Whether the member has yet to catch up with the others, as after an interrupted first join.
    Its log may then be blank although its group counts on its vote, so it may restart on one."""
    accepts: bool = True
    """Whether other members may connect to this process. It is false after the node has moved to
    another address, because that may be one at which Raft still expects another member (P79)."""

    @property
    def raft_address(self) -> str:
        """The ``host:port`` at which the other members reach this rqlited."""
        return self.advertised or f"{LOOPBACK}:{self.raft_port}"

    @property
    def replicated(self) -> bool:
        """Whether other nodes have replicas of this database too."""
        return bool(self.sources)

    @property
    def waits(self) -> bool:
        """Whether the member neither joins nor founds a group, but waits for the group that has
        already added it."""
        return self.incomplete and not self.join


def prepare(directories: Directories, spec: StartSpec) -> ReplicaFiles:
    """Check and prepare the replica's directory for this start, and return its paths.

    A ``join`` sets aside any data that is not this member's, and creates a new directory. The
    caller still has to make its marker file durable with
    :func:`runtime.common.machine.directories.make_durable`. Raises :class:`DataMissing`, OSError if
    the disk fails, and ValueError for an invalid name."""
    files = directories.replica(spec.name, spec.incarnation)
    if any(lookup.exists(files.rqlite.joinpath(name)) for name in FOREIGN):
        raise DataForeign(
            "rqlite 9 or 10 has written to this database, but only 8 works here, so "
            "nothing was touched; to recover the data, "
            f"run the rqlited that wrote it on a copy of {files.rqlite} (with the "
            "-node-id that the file marker beside it "
            "names), save its /db/backup, and `torpor import` that into a new database"
        )
    if not directories.intact(files, spec.node_id):
        if spec.mode == "restart":
            raise DataMissing(
                f"{files.path} has no intact marker and Raft state of {spec.node_id}: "
                "it does not start by itself"
            )
        # The move is not synced, because that would block the event loop. Losing the old files is
        # harmless, since the group that this member joins has the data.
        directories.set_aside(files, durable=False)
        directories.create(spec.name, spec.incarnation, spec.node_id, spec.generation)
    if repaired := repair(files):
        log.warning(
            "snapshot repaired", database=spec.name, incarnation=spec.incarnation, because=repaired
        )
    if spec.mode == "restart" and not (spec.join or spec.waits) and raft_log.is_blank(files):
        raise DataMissing(f"the Raft log in {files.path} is blank: it does not start by itself")
    # Errors are ignored, because an export may be writing in this directory.
    shutil.rmtree(files.temporary, ignore_errors=True)
    files.temporary.mkdir(mode=0o700, exist_ok=True)
    return files


def identify(files: ReplicaFiles, spec: StartSpec, secret: bytes) -> None:
    """Write the database's TLS key and certificate to the replica's PEM file, unless that already
    has them. ``secret`` is the cluster secret. Raises OSError."""
    identity = database_tls.derive(secret, spec.incarnation, spec.generation)
    with suppress(FileNotFoundError):
        if files.tls.read_bytes() == identity:
            return
    # The file needs no sync, because each start checks it, and writes it again if necessary.
    write_atomic(files.tls, identity, durable=False, private=True)


def arguments(
    binary: Binary,
    spec: StartSpec,
    timers: Timers,
    directory: Path,
    secrets: ReplicaFiles | None,
    join_within: float = JOIN_WITHIN,
) -> list[str]:
    """Return rqlited's command line. ``secrets`` has the paths of the TLS identity and the
    password. Benchmarks and salvage pass None, to run without either. ``join_within`` is in
    seconds. The directory is the last argument, because :mod:`runtime.node.rqlited.orphans` looks
    for it there to recognize a process that was left behind."""
    http = f"{LOOPBACK}:{spec.http_port}"
    raft = spec.raft_address
    # Nobody connects to the advertised HTTP address. Responses name it, and so show which member
    # gave them. A loopback address would not do, because members on different machines could have
    # the same one.
    advertised_http = f"{raft.rpartition(':')[0]}:{spec.http_port}"
    timeout = _duration(timers.heartbeat)
    flags = {
        "node-id": spec.node_id,
        "http-addr": http,
        "http-adv-addr": advertised_http,
        "raft-addr": f"{LOOPBACK}:{spec.raft_port}",
        "raft-adv-addr": raft,
        "raft-shutdown-stepdown": "false",
        "raft-timeout": timeout,
        "raft-election-timeout": timeout,
        "raft-leader-lease-timeout": _duration(timers.lease),
        "raft-snap": str(NEVER),
        "raft-snap-wal-size": "0",
        # With the default interval, an idle process would keep waking up to check whether a
        # snapshot is due.
        "raft-snap-int": _duration(TEN_YEARS),
    }
    if secrets is not None:
        flags |= {"auth": str(secrets.users), "join-as": USER}
        flags |= dict.fromkeys(("node-cert", "node-key", "node-ca-cert"), str(secrets.tls))
        name = database_tls.server_name(spec.incarnation)
        flags |= {"node-verify-client": "true", "node-verify-server-name": name}
    if spec.join:
        attempts = max(1, round(join_within / JOIN_INTERVAL))
        flags |= {
            "join": ",".join(spec.join),
            "join-interval": _duration(JOIN_INTERVAL),
            "join-attempts": str(attempts),
        }
    if spec.waits:
        flags |= {"join": raft, "bootstrap-expect": str(NO_GROUP)}
        # rqlited need not give up, because the node ends a start that takes too long.
        flags["bootstrap-expect-timeout"] = "24h"
    if not spec.votes:
        flags["raft-non-voter"] = "true"
    # Disable the automatic optimization that rqlite has from 8.30 on. Otherwise each member would
    # write statistics that are not in the log.
    if "auto-optimize-int" in binary.flags:
        flags["auto-optimize-int"] = "0h"
    return [
        str(binary.path),
        *(f"-{flag}={value}" for flag, value in flags.items()),
        str(directory),
    ]


def _duration(seconds: float) -> str:
    return f"{max(1, round(seconds * 1000))}ms"


def environment(temporary: Path | None = None, max_memory: int = 0) -> dict[str, str]:
    """Return the environment of an rqlited: a few inherited variables, the directory for its
    temporary files, which contain rows, and its memory limit in bytes, if it has one."""
    inherited = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    temporary_directories = (
        {} if temporary is None else dict.fromkeys(("TMPDIR", "SQLITE_TMPDIR"), str(temporary))
    )
    # Go otherwise collects garbage only when its heap has doubled, which may be beyond the limit.
    memory = {"GOMEMLIMIT": str(max_memory * 3 // 4)} if max_memory else {}
    return inherited | temporary_directories | memory
