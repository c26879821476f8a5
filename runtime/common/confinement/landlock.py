"""Limits which files and ports a process may use, with Linux's Landlock.

A thread restricts itself, and its restriction passes to its children and can never be taken back
(Linux 5.19 and later). :mod:`runtime.common.confinement.confined_start` starts programs that are
confined from their first instruction.

The C library has no wrappers for the three system calls, so they are made by ``ctypes``: the only
package for them is a pre-release. See ``man 7 landlock``. Their numbers are the same on all
architectures. The structures grow with the version (ABI) of the kernel's interface."""

from __future__ import annotations

import ctypes
import os
import stat
import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from attrs import frozen

from runtime.common.confinement import unconfined

LEAST: Final = 2
"""The oldest usable version of Landlock's interface. ABI 1 forbids every rename between
directories, which rqlited needs for its snapshots."""

_CREATE = 444
_ADD_RULE = 445
_RESTRICT_SELF = 446
_VERSION: Final = 1  # This is a flag of _CREATE.
_BENEATH: Final = 1  # This is the kind of rule for a path.
_PORT: Final = 2  # This is the kind of rule for a TCP port.
_NO_NEW_PRIVS: Final = 38  # This is an option of prctl().

_EXECUTE = 1 << 0
_WRITE_FILE = 1 << 1
_READ_FILE = 1 << 2
_READ_DIR = 1 << 3
_REMOVE: Final = 1 << 4 | 1 << 5  # These rights cover directories and files.
# These rights cover directories and files, but no devices, sockets, pipes or links.
_MAKE: Final = 1 << 7 | 1 << 8
_REFER = 1 << 13
_TRUNCATE = 1 << 14
_IOCTL = 1 << 15
_FILE_RIGHTS: Final = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE | _IOCTL
_BIND = 1 << 0
_CONNECT = 1 << 1
_SCOPES: Final = 1 << 0 | 1 << 1  # The scopes are abstract sockets and signals.

READ: Final = _READ_FILE | _READ_DIR
RUN: Final = READ | _EXECUTE
DEVICE: Final = _READ_FILE | _WRITE_FILE
UNNAMED: Final = _READ_FILE | _WRITE_FILE
"""The rights that, if granted on an empty directory, allow a process only to use temporary files
without a name there (``O_TMPFILE``)."""
OWN: Final = READ | _WRITE_FILE | _REMOVE | _MAKE | _REFER | _TRUNCATE
"""The rights to read, write, create, rename and delete files and directories."""

_libc: Final = ctypes.CDLL(None, use_errno=True)


@frozen
class Confinement:
    """What a confined process may still use."""

    files: tuple[tuple[Path, int], ...]
    """Pairs of a path and the bit mask of the rights that the process has on it and below it. Paths
    that do not exist are ignored."""
    ports: tuple[int, ...] = ()
    """The TCP ports that the process may listen on, if the kernel can restrict them (ABI 4)."""
    connects: Iterable[int] | None = None
    """The TCP ports to which the process may connect, on any host, if the kernel can restrict them
    (ABI 4). None allows all ports."""


def abi() -> int:
    """Return the version of the kernel's Landlock interface, or 0 if Landlock is not built in or is
    switched off, or if the user has chosen to run unconfined."""
    if unconfined.CHOSEN:
        return 0
    return max(
        0, _libc.syscall(ctypes.c_long(_CREATE), None, ctypes.c_size_t(0), ctypes.c_uint(_VERSION))
    )


def restrict(confinement: Confinement) -> None:
    """Confine the calling thread, and every process that it starts, for ever."""
    version = abi()
    handled = _all_rights(version)
    network = _BIND if confinement.connects is None else _BIND | _CONNECT
    attributes = struct.pack("=QQQ", handled, network, _SCOPES)
    attributes = attributes[: 8 if version < 4 else 16 if version < 6 else 24]
    ruleset = _call(_CREATE, attributes, ctypes.c_size_t(len(attributes)), ctypes.c_uint(0))
    try:
        for path, rights in confinement.files:
            _allow(ruleset, path, rights & handled)
        if version >= 4:
            _allow_ports(ruleset, confinement.ports, _BIND)
            _allow_ports(ruleset, confinement.connects or (), _CONNECT)
        if _libc.prctl(_NO_NEW_PRIVS, *(ctypes.c_ulong(n) for n in (1, 0, 0, 0))):
            _fail()
        _call(_RESTRICT_SELF, ctypes.c_int(ruleset), ctypes.c_uint(0))
    finally:
        os.close(ruleset)


def _all_rights(version: int) -> int:
    """Return the bit mask of all file access rights that this version of Landlock can restrict.
    Each of them is denied unless a rule grants it."""
    return (1 << (13 if version < 2 else 14 if version < 3 else 15 if version < 5 else 16)) - 1


def _allow(ruleset: int, path: Path, rights: int) -> None:
    try:
        fd = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except FileNotFoundError, NotADirectoryError:
        return
    try:
        if not stat.S_ISDIR(os.fstat(fd).st_mode):
            rights &= _FILE_RIGHTS
        rule = struct.pack("=Qi", rights, fd)
        _call(_ADD_RULE, ctypes.c_int(ruleset), ctypes.c_int(_BENEATH), rule, ctypes.c_uint(0))
    finally:
        os.close(fd)


def _allow_ports(ruleset: int, ports: Iterable[int], right: int) -> None:
    for port in ports:
        rule = struct.pack("=QQ", right, port)
        _call(_ADD_RULE, ctypes.c_int(ruleset), ctypes.c_int(_PORT), rule, ctypes.c_uint(0))


def _call(number: int, *arguments: bytes | ctypes.c_int | ctypes.c_uint | ctypes.c_size_t) -> int:
    result: int = _libc.syscall(ctypes.c_long(number), *arguments)
    if result < 0:
        _fail()
    return result


def _fail() -> None:
    number = ctypes.get_errno()
    raise OSError(number, f"Landlock: {os.strerror(number)}")


def all_with(rights: int, paths: Iterable[str]) -> tuple[tuple[Path, int], ...]:
    """Pair each path with the same ``rights``, as :attr:`Confinement.files` expects."""
    return tuple((Path(path), rights) for path in paths)
