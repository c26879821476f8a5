"""Loopback connections whose TCP segments are signed with a key (RFC 2385).

The kernel drops a segment whose signature is missing or wrong, and also a signed one for a socket
without the key. So a user who lacks the key can neither connect to a signed port, nor pose as its
server by taking the port. :mod:`runtime.common.confinement.private_ports` gives such ports to
rqlited."""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import Final

from runtime.common.machine.ports import LOOPBACK, can_bind

SCHEME: Final = "signed"
"""The scheme of the URL of an rqlited whose ports are signed. The key is the URL's password."""
_TCP_MD5SIG_EXT: Final = 32
_BY_PREFIX: Final = 1
_SIGNATURE: Final = struct.Struct("=H126xBBHi80s")
"""``struct tcp_md5sig``: the family of the peer's address, which is left at 0.0.0.0, the flags, the
lengths of the address prefix and of the key, an interface, and the key."""


def create(key: str) -> socket.socket:
    """Return a non-blocking socket that signs with ``key``, of at most 80 ASCII characters. If the
    key is empty, the socket is a plain one. Raises OSError."""
    created = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    if not key:
        return created
    # The empty prefix covers all peers. A key for 127.0.0.1 alone would admit 127.0.0.2 unsigned.
    signature = _SIGNATURE.pack(socket.AF_INET, _BY_PREFIX, 0, len(key), 0, key.encode())
    try:
        created.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG_EXT, signature)
    except OSError:
        created.close()
        raise
    return created


def client(port: int, key: str) -> socket.socket:
    """Return a socket with which to connect to this loopback port. Raises OSError.

    If nobody listens there, this raises ConnectionRefusedError. The kernel cannot sign its reset
    without a listener's key, and sends none, so the caller would wait until its timeout."""
    if key and can_bind(LOOPBACK, port):
        raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
    return create(key)
