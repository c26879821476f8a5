"""Operations on a database's Raft group: quorum checks, elections, and removal of voters.

A configuration change is attempted only while a majority of the remaining members is reachable;
otherwise the group might never elect a leader again (P51). Reachable means that the member's
rqlited responds to a request. A handshake would show only that its node's relay runs.

A dead member is removed before its replacement joins. So are voters that no record names (P52), and
a non-voter that has caught up, since rqlite does not promote a known member.

rqlited has no API for elections, but accepts Raft's ``TimeoutNow`` and ``RequestVote`` RPCs. That
interface is private to rqlite 8 and hashicorp/raft 1.7, so a conformance script tests it. If it
fails, Raft's own timer starts the election."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import trio
from attrs import frozen

from runtime.machine.ports import LOOPBACK
from runtime.rqlited.http import RqliteError
from runtime.rqlited.running import Run
from runtime.rqlited.tls import server_name

_RESPONSE_TIMEOUT: Final = 1.0
"""Seconds to wait for one member's response. A member that takes longer counts as absent."""
_NODE_URL: Final = b"\x02" + (2).to_bytes(8, "little") + b"\x08\x01"
"""A request that changes nothing: rqlite's header byte for its cluster service, the length, and the
command GET_NODE_API_URL in Protocol Buffers."""
_POLL: Final = 0.05


class TooFewMembers(Exception):
    """Too few of the other members are reachable to form a quorum. The message is one line."""


async def await_quorum(addresses: Sequence[str], identity: Path, name: str, within: float) -> None:
    """Wait until enough members are reachable to be a majority together with this one.

    Args:
        addresses: The Raft addresses of all other members, as ``host:port``.
        identity: The PEM file with the database's TLS identity.
        name: Its TLS server name.
        within: Timeout in seconds.

    Raises:
        TooFewMembers: The timeout expired.
    """
    context = client_context(identity)
    needed = (len(addresses) + 1) // 2
    reached: set[str] = set()

    async def wait_for(address: str, enough: trio.CancelScope) -> None:
        while not await responds(address, context, name):  # noqa: ASYNC110 (another process starts to listen)
            await trio.sleep(_POLL)
        reached.add(address)
        if len(reached) >= needed:
            enough.cancel()

    with trio.move_on_after(within):
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(wait_for, address, nursery.cancel_scope)
    if len(reached) >= needed:
        return
    raise TooFewMembers(
        f"{len(reached)} of the {len(addresses)} other members listen, and a change of their "
        f"Raft group takes {needed}"
    )


def client_context(identity: Path) -> ssl.SSLContext:
    """Return a TLS context for connections to the members of the database whose identity is in this
    PEM file. Raises OSError."""
    context = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=str(identity))
    context.load_cert_chain(identity)
    return context


def _context_of(run: Run) -> ssl.SSLContext:
    """Return the :func:`client_context` of a run. It is kept, because making one takes as long as a
    handshake. Raises OSError."""
    if run.tls_context is None:
        run.tls_context = client_context(run.files.tls)
    return run.tls_context


async def responds(address: str, context: ssl.SSLContext, name: str) -> bool:
    """Whether the database's rqlited at this Raft address responds within a second."""
    host, _, port = address.rpartition(":")
    with trio.move_on_after(_RESPONSE_TIMEOUT):
        try:
            stream = await trio.open_tcp_stream(host.strip("[]"), int(port))
            async with trio.SSLStream(
                stream, context, server_hostname=name, https_compatible=True
            ) as secure:
                await secure.send_all(_NODE_URL)
                return bool(await secure.receive_some())
        except (OSError, trio.BrokenResourceError):
            return False
    return False


_RAFT: Final = b"\x01"
"""rqlite's header byte for a connection to Raft."""
_REQUEST_VOTE: Final = b"\x01"
"""The type of that RPC."""
TIMEOUT_NOW: Final = _RAFT + b"\x03\x81\xafProtocolVersion\x03"
"""The header byte, the type of the RPC, and its own header in MessagePack."""
_TIMEOUT: Final = 1.0
_STEPS: Final = 8


async def campaign(run: Run, deadline: float, leader: str) -> bool:
    """Make this rqlited start an election, unless its leader is not the peer ``leader``, or
    ``deadline`` (trio's clock) passes. Returns whether it has taken the request."""
    with trio.move_on_at(deadline) as scope, suppress(OSError, trio.BrokenResourceError):
        context, name = _context_of(run), server_name(run.spec.incarnation)
        plain = await trio.open_tcp_stream(LOOPBACK, run.spec.raft_port)
        async with plain:
            stream = trio.SSLStream(plain, context, server_hostname=name, https_compatible=True)
            await stream.do_handshake()
            known = (run.leader or "").partition(".")[0]
            if known in (leader, "") and trio.current_time() < deadline:
                scope.deadline = trio.current_time() + _TIMEOUT
                await stream.send_all(TIMEOUT_NOW)
                return bool(await stream.receive_some())
    return False


async def campaign_ahead(run: Run, term: int) -> None:
    """Make an rqlited that has just been resumed in ``term`` start an election two terms later.

    The other members' timers have expired too, so they send pre-votes for the next term as soon as
    they run. A member that is two terms ahead denies those, and wins the election itself.

    1. A ``RequestVote`` with an empty log is refused, but raises the term.
    2. ``TimeoutNow`` starts the election in the term after that.
    3. A candidate ignores a second ``TimeoutNow``, but responds to it only after it has sent its
       requests for votes. So those are under way when this function returns.

    All three are sent at once. If a busy node sent the last one late, it would depose the winner.
    """
    vote = {"ProtocolVersion": 3, "Term": term + 1, "LeadershipTransfer": True}
    request_vote = _RAFT + _REQUEST_VOTE + msgspec.msgpack.encode(vote)
    timeout_now = TIMEOUT_NOW.removeprefix(_RAFT)
    with trio.move_on_after(_TIMEOUT), suppress(OSError, trio.BrokenResourceError):
        context, name = _context_of(run), server_name(run.spec.incarnation)
        async with await trio.open_tcp_stream(LOOPBACK, run.spec.raft_port) as plain:
            stream = trio.SSLStream(plain, context, server_hostname=name, https_compatible=True)
            await stream.send_all(request_vote + 2 * timeout_now)
            responses = b""
            while responses.count(b"ProtocolVersion") < 3 and (more := await stream.receive_some()):
                responses += more


async def reachable(run: Run, address: str, seconds: float) -> bool:
    """Whether a member of this database responds at ``address`` within so many seconds.
    False comes only after the whole time, even if connections are refused: by then a
    leader that is cut off has lost its lease, and answers no more reads."""
    try:
        context = _context_of(run)
    except OSError:
        return True  # The member cannot be probed, so nothing shows that it is unreachable.
    answered = False

    async def connect(scope: trio.CancelScope) -> None:
        nonlocal answered
        while not await responds(address, context, server_name(run.spec.incarnation)):  # noqa: ASYNC110 (another process)
            await trio.sleep(seconds / _STEPS)
        answered = True
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect, nursery.cancel_scope)
        # Sleep in steps, so that a pause of this process does not count as waiting.
        for _ in range(_STEPS):
            await trio.sleep(seconds / _STEPS)
        nursery.cancel_scope.cancel()
    return answered


_QUORUM_TIMEOUT: Final = 1.0
"""Seconds in which a quorum of the other members has to respond. This is short, because all of them
were ready a moment ago."""


@frozen
class Removal:
    """The result of a removal."""

    ok: bool
    """True if none of the removed nodes is a voter any more, and a strong read has passed since."""
    applied_index: int = 0
    """The leader's own index after that read."""
    error: str = ""


async def remove(run: Run, node_ids: tuple[str, ...], within: float) -> Removal:
    """Remove these nodes, as the leader. All of it may take ``within`` seconds; after that a change
    that was begun may still happen."""
    try:
        with trio.fail_after(within):
            return await _remove(run, node_ids, within)
    except trio.TooSlowError:
        return Removal(ok=False, error=f"not done within {within:g} s")
    except (RqliteError, TooFewMembers, OSError) as error:
        return Removal(ok=False, error=str(error))


async def _remove(run: Run, node_ids: tuple[str, ...], within: float) -> Removal:
    store = await run.http.store(within)
    if not store.leads or run.spec.node_id in node_ids:
        return Removal(ok=False, error="another member leads")
    removed = [node_id for node_id in node_ids if node_id in store.addresses]
    owners = {_owner(node_id) for node_id in node_ids}
    copying = [node_id for node_id in store.copying if _owner(node_id) in owners]
    if removed:
        stay = store.addresses.keys() - {*removed, run.spec.node_id}
        others = [store.addresses[node_id] for node_id in sorted(stay)]
        name = server_name(run.spec.incarnation)
        await await_quorum(others, run.files.tls, name, _QUORUM_TIMEOUT)
    for node_id in (*removed, *copying):
        await run.http.remove(node_id, within)
    await run.http.strong_read(within)
    store = await run.http.store(within)
    if not store.leads or store.addresses.keys() & set(node_ids):
        return Removal(ok=False, error="another member leads by now")
    return Removal(True, store.fsm_index)


def _owner(node_id: str) -> str:
    """The node id without its join stamp."""
    return node_id.rpartition(".")[0]
