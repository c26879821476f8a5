"""A TCP relay that stands for a gateway's machine. It can be slow, or silent without a reset."""

from __future__ import annotations

import ctypes
import socket
import struct
import threading
import time
from contextlib import suppress

STALL_BYTES = 4096
"""A slow relay stalls after this many bytes from a client, which is after the TLS handshake."""
_SO_ATTACH_FILTER = 26
_SO_DETACH_FILTER = 27
_DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF's "return 0"


class Relay:
    """Forwards connections to a local port, and delays each direction by ``delay`` seconds."""

    def __init__(self, port: int, delay: float = 0.0) -> None:
        self._delay = delay
        self.stall = 0.0
        """Seconds for which it reads nothing from a client that has sent :data:`STALL_BYTES`."""
        self.dies_in_request = False
        """Whether it falls silent at that point instead."""
        self.accepted: list[socket.socket] = []
        self._outgoing: list[socket.socket] = []
        self._copying: list[threading.Thread] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.host = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._accepting = threading.Thread(target=self._accept, args=(port,))
        self._accepting.start()

    def fall_silent(self) -> None:
        """Have the kernel drop every packet that clients send. This needs no root."""
        program = struct.pack("HP", 1, ctypes.addressof(_DROP_ALL))
        for sock in (self._listener, *self.accepted):
            sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)

    def accept_again(self) -> None:
        """Accept new connections, so that a test can count a client's attempts."""
        self._listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join()
        sockets = [self._listener, *self.accepted, *self._outgoing]
        for sock in sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for thread in self._copying:
            thread.join()
        for sock in sockets:
            sock.close()

    def _accept(self, port: int) -> None:
        with suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                self.accepted.append(client)
                gateway = socket.create_connection(("127.0.0.1", port))
                self._outgoing.append(gateway)
                for direction in ((client, gateway), (gateway, client)):
                    self._copying.append(threading.Thread(target=self._copy, args=direction))
                    self._copying[-1].start()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        """The end of a stream is not passed on, because a silent machine closes nothing."""
        copied = 0
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # The end of the TLS handshake can arrive together with the request. It has to pass
            # before the stall, or the gateway would end the connection.
            while data := source.recv(STALL_BYTES - copied if copied < STALL_BYTES else 65536):
                if source in self.accepted and copied == STALL_BYTES:
                    if self.dies_in_request:
                        self.fall_silent()
                        return
                    time.sleep(self.stall)
                copied += len(data)
                time.sleep(self._delay)
                target.sendall(data)
