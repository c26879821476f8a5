"""What the node itself says on a Raft port: it starts elections, and checks leaders.

rqlited has no request for an election, but it accepts Raft's ``TimeoutNow`` from anybody who has
the database's TLS identity. That is a private interface of rqlite 8 and hashicorp/raft 1.7, so a
conformance script tests it. If it fails, Raft's own timer starts the election (F361)."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from runtime.rqlited.certificates import server_name
from runtime.rqlited.quorum import client_context, listens
from runtime.rqlited.running import Run

TIMEOUT_NOW: Final = b"\x01\x03\x81\xafProtocolVersion\x03"
"""rqlite's header byte for Raft, the type of the RPC, and its header in MessagePack."""
_TIMEOUT: Final = 1.0
_STEPS: Final = 8


async def campaign(run: Run, deadline: float) -> bool:
    """Make this rqlited start an election, unless it learns of a new leader first, or ``deadline``
    (trio's clock) passes. Returns whether it has taken the request."""
    known = run.leader
    with trio.move_on_at(deadline) as scope, suppress(OSError, trio.BrokenResourceError):
        context, name = client_context(run.place.tls), server_name(run.spec.incarnation)
        plain = await trio.open_tcp_stream(*run.spec.raft_bind)
        async with plain:
            stream = trio.SSLStream(plain, context, server_hostname=name, https_compatible=True)
            await stream.do_handshake()
            if run.leader in (known, "") and trio.current_time() < deadline:
                scope.deadline = trio.current_time() + _TIMEOUT
                await stream.send_all(TIMEOUT_NOW)
                return bool(await stream.receive_some())
    return False


async def reachable(run: Run, address: str, seconds: float) -> bool:
    """Whether a member of this database completes a TLS handshake at ``address`` within so many
    seconds. False comes only after the whole time, even if connections are refused: by then a
    leader that is cut off has lost its lease, and answers no more reads."""
    try:
        context = client_context(run.place.tls)
    except OSError:
        return True  # nothing is known against it
    answered = False

    async def connect(scope: trio.CancelScope) -> None:
        nonlocal answered
        while not await listens(address, context, server_name(run.spec.incarnation)):  # noqa: ASYNC110 (another process)
            await trio.sleep(seconds / _STEPS)
        answered = True
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect, nursery.cancel_scope)
        for _ in range(_STEPS):  # in steps, so that a pause of this process does not count
            await trio.sleep(seconds / _STEPS)
        nursery.cancel_scope.cancel()
    return answered
