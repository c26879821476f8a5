"""Finds free ports for rqlited, and remembers which database owns which.

Ports are chosen at random in their ranges, and tested by binding them (R47). HTTP and Raft never
get the same one, even if their ranges overlap (F84). Only its owner can release a port (F83).

A replica comes back on the same Raft port at each wake, since its Raft group knows it there. New
replicas get ports that no other one has, as long as there are some. After that they share a port
through :mod:`runtime.rqlited.relay`. So a range limits only how many databases are awake (F360).

The test cannot hold a port until rqlited binds it. If another process takes it in between, rqlited
ends with the cause ``port_taken``, and the engine requests new ports."""

from __future__ import annotations

import errno
import os
import random
import socket
from collections import Counter
from collections.abc import Container, Iterator
from itertools import chain, count, islice
from typing import Final

Range = tuple[int, int]
"""First and last port, both included."""

_RANDOM_TRIES: Final = 16
"""How many random ports are tried before all are tested in order. With so many a half-full range is
hardly ever tested in order."""
_SERVERS: Final = (10_000, 14_999)
"""These ports lie below those of outgoing connections (from 32768 on Linux), and below those that
the settings give rqlited."""
_CURSOR: Final = count(os.getpid() * 997)
"""Each process begins at another place in that range."""


class PortsExhausted(Exception):
    """A range has no free port left. The text names the range and what to do (R61)."""


def can_bind(host: str, port: int) -> bool:
    """Whether :func:`probe` finds the port free. Raises OSError if the address does not belong to
    this machine."""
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
        return f"the port is taken; stop its user, or set {setting}"
    causes = {
        errno.EADDRNOTAVAIL: f"this machine does not have the address {host}",
        errno.EACCES: "this port is for privileged users",
        errno.EAFNOSUPPORT: "this machine does not have IPv6",
    }
    unknown = f"the name {host} does not resolve"
    cause = unknown if isinstance(error, socket.gaierror) else causes.get(error.errno or 0)
    return f"{cause or error.strerror}; set {setting}"


def probe(host: str, port: int) -> None:
    """Raises OSError if no server could listen there now. Uses SO_REUSEADDR, as Go's listener does.
    So a connection in TIME_WAIT does not block the port, but a living listener on this address or
    on the wildcard does."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as listener:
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
    """Knows who uses which port on this node. Owners are numbers that the caller chooses (the
    engine's tickets)."""

    def __init__(
        self,
        http_range: Range,
        raft_range: Range,
        raft_host: str = "127.0.0.1",
        rng: random.Random | None = None,
        relay_ports: Container[int] = (),
    ) -> None:
        """``raft_host`` is the IP address that Raft ports are bound to. HTTP ports are bound to
        loopback. ``relay_ports`` are those on which the node itself listens at the moment."""
        for first, last in (http_range, raft_range):
            if not 0 < first <= last < 65536:
                raise ValueError(f"{first}-{last} is not a port range")
        self._http_range, self._raft_range, self._raft_host = http_range, raft_range, raft_host
        self._random = rng or random.SystemRandom()
        self._relay_ports = relay_ports
        self._http: dict[int, int] = {}
        """Owner → HTTP port, from a reservation until its release."""
        self._raft: dict[int, int] = {}
        """Owner → Raft port, also while its database hibernates."""
        self._users: Counter[int] = Counter()
        """Raft port → how many owners have it."""
        self._exclusive: dict[int, int] = {}
        """Port → the owner whose rqlited binds it. These are all reserved HTTP ports, and the Raft
        ports that had no other user when they were reserved."""

    def reserve(self, owner: int, http: int = 0, raft: int = 0) -> tuple[int, int]:
        """Reserve an HTTP and a Raft port for ``owner``: the preferred ones if they can be used,
        else others. With 0 those that it already has are preferred. Ports that the owner had and
        does not get again are free afterwards. Raises :class:`PortsExhausted`, and then nothing has
        changed."""
        had_http, had_raft = self.held(owner)
        http = self._choose_http(owner, http or had_http)
        raft = self._choose_raft(owner, raft or had_raft, never=http)
        self.hold(owner, raft)
        self._http[owner], self._exclusive[http] = http, owner
        if self._users[raft] == 1:
            self._exclusive[raft] = owner
        return http, raft

    def hold(self, owner: int, raft: int) -> None:
        """Note the Raft port of a database that is not running, without a test. It replaces the
        ports that the owner had."""
        self.release(owner)
        self._raft[owner] = raft
        self._users[raft] += 1

    def release(self, owner: int, raft: bool = True) -> None:
        """End the reservation of ``owner``, and never that of another one (F83). Unless ``raft``,
        the owner remains a user of its Raft port."""
        for port in self.held(owner):
            if self._exclusive.get(port) == owner:
                del self._exclusive[port]
        self._http.pop(owner, None)
        if raft and (port := self._raft.pop(owner, 0)):
            self._users[port] -= 1
            if not self._users[port]:
                del self._users[port]

    def held(self, owner: int) -> tuple[int, int]:
        """The HTTP and the Raft port of ``owner``; 0 if it has none."""
        return self._http.get(owner, 0), self._raft.get(owner, 0)

    def is_shared(self, raft: int) -> bool:
        """Whether an rqlited that has reserved this Raft port must leave it to the relay."""
        return raft not in self._exclusive

    def shareable(self) -> Iterator[int]:
        """The Raft ports that no rqlited of this node has reserved for itself, the last first."""
        first, last = self._raft_range
        return (port for port in range(last, first - 1, -1) if port not in self._exclusive)

    def _choose_http(self, owner: int, preferred: int) -> int:
        for port in self._candidates(preferred, self._http_range):
            unused = self._exclusive.get(port, owner) == owner and port not in self._users
            if unused and can_bind("127.0.0.1", port):
                return port
        raise _exhausted("HTTP", self._http_range)

    def _choose_raft(self, owner: int, preferred: int, never: int) -> int:
        def usable(port: int) -> bool:
            if port == never or self._exclusive.get(port, owner) != owner:
                return False
            return port in self._relay_ports or can_bind(self._raft_host, port)

        if preferred and usable(preferred):
            return preferred
        for port in self._candidates(0, self._raft_range):
            if port not in self._users and usable(port):
                return port
        # The port that is shared most, so that the other databases keep theirs to themselves.
        first, last = self._raft_range
        for port, _ in self._users.most_common():
            if first <= port <= last and usable(port):
                return port
        raise _exhausted("Raft", self._raft_range)

    def _candidates(self, preferred: int, ports: Range) -> Iterator[int]:
        first, last = ports
        if preferred:
            yield preferred
        for _ in range(_RANDOM_TRIES):
            yield self._random.randint(first, last)
        start = self._random.randint(first, last)
        yield from chain(range(start, last + 1), range(first, start))


def _exhausted(kind: str, ports: Range) -> PortsExhausted:
    return PortsExhausted(
        f"no free {kind} port in {ports[0]}-{ports[1]}: awake databases or other programs use "
        f"them all; widen database.port_range_{kind.lower()}_start/end"
    )
