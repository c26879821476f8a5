"""Checks whether enough other members of a database listen for a change of its Raft configuration.

A member gets a new Raft address only while the others are a quorum without it (P42). The leader
first removes the old address from the Raft configuration, then adds the new one. If only one of two
members lives in between, no leader can be elected any more; and if the other one is dead for good,
there will never be one.

A member counts as listening only after a TLS handshake with the database's identity, so a stranger
on its port does not count."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

_HANDSHAKE: Final = 1.0
"""Seconds for one member. One that takes longer counts as absent."""
_AGAIN: Final = 0.05


class TooFewMembers(Exception):
    """No quorum of the others listens. The text is one line."""


async def await_quorum(
    addresses: Sequence[str], identity: Path, name: str, within: float, *, with_us: bool = False
) -> None:
    """Wait until a majority of ``addresses`` listens as members. ``addresses`` are those of all
    other members. ``with_us``: this member counts as well, since it serves; so an only member needs
    nobody. The file ``identity`` has the TLS identity, and ``name`` is its server name. Raises
    :class:`TooFewMembers` after ``within`` seconds."""
    context = client_context(identity)
    needed = (len(addresses) + with_us) // 2 + 1 - with_us
    there: set[str] = set()

    async def wait_for(address: str, enough: trio.CancelScope) -> None:
        while not await listens(address, context, name):  # noqa: ASYNC110 (another process starts to listen)
            await trio.sleep(_AGAIN)
        there.add(address)
        if len(there) >= needed:
            enough.cancel()

    with trio.move_on_after(within):
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(wait_for, address, nursery.cancel_scope)
    if len(there) >= needed:
        return
    raise TooFewMembers(
        f"{len(there)} of the {len(addresses)} other members listen, and a change of their "
        f"Raft group takes {needed}"
    )


def client_context(identity: Path) -> ssl.SSLContext:
    """For connections to the Raft ports of the database with this TLS identity. Raises OSError."""
    context = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=str(identity))
    context.load_cert_chain(identity)
    return context


async def listens(address: str, context: ssl.SSLContext, name: str) -> bool:
    """Whether a member completes a TLS handshake at this Raft address within a second."""
    host, _, port = address.rpartition(":")
    with trio.move_on_after(_HANDSHAKE):
        try:
            stream = await trio.open_tcp_stream(host.strip("[]"), int(port))
            async with trio.SSLStream(
                stream, context, server_hostname=name, https_compatible=True
            ) as secure:
                await secure.do_handshake()
                return True
        except (OSError, trio.BrokenResourceError):
            return False
    return False
