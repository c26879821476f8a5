"""Finds free ports: for the servers of a node, and for each run of an rqlited.

An rqlited gets two loopback ports, which are chosen at random in their ranges and tested by binding
them. A replica's choices are the same at each start, so it gets the same ports while they are free
(R47). Only this node uses them, so nothing depends on that. The test cannot hold a port
until rqlited binds it. If another process takes it in between, rqlited ends with the cause
``port_taken``, and its next start gets other ports."""

from __future__ import annotations

import errno
import os
import random
import socket
from collections.abc import Generator
from contextlib import contextmanager
from itertools import chain, count, islice
from typing import Final

Range = tuple[int, int]
"""The first and the last port of a range, both included."""

LOOPBACK: Final = "127.0.0.1"
"""The address that rqlited binds to. Other nodes reach it through
:mod:`runtime.node.rqlited.relay`."""
_SERVERS: Final = (10_000, 14_999)
"""The range from which :func:`free_port` chooses. It lies below the ports of outgoing connections
(from 32768 on Linux), and outside the default ranges for rqlited's ports."""
_CURSOR: Final = count(os.getpid() * 997)
"""A counter that gives the offset in :data:`_SERVERS` of the next port to try. Each process begins
at a different offset, so that two rarely choose the same port."""


class PortsExhausted(Exception):
    """Raised if a range of ports has no free one left. The message names the range, and says what
    to do (R61)."""


def family_of(host: str) -> socket.AddressFamily:
    """Return the family in which to listen on an address or a name. That is IPv4, unless the host
    has only IPv6 addresses. A name that does not resolve is left for the bind to report."""
    try:
        families = {family for family, *_ in socket.getaddrinfo(host, None)}
    except socket.gaierror, UnicodeError:
        return socket.AF_INET
    return socket.AF_INET6 if families == {socket.AF_INET6} else socket.AF_INET


def can_bind(host: str, port: int) -> bool:
    """Return whether a server could listen on this address and port now. Raises OSError if the
    address does not belong to this machine."""
    try:
        probe(host, port)
    except OSError as error:
        if error.errno in (errno.EADDRINUSE, errno.EACCES):
            return False
        raise
    return True


def listen_error(error: OSError, host: str, setting: str) -> str:
    """Describe why binding ``host`` failed, and point the operator to ``setting`` (R61)."""
    if error.errno == errno.EADDRINUSE:
        return f"the port is taken; stop the program that uses it, or set {setting}"
    causes = {
        errno.EADDRNOTAVAIL: f"this machine does not have the address {host}",
        errno.EACCES: "this port is for privileged users",
        errno.EAFNOSUPPORT: "this machine does not have IPv6",
    }
    unknown = f"the name {host} does not resolve"
    cause = unknown if isinstance(error, socket.gaierror) else causes.get(error.errno or 0)
    return f"{cause or error.strerror}; set {setting}"


def probe(host: str, port: int) -> None:
    """Bind the port for a moment, and raise OSError if that fails. This uses SO_REUSEADDR, as Go's
    listener does. So a connection in TIME_WAIT does not block the port, but a listener on this
    address or on the wildcard address does."""
    with socket.socket(family_of(host), socket.SOCK_STREAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))


def free_port(host: str) -> int:
    """A free port for a server that will soon listen there. Raises OSError if the address does not
    belong to this machine.

    It lies outside the range from which the system takes the ports of outgoing connections, since
    one of those could take it meanwhile. No port is returned twice before all others were, and two
    processes hardly ever get the same one."""
    first, last = _SERVERS
    for offset in islice(_CURSOR, last - first + 1):
        port = first + offset % (last - first + 1)
        if can_bind(host, port):
            return port
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


class Ports:
    """Chooses the loopback ports of a node's rqlited processes, from two ranges that do not
    overlap. ``seed`` makes this node's random choices differ from those of other nodes on the same
    machine."""

    def __init__(self, http: Range, raft: Range, seed: str) -> None:
        self._seed = seed
        self._ranges = {"HTTP": http, "Raft": raft}
        self._reserved: set[int] = set()

    @contextmanager
    def reserved(self, incarnation: str) -> Generator[tuple[int, int]]:
        """Yield an HTTP port and a Raft port that are free now, and that no other caller gets
        during the ``with`` block. Raises :class:`PortsExhausted`."""
        choices = random.Random(f"{self._seed} {incarnation}")
        ports = self._choose("HTTP", choices), self._choose("Raft", choices)
        self._reserved.update(ports)
        try:
            yield ports
        finally:
            self._reserved.difference_update(ports)

    def _choose(self, kind: str, choices: random.Random) -> int:
        first, last = self._ranges[kind]
        start = choices.randint(first, last)
        for port in chain(range(start, last + 1), range(first, start)):
            if port not in self._reserved and can_bind(LOOPBACK, port):
                return port
        raise PortsExhausted(
            f"no free {kind} port in {first}-{last}: awake databases or other programs use "
            f"them all; widen database.port_range_{kind.lower()}_start/end"
        )
