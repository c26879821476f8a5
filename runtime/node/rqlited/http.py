"""The node's HTTP client for one local rqlited: strong reads, status and snapshots.

rqlite reports errors with status 200 too, in ``error`` or ``results[i].error``, so both are
checked. Every read carries ``db_timeout``, since rqlited ignores a client's disconnect. No
connection is opened in advance: an unused one delays rqlited's shutdown by five seconds.

Every HTTP request of the node goes through :meth:`RqliteHttp.request`, which resumes a paused
rqlited. So no caller needs to know about pauses."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Final, Literal, cast
from urllib.parse import quote

import httptools
import trio
from attrs import frozen

from runtime.common.machine import signed_tcp, timeouts
from runtime.common.machine.ports import LOOPBACK
from runtime.node.rqlited.credentials import authorization
from runtime.node.rqlited.usage import Usage

_MAX_BODY_BYTES: Final = 4 * 1024 * 1024
"""The size limit of a response body in bytes. ``/status`` needs only a few KB."""
_MAX_IDLE_CONNECTIONS: Final = 2
_CHUNK: Final = 65536
_BATCHES_QUERY: Final = quote("SELECT batches FROM state")


class RqliteError(Exception):
    """Raised if a request to rqlited has failed or timed out."""


@frozen
class Reply:
    status: int
    body: bytes

    def json(self) -> dict[str, Any]:
        """Return the body as a JSON object. Raises :class:`RqliteError` if the status is not 200,
        the body is no such object, or it reports an error of the request or of any statement."""
        fields = self.document()
        for result in fields.get("results", ()):
            if "error" in result:
                raise RqliteError(str(result["error"])[:300])
        return fields

    def document(self) -> dict[str, Any]:
        """Return the body as a JSON object, as :meth:`json` does, but do not raise for the error of
        a single statement."""
        if self.status != 200:
            raise RqliteError(
                f"HTTP {self.status}: {self.body[:300].decode(errors='replace').strip()}"
            )
        try:
            value: Any = json.loads(self.body)
        except ValueError:
            raise RqliteError(f"not JSON: {self.body[:100]!r}") from None
        if not isinstance(value, dict):
            raise RqliteError(f"no JSON object: {self.body[:100]!r}")
        fields = cast("dict[str, Any]", value)
        if "error" in fields:
            raise RqliteError(str(fields["error"])[:300])
        return fields


@frozen
class Store:
    """One member's view of its Raft group, from the section ``store`` of rqlited's ``/status``."""

    fsm_index: int
    """The index of the last log entry that was applied to SQLite."""
    leader_id: str
    """The leader's node id; empty if it is unknown."""
    leads: bool
    """Whether this member is the leader."""
    addresses: Mapping[str, str]
    """The Raft address of each voter in this member's Raft configuration, by node id."""
    copying: Mapping[str, str]
    """The Raft addresses of the non-voters, which are still catching up, by node id."""

    @property
    def voters(self) -> tuple[str, ...]:
        """The voters' node ids, sorted."""
        return tuple(sorted(self.addresses))


async def connect_locally(port: int, port_key: str) -> trio.SocketStream:
    """Connect to one of the two loopback ports of an rqlited. Raises OSError."""
    sock = trio.socket.from_stdlib_socket(signed_tcp.client(port, port_key))
    try:
        await sock.connect((LOOPBACK, port))
    except BaseException:
        sock.close()
        raise
    return trio.SocketStream(sock)


class _Response:
    """Collects one response from the parser's callbacks."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.body = bytearray()
        self.complete = self.keep_alive = False

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.complete = True
        self.keep_alive = self.parser.should_keep_alive()


class RqliteHttp:
    """An HTTP client for one local rqlited, meant for a few concurrent requests.

    Methods take a timeout ``within`` in seconds (:mod:`runtime.common.machine.timeouts`), and raise
    :class:`RqliteError`. A request is retried only if it is a GET that has found its keep-alive
    connection closed."""

    def __init__(self, port: int, password: str = "", port_key: str = "") -> None:
        self.password = password
        """The password of rqlited's HTTP port (:mod:`runtime.node.rqlited.credentials`)."""
        self.port_key = port_key
        """The key with which connections to both of its ports are signed, if they are."""
        self.usage = Usage()
        self.last_store: Store | None = None
        """What :meth:`store` has last returned."""
        self._paused_uses: int | None = None
        """The value of :attr:`Usage.uses` when ``last_store`` was fetched, or None if the process
        was not paused then. While the two are equal, ``last_store`` is still current."""
        self._port = port
        self._idle: list[trio.SocketStream] = []

    async def __aenter__(self) -> RqliteHttp:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle keep-alive connections. This is synchronous, because there is nothing to
        flush."""
        while self._idle:
            self._idle.pop().socket.close()

    async def strong_read(self, within: float) -> int:
        """Make a read that goes through the Raft log, and so succeeds only when a quorum has
        committed every earlier entry. Returns the number of write batches that the leader has
        applied."""
        return await self.batches("strong", within)

    async def batches(self, level: Literal["none", "weak", "strong"], within: float) -> int:
        """Return the number of write batches that the leader has applied, or with the level
        ``none``, that this member has applied.

        The result is 0 if the database file is too damaged for the query. That raises no error,
        because a member has to become ready before it can be repaired."""
        milliseconds = max(1, math.ceil(within * 1000))
        target = f"/db/query?level={level}&db_timeout={milliseconds}ms&q={_BATCHES_QUERY}"
        reply = (await self.request("GET", target, within)).document()
        match reply.get("results"):
            case [{"values": [[int(batches)]]}]:
                return batches
            case [_]:
                return 0
            case _:
                raise RqliteError(f"unexpected result of a {level} read: {str(reply)[:200]}")

    async def store(self, within: float) -> Store:
        """Return this member's view of its Raft group, from ``/status``.

        Call this rarely: rqlited walks through its data directory for it, which takes a few
        milliseconds. For a paused rqlited, the result is cached until its next use."""
        uses = self.usage.uses
        was_paused = self.usage.paused
        if self.last_store is None or self._paused_uses != uses:
            self.last_store = await self._request_store(within)
            self._paused_uses = uses if was_paused else None
        return self.last_store

    async def _request_store(self, within: float) -> Store:
        try:
            store = (await self.request("GET", "/status", within)).json()["store"]
            leader = store["leader"]["node_id"]
            voters, copying = (
                {
                    node["id"]: node["addr"]
                    for node in store["nodes"] or ()
                    if (node["suffrage"] == "Voter") == votes
                }
                for votes in (True, False)
            )
            leads = leader == store["node_id"] != ""
            return Store(int(store["fsm_index"]), leader, leads, voters, copying)
        except (KeyError, TypeError, ValueError) as error:
            raise RqliteError(f"/status is not as expected: {error!r}") from None

    async def snapshot(self, kept: int, within: float) -> None:
        """Make rqlited take a Raft snapshot, which checkpoints the WAL into ``db.sqlite``, and
        truncates the Raft log to its last ``kept`` entries. Having nothing new to snapshot counts
        as success. After any error, it is unknown whether the snapshot was taken."""
        reply = await self.request("POST", f"/snapshot?trailing_logs={kept}", within)
        if reply.status != 200 and b"nothing new to snapshot" not in reply.body:
            reply.json()

    async def remove(self, node_id: str, within: float) -> None:
        """Take a node out of the Raft configuration. After an error it is not known whether it
        happened."""
        reply = await self.request(
            "DELETE", "/remove", within, json.dumps({"id": node_id}).encode()
        )
        if reply.status != 200:
            raise RqliteError(
                f"HTTP {reply.status}: {reply.body[:300].decode(errors='replace').strip()}"
            )

    async def request(self, method: str, target: str, within: float, body: bytes = b"") -> Reply:
        """Send one request, and return the response whatever its status is. Only a transport
        failure, a timeout or an oversized response raises :class:`RqliteError`."""
        try:
            with timeouts.fail_after(within), self.usage.request(changes=target != "/status"):
                # rqlited may have closed an idle connection already. So a GET that fails on one is
                # retried, and other methods always open a new connection.
                while self._idle and method == "GET":
                    reply = await self._exchange(self._idle.pop(), method, target, body, kept=True)
                    if reply is not None:
                        return reply
                reply = await self._exchange(
                    await self._connect(), method, target, body, kept=False
                )
                assert reply is not None
                return reply
        except trio.TooSlowError:
            raise RqliteError(
                f"no answer to {method} {target.partition('?')[0]} within {within:g} s"
            ) from None
        except (
            OSError,
            trio.BrokenResourceError,
            trio.ClosedResourceError,
            httptools.HttpParserError,
            httptools.HttpParserUpgrade,
        ) as error:
            raise RqliteError(f"{method} {target.partition('?')[0]}: {error!r}") from error

    async def _connect(self) -> trio.SocketStream:
        return await connect_locally(self._port, self.port_key)

    async def _exchange(
        self, stream: trio.SocketStream, method: str, target: str, body: bytes, *, kept: bool
    ) -> Reply | None:
        """Send a request on ``stream``, and read the response. Returns None if the stream is a
        reused connection (``kept``) that was dead before any byte of the response arrived."""
        head = (
            f"{method} {target} HTTP/1.1\r\nHost: {LOOPBACK}:{self._port}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
            f"Authorization: {authorization(self.password)}\r\n\r\n"
        )
        response = _Response()
        begun = False
        reusable = False
        try:
            await stream.send_all(head.encode() + body)
            while not response.complete:
                chunk = await stream.receive_some(_CHUNK)
                if not chunk:
                    raise trio.BrokenResourceError("rqlited closed the connection")
                begun = True
                response.parser.feed_data(chunk)
                if len(response.body) > _MAX_BODY_BYTES:
                    raise RqliteError(
                        f"answer to {method} {target[:60]} is longer than {_MAX_BODY_BYTES} bytes"
                    )
        except trio.BrokenResourceError:
            if kept and not begun:
                return None
            raise
        else:
            reusable = response.keep_alive
            return Reply(response.parser.get_status_code(), bytes(response.body))
        finally:
            if reusable and len(self._idle) < _MAX_IDLE_CONNECTIONS:
                self._idle.append(stream)
            else:
                stream.socket.close()
