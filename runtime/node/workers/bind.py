"""Opens the listening sockets of a node's gateway.

When an address cannot be used, the error is one line that names the setting (R61).
"""

from __future__ import annotations

import errno
import ipaddress
import socket
from typing import Final

import trio

from runtime.common.machine.ports import family_of, listen_error, probe
from runtime.common.settings.kinds import Address

PORT_RETRY_S: Final = 2.0
"""How long :func:`bound` keeps retrying while the port is in use. After a node was killed, its
workers hold the port until they notice that it is gone."""
_BACKLOG: Final = 2048


class GatewayFailed(Exception):
    """The gateway cannot start, or one of the node's other ports, such as that for Raft or for the
    metrics, cannot be opened. The text is one line with the cause and what to do (R61)."""


def check(address: Address, setting: str) -> None:
    """Raise :class:`GatewayFailed` if ``address`` cannot be listened on at present. The error names
    ``setting``, from which the address comes."""
    try:
        probe(*address)
    except OSError as error:
        raise _failed(str(address), address.host, setting, error) from None


def _failed(listen: str, host: str, setting: str, error: OSError) -> GatewayFailed:
    cause = listen_error(error, host, setting)
    return GatewayFailed(f"the {setting.partition('.')[0]} cannot listen on {listen}: {cause}")


async def bound(listen: str, setting: str) -> socket.socket:
    """Return a non-blocking socket that listens on ``listen`` (``host:port``). Raises
    :class:`GatewayFailed`, whose text names ``setting`` as the setting to correct."""
    host, _, port = listen.rpartition(":")
    host = host.strip("[]")
    if not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise GatewayFailed(f"{setting} {listen!r} is not host:port")
    began = trio.current_time()
    while True:
        listener = socket.socket(family_of(host), socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, int(port)))
            listener.listen(_BACKLOG)
            listener.setblocking(False)
        except OSError as error:
            listener.close()
            has_timed_out = trio.current_time() - began > PORT_RETRY_S
            if has_timed_out or error.errno != errno.EADDRINUSE:
                raise _failed(listen, host, setting, error) from None
            await trio.sleep(0.05)
        else:
            return listener


def reached_at(listener: socket.socket, host: str) -> str:
    """Return the address (``host:port``) at which other nodes reach a bound socket. If the socket
    listens on all addresses, the machine's name ``host`` is used."""
    address, port = listener.getsockname()[:2]
    name = host if ipaddress.ip_address(address).is_unspecified else address
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
