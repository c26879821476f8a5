"""Decides which of several machines founds the cluster, if all run the same ``torpor init``.

A machine that does not respond may have the cluster, so silence never permits founding. Instead,
each machine that has no cluster announces that on its join port while it waits. The first machine
of the list founds a cluster only once all others announce it. So if the first machine loses its
disk later, it joins the others again instead of founding a second cluster.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from runtime.common.machine.ports import family_of
from runtime.common.settings.kinds import Address
from runtime.node.network.join import client
from runtime.node.network.join.client import NotJoined, NotYet
from runtime.node.network.join.server import Welcome
from runtime.node.network.join.tokens import Token

_NO_CLUSTER: Final = b"torpor: this machine has no cluster yet\n"
"""A machine that has no cluster yet sends these bytes to whoever connects to its join port. That
tells it apart from a running node, which sends nothing before the TLS handshake."""
_POLL_S: Final = 1.0


def find_cluster(
    urls: Sequence[str], token: Token, host: str, listen: Address, report: Callable[[str], object]
) -> tuple[str, Welcome] | None:
    """Wait until a machine admits this one, or until this one may found the cluster.

    Args:
        urls: The join URLs of all machines, in the same order on each.
        token: Their preshared token.
        host: The name or address that this machine has in ``urls``.
        listen: This machine's ``node.join_listen``.
        report: Is called with a line for the operator whenever the reason for waiting changes.

    Returns:
        The URL and the response of the machine that has admitted this one, or None if this machine
        has to found the cluster.

    Raises:
        NotJoined: A machine has rejected this one, or the arguments are wrong.
    """
    hosts = [client.address(url)[0] for url in urls]
    if hosts.count(host) != 1:
        raise NotJoined(f"exactly one --peer must have this machine's --address, which is {host}")
    others = [url for url, other in zip(urls, hosts, strict=True) if other != host]
    reported = ""
    with _announcing(listen):
        while True:
            obstacles: list[str] = []
            for url in others:
                if not _has_no_cluster(url):
                    try:
                        return url, client.request(url, token)[0]
                    except NotYet as error:
                        obstacles.append(str(error))
            if host == hosts[0] and not obstacles:
                return None
            reason = obstacles[0] if obstacles else f"{hosts[0]} has to found the cluster"
            if reason != reported:
                report(f"waiting for the other machines: {reason}")
                reported = reason
            time.sleep(_POLL_S)


def _has_no_cluster(url: str) -> bool:
    with suppress(OSError), socket.create_connection(client.address(url), _POLL_S) as connection:
        return connection.recv(len(_NO_CLUSTER)) == _NO_CLUSTER
    return False


@contextmanager
def _announcing(listen: Address) -> Generator[None]:
    """While the block runs, announce to every machine that connects that this one has no
    cluster."""
    try:
        listener = socket.create_server(listen, family=family_of(listen.host))
    except OSError as error:
        raise NotJoined(f"node.join_listen, {listen}, cannot be used: {error.strerror}") from None

    def serve() -> None:
        with suppress(OSError):  # The listener was shut down.
            while True:
                connection, _ = listener.accept()
                with connection, suppress(OSError):
                    connection.sendall(_NO_CLUSTER)

    thread = threading.Thread(target=serve, daemon=True)
    with listener:
        thread.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
