"""The process that copies bytes between the two sockets of each relayed Raft connection.

It receives pairs of connected sockets on its standard input (:mod:`runtime.rqlited.relay`), and
exits when that is closed. It imports only the standard library, so it starts in milliseconds. It
uses epoll directly, since it runs for every Raft message of a relayed replica."""

from __future__ import annotations

import os
import select
import socket

CHUNK = 1 << 18


class Pump:
    """A socket is read only while its partner has accepted all earlier bytes. So a slow receiver
    slows its sender, and a connection buffers at most one chunk in each direction."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._partner: dict[int, int] = {}
        self._unsent: dict[int, bytes] = {}
        """Descriptor → bytes that wait to be written to it."""

    def run(self, channel: socket.socket) -> None:
        """Returns when ``channel`` is closed."""
        self._epoll.register(channel, select.EPOLLIN)
        control = channel.fileno()
        while True:
            events = self._epoll.poll()
            for descriptor, mask in events:
                if descriptor in self._partner:
                    self._serve(descriptor, mask)
            # Last, since a new socket may get the number of one that was closed above.
            if any(descriptor == control for descriptor, _ in events):
                message, pair, _, _ = socket.recv_fds(channel, 1, 2)
                if not message:
                    return
                self._add(pair)

    def _add(self, pair: list[int]) -> None:
        if len(pair) < 2:  # out of file descriptors
            for descriptor in pair:
                os.close(descriptor)
            return
        for descriptor, partner in (pair, pair[::-1]):
            one = socket.socket(fileno=descriptor)
            one.setblocking(False)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # As Go does. Otherwise a connection from a machine that lost power would stay open.
            one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 15)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 15)
            self._partner[one.detach()] = partner
            self._epoll.register(descriptor, select.EPOLLIN)

    def _serve(self, descriptor: int, mask: int) -> None:
        partner = self._partner[descriptor]
        try:
            if mask & select.EPOLLOUT and descriptor in self._unsent:
                self._write(descriptor, self._unsent[descriptor])
            if partner in self._unsent:
                closed = bool(mask & (select.EPOLLERR | select.EPOLLHUP))
            elif mask == select.EPOLLOUT:
                closed = False
            elif not (closed := not (data := os.read(descriptor, CHUNK))):
                self._write(partner, data)
        except BlockingIOError:
            return
        except OSError:
            closed = True
        if closed:
            for one in (descriptor, partner):
                self._epoll.unregister(one)
                del self._partner[one]
                self._unsent.pop(one, None)
                os.close(one)

    def _write(self, descriptor: int, data: bytes) -> None:
        try:
            rest = data[os.write(descriptor, data) :]
        except BlockingIOError:
            rest = data
        waited = self._unsent.pop(descriptor, None) is not None
        if rest:
            self._unsent[descriptor] = rest
        if waited != bool(rest):
            for one in (descriptor, self._partner[descriptor]):
                reads = 0 if self._partner[one] in self._unsent else select.EPOLLIN
                self._epoll.modify(one, reads | (select.EPOLLOUT if one in self._unsent else 0))


if __name__ == "__main__":
    Pump().run(socket.socket(fileno=0))
