"""Operations on a database's Raft group: checks of members, elections, and removal of voters.

A configuration change is attempted only while a majority of the remaining members is reachable;
otherwise the group might never elect a leader again (P51). Reachable means that the member's
rqlited responds to a request. A handshake would show only that its node's relay runs.

A dead member is removed before its replacement joins. Voters that the database's record does not
name are removed too (P52). So is a non-voter that has caught up, because rqlite gives it a vote
only if it joins anew.

rqlited has no API for elections, but accepts Raft's own RPCs at its Raft port. That interface is
private to rqlite 8 and hashicorp/raft 1.7, so a conformance script tests it."""

from __future__ import annotations

import ssl
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
import trio

from protocol import limits
from protocol.inputs import FollowerState
from runtime.common.machine import threads
from runtime.common.machine.ports import LOOPBACK
from runtime.common.pages.protobuf import delimited, integer
from runtime.node.rqlited import raft_log
from runtime.node.rqlited.credentials import USER
from runtime.node.rqlited.http import RqliteError, connect_locally
from runtime.node.rqlited.outcomes import Reached
from runtime.node.rqlited.running import Run, disconnect
from runtime.node.rqlited.tls import server_name

_RESPONSE_TIMEOUT: Final = limits.RAFT_PORT_TIMEOUT / limits.SECOND
"""The default timeout in seconds for one member's response. For requests such as the checks of
followers, the engine passes its own timeout instead, which grows while the node is overloaded."""
_RAFT: Final = b"\x01"
_CLUSTER_SERVICE: Final = b"\x02"
"""The first byte of a connection to rqlited's Raft port selects the protocol: Raft's own RPCs, or
rqlite's cluster service, through which followers forward requests."""
_NODE_URL: Final = integer(1, 1)
"""A command of the cluster service that changes nothing: GET_NODE_API_URL."""
_WEAK_READ: Final = integer(1, 3) + delimited(
    3, delimited(1, delimited(2, delimited(1, b"SELECT 1"))), integer(3, 1)
)
"""The command QUERY at the level ``weak``, which only a leader runs."""
_ERROR: Final = b"\x0a"
"""A response of the cluster service begins with this tag if it has an error."""
_APPEND_ENTRIES: Final = b"\x00"
_REQUEST_VOTE: Final = b"\x01"
_TIMEOUT_NOW: Final = b"\x03"
"""The first byte of a Raft RPC, which gives its type: AppendEntries, RequestVote or TimeoutNow."""
_CONNECTION_ERRORS: Final = (OSError, trio.BrokenResourceError, msgspec.DecodeError)
_SLEEP_STEPS: Final = 8
_BUSY_AFTER: Final = 0.25
"""If a follower has not responded to a Raft RPC after this fraction of the timeout, the node also
sends a request to its cluster service, to tell a busy follower from an unreachable one."""
_POLL: Final = 0.05


class TooFewMembers(Exception):
    """Too few of the other members are reachable to form a quorum. The message is one line."""


async def await_quorum(addresses: Sequence[str], identity: Path, name: str, within: float) -> None:
    """Wait until enough members are reachable to be a majority together with this one.

    Args:
        addresses: The Raft addresses of all other members, as ``host:port``.
        identity: The PEM file with the database's TLS identity.
        name: The database's TLS server name.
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
        f"{len(reached)} of the {len(addresses)} other members respond, but changing their "
        f"Raft group needs {needed}"
    )


def client_context(identity: Path) -> ssl.SSLContext:
    """Return a TLS context for connections to the members of the database whose identity is in this
    PEM file. Raises OSError."""
    context = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=str(identity))
    context.load_cert_chain(identity)
    return context


def _context_of(run: Run) -> ssl.SSLContext:
    """Return the TLS context for connections to the members of this run's database. It is cached in
    the run, because creating one takes as long as a handshake. Raises OSError."""
    if run.tls_context is None:
        run.tls_context = client_context(run.files.tls)
    return run.tls_context


# --- requests to a Raft port ----------------------------------------------------------------------

Stream = trio.SSLStream[trio.SocketStream]


async def _connect(
    address: str, context: ssl.SSLContext, name: str, service: bytes, port_key: str = ""
) -> Stream:
    """Connect to one service of the rqlited at this Raft address. ``port_key`` is given only for
    the signed port of a local rqlited. Raises one of ``_CONNECTION_ERRORS``."""
    host, _, port = address.rpartition(":")
    if port_key:
        plain = await connect_locally(int(port), port_key)
    else:
        plain = await trio.open_tcp_stream(host.strip("[]"), int(port))
    stream = trio.SSLStream(plain, context, server_hostname=name, https_compatible=True)
    try:
        await stream.send_all(service)
    except BaseException:
        disconnect(stream)
        raise
    return stream


@asynccontextmanager
async def _connected(run: Run, address: str, service: bytes) -> AsyncGenerator[Stream]:
    name = server_name(run.spec.incarnation)
    port_key = run.http.port_key if address == _own_address(run) else ""
    stream = await _connect(address, _context_of(run), name, service, port_key)
    try:
        yield stream
    finally:
        disconnect(stream)


async def _receive(stream: Stream) -> bytes:
    if received := await stream.receive_some():
        return bytes(received)
    raise trio.BrokenResourceError("the connection was closed")


async def _command(stream: Stream, command: bytes) -> bytes:
    """Send a command to the cluster service, and return its response in Protocol Buffers."""
    await stream.send_all(len(command).to_bytes(8, "little") + command)
    response = b""
    while len(response) < 8 or len(response) < 8 + int.from_bytes(response[:8], "little"):
        response += await _receive(stream)
    return response[8:]


async def _rpc(stream: Stream, kind: bytes, **fields: object) -> dict[str, msgspec.Raw]:
    """Send one Raft RPC of the type ``kind``, and return the fields of its response. rqlited writes
    a response in one piece: first an error text, which takes one byte if it is empty, and then the
    fields."""
    await stream.send_all(kind + msgspec.msgpack.encode({"ProtocolVersion": 3, **fields}))
    response = await _receive(stream)
    return msgspec.msgpack.decode(response[1:], type=dict[str, msgspec.Raw])


async def _term_and_index(stream: Stream) -> tuple[int, int]:
    """Return the current term and the last log index of the member at the other end of ``stream``.
    It reports both when it rejects an AppendEntries of the term 0. That does not change its state,
    unless it is still in the term 0 itself."""
    response = await _rpc(stream, _APPEND_ENTRIES, Term=0)
    term, index = (msgspec.msgpack.decode(response[name], type=int) for name in ("Term", "LastLog"))
    return term, index


async def _raise_term(stream: Stream) -> None:
    """Make the member at the other end of ``stream`` advance to its next term, as a follower
    without a leader."""
    term, _ = await _term_and_index(stream)
    await _announce_term(stream, term + 1)


async def _announce_term(stream: Stream, term: int) -> None:
    """Send a ``RequestVote`` for ``term`` with an empty log. The member at the other end of
    ``stream`` refuses the vote, but adopts the term if that is later than its own."""
    await _rpc(stream, _REQUEST_VOTE, Term=term, LeadershipTransfer=True)


async def responds(
    address: str, context: ssl.SSLContext, name: str, within: float = _RESPONSE_TIMEOUT
) -> bool:
    """Return whether the rqlited at this Raft address responds to a harmless request within
    ``within`` seconds. ``name`` is the database's TLS server name."""
    with trio.move_on_after(within), suppress(*_CONNECTION_ERRORS):
        stream = await _connect(address, context, name, _CLUSTER_SERVICE)
        try:
            await _command(stream, _NODE_URL)
            return True
        finally:
            disconnect(stream)
    return False


async def _leads(run: Run, address: str) -> bool | None:
    """Return whether the member at this Raft address believes that it leads, or None if it does not
    respond. A paused leader is resumed by this, as by any request."""
    login = delimited(4, delimited(1, USER.encode()), delimited(2, run.http.password.encode()))
    with suppress(*_CONNECTION_ERRORS):
        async with _connected(run, address, _CLUSTER_SERVICE) as stream:
            # The error is "not leader", or "store not open" while a start restores its snapshot.
            return not (await _command(stream, _WEAK_READ + login)).startswith(_ERROR)
    return None


# --- elections ------------------------------------------------------------------------------------


def _own_address(run: Run) -> str:
    return f"{LOOPBACK}:{run.spec.raft_port}"


async def campaign(run: Run, deadline: float, leaders_seen: int) -> bool:
    """Make this rqlited start an election, by sending it Raft's ``TimeoutNow``, and return whether
    that was sent.

    It is not sent after ``deadline`` (on trio's clock), nor if rqlited has learned of a leader
    since the caller's decision, so that ``run.leaders_seen`` exceeds ``leaders_seen``. A slow
    rqlited acts on the request even if it has not responded by the deadline."""
    is_sent = False
    with trio.move_on_at(deadline), suppress(*_CONNECTION_ERRORS), run.usage.request(changes=True):
        async with _connected(run, _own_address(run), _RAFT) as stream:
            if run.has_campaigned and run.leaders_seen == leaders_seen:
                # A candidate ignores TimeoutNow. One that has lost stays a candidate for the rest
                # of its term, even while it follows the winner.
                await _raise_term(stream)
            if run.leaders_seen == leaders_seen:
                run.has_campaigned = True
                is_sent = True
                await _rpc(stream, _TIMEOUT_NOW)
    return is_sent


async def have_voted(run: Run, addresses: Sequence[str]) -> bool:
    """Return whether this candidate can expect no further vote from the members at these Raft
    addresses. Raft handles one RPC at a time, so a member that reports the candidate's term has
    already given or refused its vote. A failed connection also makes the result True, whereas a
    timeout makes it False."""
    with trio.move_on_after(_RESPONSE_TIMEOUT):
        try:
            terms = [(await _request_term_and_index(run, address))[0] for address in addresses]
            return bool(terms) and min(terms) >= await _own_term(run)
        except _CONNECTION_ERRORS:
            return True
    return False


async def step_down(run: Run, within: float = _RESPONSE_TIMEOUT) -> None:
    """If this run's rqlited still leads, make it a follower without a leader in its next term
    (:class:`protocol.effects.StepDown`). Gives up after ``within`` seconds.

    A deposed leader may learn of its successor at any moment, and raising its term after that would
    depose the successor too. So the term is read before the leadership is checked: a member that
    has reached the next term since then ignores the ``RequestVote``."""
    address = _own_address(run)
    with trio.move_on_after(within), suppress(*_CONNECTION_ERRORS), run.usage.request(changes=True):
        async with _connected(run, address, _RAFT) as stream:
            term, _ = await _term_and_index(stream)
            if await _leads(run, address):
                await _announce_term(stream, term + 1)


async def raise_term(run: Run, within: float = _RESPONSE_TIMEOUT, address: str = "") -> bool:
    """Make the member at this Raft address, by default the run's own rqlited, a follower without a
    leader in its next term. Returns whether it has confirmed that within ``within`` seconds."""
    with trio.move_on_after(within), suppress(*_CONNECTION_ERRORS), run.usage.request(changes=True):
        async with _connected(run, address or _own_address(run), _RAFT) as stream:
            await _raise_term(stream)
            return True
    return False


async def depose(run: Run, addresses: Sequence[str], needed: int, within: float) -> bool:
    """If at least ``needed`` of the members at these Raft addresses respond, and none of them
    leads, make those members and this one step down into their next terms. Returns whether that has
    succeeded (:class:`protocol.effects.Depose`)."""
    leads: dict[str, bool] = {}

    async def check(address: str) -> None:
        if (response := await _leads(run, address)) is not None:
            leads[address] = response

    with trio.move_on_after(within):
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(check, address)
    if len(leads) < needed or any(leads.values()) or run.leader == run.spec.node_id:
        return False
    raised = [address for address in leads if await raise_term(run, within, address)]
    return len(raised) >= needed and await raise_term(run, within)


async def confirms_leadership(run: Run, address: str, seconds: float) -> bool:
    """Return whether the member at the Raft address ``address`` confirms within ``seconds`` that it
    is the leader.

    False is returned only after the whole time, even if connections are refused, since that
    member's relay may be restarting. By then this member's promise to support the leader's lease
    has ended."""
    confirmed = False

    async def request_confirmation(scope: trio.CancelScope) -> None:
        nonlocal confirmed
        # Try only twice. Each try is a TLS handshake, and when a node stops, the followers of all
        # its databases check at once. More tries would delay the pre-votes that they wait for.
        if not await _leads(run, address):
            await trio.sleep(seconds / 2)
            if not await _leads(run, address):
                return
        confirmed = True
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(request_confirmation, nursery.cancel_scope)
        await _sleep_in_steps(seconds)
        nursery.cancel_scope.cancel()
    return confirmed


async def _sleep_in_steps(seconds: float) -> None:
    """Sleep for ``seconds`` in several short steps. If this process is suspended meanwhile, that
    uses up only one step, and not the whole time."""
    for _ in range(_SLEEP_STEPS):
        await trio.sleep(seconds / _SLEEP_STEPS)


# --- a leader's followers -------------------------------------------------------------------------


async def check_followers(
    run: Run, addresses: Sequence[str], within: float = _RESPONSE_TIMEOUT
) -> tuple[FollowerState, ...]:
    """Compare the term and last index of the follower at each of these Raft addresses with this
    leader's log, and return the followers' states in the same order
    (:class:`protocol.effects.CheckFollowers`). This takes up to 1.25 times ``within`` seconds."""
    term, index = await threads.run(raft_log.end_of, run.files, abandon_on_cancel=True)
    states: dict[str, FollowerState] = dict.fromkeys(addresses, "unreachable")
    pending = set(addresses)

    async def compare(address: str, scope: trio.CancelScope) -> None:
        with suppress(*_CONNECTION_ERRORS):
            their_term, their_index = await _request_term_and_index(run, address)
            # ``term`` is that of the last entry in the leader's log, which is older than the
            # leader's own term until it has stored its first entry. So ask the leader too.
            if their_term > term and their_term > await _own_term(run):
                states[address] = "later term"
            elif their_term == term and their_index >= index:
                states[address] = "current"
            else:
                states[address] = "behind"
        pending.remove(address)
        if not pending:
            scope.cancel()

    async def find_busy(address: str) -> None:
        # Raft responds to nothing while it receives a snapshot, but the cluster service does.
        await trio.sleep(_BUSY_AFTER * within)
        with suppress(OSError):
            name = server_name(run.spec.incarnation)
            if address in pending and await responds(address, _context_of(run), name, within):
                states[address] = "behind" if address in pending else states[address]

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(compare, address, nursery.cancel_scope)
            nursery.start_soon(find_busy, address)
        await _sleep_in_steps(_BUSY_AFTER * within + within)
        nursery.cancel_scope.cancel()
    return tuple(states[address] for address in addresses)


async def _own_term(run: Run) -> int:
    with run.usage.request(changes=False):
        async with _connected(run, _own_address(run), _RAFT) as stream:
            term, _ = await _term_and_index(stream)
            return term


async def _request_term_and_index(run: Run, address: str) -> tuple[int, int]:
    """Return the current term and the last log index of the member at this Raft address. A leader
    keeps the connection for the next check, because its two handshakes cost ten times as much as
    the request. Raises one of ``_CONNECTION_ERRORS``."""

    async def request(stream: Stream) -> tuple[int, int]:
        try:
            report = await _term_and_index(stream)
        except BaseException:
            disconnect(stream)
            raise
        run.keep_connection(address, stream)
        return report

    if (kept := run.connections.pop(address, None)) is not None:
        with suppress(*_CONNECTION_ERRORS):  # The follower may have restarted since.
            return await request(kept)
    name = server_name(run.spec.incarnation)
    return await request(await _connect(address, _context_of(run), name, _RAFT))


# --- removing voters ------------------------------------------------------------------------------

_QUORUM_TIMEOUT: Final = 1.0
"""Seconds in which a quorum of the other members has to respond. This is short, because all of them
were ready a moment ago."""


async def remove(run: Run, node_ids: tuple[str, ...], within: float) -> Reached:
    """Remove these node ids from the Raft configuration. The run's rqlited has to be the leader.
    ``within`` is the timeout in seconds for the whole operation; a change that was begun may still
    take effect after it.

    The result is ``ok`` if none of the removed nodes is a voter any more, and a strong read has
    passed since. It then has the leader's applied index after that read."""
    try:
        with trio.fail_after(within):
            return await _remove(run, node_ids, within)
    except trio.TooSlowError:
        return Reached(ok=False, error=f"the removal has not finished within {within:g} s")
    except (RqliteError, TooFewMembers, OSError) as error:
        return Reached(ok=False, error=str(error))


async def _remove(run: Run, node_ids: tuple[str, ...], within: float) -> Reached:
    store = await run.http.store(within)
    if not store.leads or run.spec.node_id in node_ids:
        return Reached(ok=False, error="another member leads")
    removed = [node_id for node_id in node_ids if node_id in store.addresses]
    members = {_without_join_stamp(node_id) for node_id in node_ids}
    copying = [node_id for node_id in store.copying if _without_join_stamp(node_id) in members]
    if removed:
        remaining = store.addresses.keys() - {*removed, run.spec.node_id}
        others = [store.addresses[node_id] for node_id in sorted(remaining)]
        name = server_name(run.spec.incarnation)
        await await_quorum(others, run.files.tls, name, _QUORUM_TIMEOUT)
    for node_id in (*removed, *copying):
        await run.http.remove(node_id, within)
    await run.http.strong_read(within)
    store = await run.http.store(within)
    if not store.leads or store.addresses.keys() & set(node_ids):
        return Reached(ok=False, error="another member leads by now")
    return Reached(True, store.fsm_index)


def _without_join_stamp(node_id: str) -> str:
    """Return a Raft node id without its last part, the join stamp. That stamp changes when a member
    joins again after losing its data, so the rest identifies the member across its joins."""
    return node_id.rpartition(".")[0]
