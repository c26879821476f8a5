"""The files and ports that an rqlited may use: a second defence behind SQL validation.

Whatever SQL reaches it, the process cannot read another database or the node's secrets. It
writes only in its own ``rqlite/`` and ``tmp/``, reads its credentials and the system files that Go
and libc need, and listens on its two ports. It may connect anywhere, since only Raft knows the
other members' addresses."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from attrs import evolve, frozen

from runtime.common.confinement import confined_start, landlock, private_ports, unconfined
from runtime.common.confinement.landlock import DEVICE, OWN, READ, RUN, Confinement, all_with
from runtime.common.machine.directories import ReplicaFiles
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.preparation import StartSpec

Wanted = Literal["auto", "require", "off"]
TRY_S: Final = 10.0
"""The timeout in seconds for the trial run of a confined ``rqlited -version``."""

_NAME_FILES: Final = ("/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf")
_SYSTEM: Final = (
    *all_with(RUN, ("/lib", "/lib64", "/usr/lib", "/usr/lib64")),
    *all_with(
        READ,
        (
            "/proc/sys/net/core/somaxconn",
            "/sys/kernel/mm/transparent_hugepage",
            "/dev/urandom",
            "/dev/random",
            *_NAME_FILES,
            "/etc/ld.so.cache",
            "/etc/localtime",
            "/etc/pki/tls/certs",
            "/etc/ssl/certs",
            "/usr/share/zoneinfo",
        ),
    ),
    *all_with(DEVICE, ("/dev/null",)),
)


class CannotConfine(Exception):
    """``rqlite.confine`` is ``require``, but rqlited cannot be confined here. The text is one
    line."""


@frozen
class ConfinementStatus:
    """Whether rqlited is confined, and the text that reports this to an operator."""

    confine: bool
    description: str
    signs: bool = False
    """Whether its ports accept only signed connections, and so none of another user."""
    unsigned_because: str = ""
    """Why this machine cannot sign them."""


def choose(wanted: Wanted, binary: Binary) -> ConfinementStatus:
    """Decide from the setting ``rqlite.confine`` and the kernel's abilities whether rqlited will be
    confined. Its ports are signed wherever that works. Raises :class:`CannotConfine`."""
    status = _choose_landlock(wanted, binary)
    obstacle = private_ports.obstacle()
    if obstacle and wanted == "require" and not unconfined.CHOSEN:
        raise CannotConfine(
            f"rqlite.confine is require, but {obstacle}; set it to auto to run rqlited with "
            "ports that other users of this machine can reach"
        )
    return evolve(status, signs=not obstacle, unsigned_because=obstacle)


def _choose_landlock(wanted: Wanted, binary: Binary) -> ConfinementStatus:
    """Decide on Landlock alone. This runs the binary once under confinement, because one that needs
    libraries from elsewhere would otherwise fail at each start."""
    if unconfined.CHOSEN:
        return ConfinementStatus(False, "not confined: torpor up --unconfined")
    if wanted == "off":
        return ConfinementStatus(False, "not confined: rqlite.confine is off")
    version = landlock.abi()
    if version < landlock.LEAST:
        cause = (
            f"this kernel has no Landlock (ABI {landlock.LEAST}, Linux 5.19; lsm= can "
            "switch it off)"
        )
    elif not confined_start.runs(bare(binary), [str(binary.path), "-version"], TRY_S):
        cause = f"{binary.path} does not run confined; it may need files outside /lib and /usr/lib"
    else:
        return ConfinementStatus(True, f"confined to its directories (Landlock ABI {version})")
    if wanted == "require":
        raise CannotConfine(
            f"rqlite.confine is require, but {cause}; set it to auto to run rqlited unconfined"
        )
    return ConfinementStatus(False, f"not confined: {cause}")


def name_files() -> list[tuple[str, int]]:
    """Return the path and the inode of each file by which an rqlited resolves names. The result
    changes when one is replaced, which a confined process can then no longer read."""
    inodes: list[tuple[str, int]] = []
    for path in _NAME_FILES:
        with suppress(OSError):
            inodes.append((path, Path(path).stat().st_ino))
    return inodes


def bare(binary: Binary) -> Confinement:
    """Return a confinement that allows only the program and the system files that it needs, which
    is enough for ``rqlited -version``."""
    return Confinement(((binary.path, RUN), *_SYSTEM))


def confinement(binary: Binary, files: ReplicaFiles, spec: StartSpec) -> Confinement:
    """Return the files and ports that this run may use."""
    own = ((files.rqlite, OWN), (files.temporary, OWN), (binary.path, RUN))
    secrets = ((files.tls, READ), (files.users, READ))
    return Confinement((*own, *secrets, *_SYSTEM), (spec.http_port, spec.raft_port))


def protect_ports(spec: StartSpec, key: str) -> None:
    """Have the rqlited that this throwaway thread starts next sign both its ports with ``key``,
    unless that is empty. rqlite 8 listens on its Raft port first. Raises OSError."""
    if key:
        private_ports.protect((spec.raft_port, spec.http_port), key)
