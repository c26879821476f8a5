"""Notifies systemd that the node has started, for a unit with ``Type=notify`` (sd_notify(3))."""

from __future__ import annotations

import os
import socket

import structlog

log = structlog.stdlib.get_logger("node")


def take_socket() -> str:
    """Return the address of systemd's socket, or an empty string. It is removed from the
    environment, so that no child process inherits it."""
    return os.environ.pop("NOTIFY_SOCKET", "")


def notify_started(address: str) -> None:
    """Notify systemd that the node has started, so that ``systemctl start`` returns. ``address`` is
    the result of :func:`take_socket`. If it is empty, nothing is sent."""
    if not address:
        return
    if address.startswith("@"):  # The socket is in the abstract namespace.
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(b"READY=1", address)
    except OSError as error:
        log.warning("systemd not notified", because=str(error))
