"""Hrana over HTTP: finds the database of a request, and serves pipelines and cursors.

A client names its database in the path (``/db/NAME/``), in the first label of its host name, or in
the header ``x-namespace``. A token for one database needs none of these. Its key or token names the
application.

An error of a statement is part of a response with status 200. Any other status ends the stream.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import islice
from typing import Final
from urllib.parse import quote, urlencode

import msgspec
import orjson
from msgspec import Raw, Struct

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import JSON, ByName, Call, Caller, checked
from runtime.common.requests.problems import ApiError
from runtime.gateway.api.endpoint import Endpoint, begin_call, error_headers
from runtime.gateway.api.hrana import baton, legacy, messages
from runtime.gateway.api.hrana.messages import Error, decode, violation
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.hrana.stream import Stream, Texts, cursor_entries
from runtime.gateway.callers.authentication import Callers, check_application, presented
from runtime.gateway.callers.scheduler import ANONYMOUS, SMALL
from runtime.gateway.edge.exchange import ClientRequest, Exchange, Handler, continues

SOCKET: Final = "/db/NAME/"
_UPLOAD: Final = "v1/upload"
_DUMP: Final = "dump"
"""``_UPLOAD`` is the path of Turso's import into an empty database, and ``_DUMP`` that of its
export as SQL. They are not a part of Hrana, but have the same base URL."""
PULL: Final = "pull-updates"
HELLO: Final = "wal_log.ReplicationLog/Hello"
FRAMES: Final = "wal_log.ReplicationLog/BatchLogEntries"
DESCRIBE: Final = "proxy.Proxy/Describe"
EXECUTE: Final = "proxy.Proxy/Execute"
"""``PULL`` to ``EXECUTE`` are the paths that the clients of local copies request
(:mod:`runtime.gateway.api.copies`), relative to a database's base URL."""
GRPC: Final = "application/grpc-web+proto"
_INFO: Final = "info"
_OPERATIONS: Final = (
    *("v2/pipeline", "v3/pipeline", "v3/cursor", "v1/execute", "v1/batch"),
    *(_UPLOAD, _DUMP, _INFO, PULL, HELLO, FRAMES, DESCRIBE, EXECUTE),
)
PATHS: Final = frozenset(SOCKET + operation for operation in ("", *_OPERATIONS))
"""The paths as logs and metrics show them, with ``NAME`` in place of the database's name."""
_PROBES: Final = ("v2", "v3", "health", "version")
_FRAME_LOG: Final = r"(?:sync|export)/.*"
"""A pattern for the paths of libSQL's offline sync protocol, which Torpor rejects. That protocol
counts WAL frames, and begins with ``GET info``."""
_KNOWN: Final = "|".join(map(re.escape, (*_OPERATIONS, *_PROBES)))
_PATH: Final = re.compile(
    rf"/(?:(?P<unnamed>db/)?(?P<known>{_KNOWN})|(?P<other>v3-protobuf(?:/.*)?|{_FRAME_LOG})"
    r"|db/(?P<name>[^/]+)(?:/++(?P<below>.*))?|)"
)
_NO_FRAME_LOG: Final = (
    "Torpor does not support libSQL's offline mode, or sync_url in Python's libsql: read from an "
    "embedded replica of @libsql/client or a copy of pyturso, and write with a remote client"
)
_NO_NAME: Final = "name a database in the URL, with the last slash: https://HOST/db/NAME/"
_STORED_SQL_REQUESTS: Final = (messages.StoreSql, messages.CloseSql)
_EXECUTING_REQUESTS: Final = (messages.Execute, messages.Batch, messages.Script)
_ENTRIES: Final = 2_000
"""The response to a cursor request is written in chunks of this many entries (lines of JSON)."""


class _Pipeline(Struct):
    requests: list[messages.StreamRequest | messages.StoreSql | messages.CloseSql | messages.Close]
    baton: str | None = None


class _Cursor(Struct):
    batch: messages.Steps
    baton: str | None = None


class _Execute(Struct):
    stmt: messages.Stmt


class _Response(Struct):
    result: Raw


_PIPELINE: Final = msgspec.json.Decoder(_Pipeline)
_CURSOR: Final = msgspec.json.Decoder(_Cursor)
_EXECUTE: Final = msgspec.json.Decoder(_Execute)


def serves(method: str, path: str) -> bool:
    """Whether a request belongs to libSQL's protocols."""
    return method == "POST" if path == "/" else _PATH.fullmatch(path) is not None


def database_of(in_path: str | None, headers: ByName, domain: str) -> str:
    """Return the database name from a request's path, its header ``x-namespace``, or its host name
    below ``domain``. Returns an empty string if none of them names one. Raises :class:`ApiError` if
    they name different databases."""
    names = {in_path or "", headers.get(b"x-namespace", b"").decode("latin-1")}
    if domain:
        host = headers.get(b"host", b"").decode("latin-1").partition(":")[0].lower().rstrip(".")
        if host.partition(".")[2] == domain:
            names.add(host.partition(".")[0])
    names.discard("")
    if len(names) > 1:
        raise violation("the path, the host and x-namespace name different databases")
    return names.pop() if names else ""


def only_database(caller: Caller) -> str:
    """Return the database for a request that names none, which is the only one that its key or
    token opens. Raises :class:`ApiError`."""
    if "*" in caller.databases:
        raise ApiError("not-found", _NO_NAME)
    return caller.databases


def call_of(request: ClientRequest, message: bytes, config: WorkerConfig) -> Call:
    """Create the call for one message of an authenticated client. The call is marked as a write, so
    that an unexpected exception is reported as "may have committed". Each run of statements then
    sets ``writes`` for itself."""
    timeout_s = max(config.transaction_timeout_s, config.query_timeout_s)
    return begin_call(request, "", message, timeout_s, writes=True)


class Http:
    """Serves libSQL's HTTP endpoints in one worker. ``copies`` has the handlers for the sync
    requests of local copies, by path."""

    def __init__(
        self,
        runs: Runs,
        callers: Callers,
        upload: Endpoint,
        dump: Endpoint,
        copies: Mapping[str, Handler],
    ) -> None:
        self._copies = copies
        self._transfers = {_UPLOAD: upload, _DUMP: dump}
        self._runs = runs
        self._config = runs.config
        self._callers = callers

    async def identify(self, exchange: Exchange) -> tuple[Caller, Handler]:
        """Return the caller and the handler of a request whose path :func:`serves` accepts. Raises
        :class:`ApiError`."""
        match = _PATH.fullmatch(exchange.path)
        assert match is not None
        operation = match["known"] or match["other"] or match["below"] or ""
        headers = exchange.headers
        if operation not in _OPERATIONS and re.fullmatch(_FRAME_LOG, operation):
            raise ApiError("not-found", _NO_FRAME_LOG)
        if operation in self._copies and b"x-authorization" in headers:
            headers = {**headers, b"authorization": headers[b"x-authorization"]}
        # Clients send these probes without their token.
        if operation in _PROBES:
            return Caller(ANONYMOUS), legacy.version if operation == "version" else _supported
        if operation not in _OPERATIONS and (operation or exchange.method != "POST"):
            detail = "this is Hrana in JSON: use a libSQL client, or POST to v2/pipeline"
            raise ApiError("not-found", detail)
        caller = await self._callers.of(headers)
        check_application(headers, caller)
        exchange.path = SOCKET + operation
        # The client's URL lacks the last slash, so resolving the relative path has replaced NAME.
        if match["unnamed"]:
            raise ApiError("not-found", _NO_NAME)
        named = database_of(match["name"], headers, self._config.domain)
        exchange.database = named or only_database(caller)
        method = "GET" if operation in (_DUMP, _INFO) else "POST"
        if exchange.method != method:
            raise ApiError("method-not-allowed", f"allowed: {method}", headers=(("allow", method),))
        if operation == _INFO:
            return caller, _info
        if operation in self._copies:
            return caller, self._copies[operation]
        if operation in self._transfers:
            exchange.query = urlencode({"database": exchange.database}).encode()
            return caller, self._transfers[operation].answer
        exchange.in_transaction = exchange.more_body or continues(exchange.body) is not None
        return caller, self._answer

    async def _answer(self, exchange: Exchange) -> None:
        config = self._config
        operation = exchange.path.removeprefix(SOCKET)
        body = await exchange.read_all(config.body_bytes)
        call = call_of(exchange, body, config)
        name = checked(call, exchange.database)
        credential = presented(exchange.headers)
        await self._runs.scheduler.yield_if_large(call.ticket.tenant, body)

        def open_stream(client_baton: str | None) -> tuple[Stream, Texts]:
            saved, texts = baton.read(credential, name, client_baton)
            stream = Stream(self._runs, name, int(operation[1]), saved)
            stream.receive(call)
            return stream, texts

        async def response_start(stream: Stream, texts: Texts, *, closed: bool = False) -> bytes:
            if exchange.disconnected:
                # Only this response's baton could continue the stream, or end its session.
                await stream.close()
            saved = None if closed else stream.saved
            written = b'"%b"' % baton.write(credential, name, saved, texts) if saved else b"null"
            return b'{"baton":%b,"base_url":null' % written

        try:
            if not operation:
                answer = await legacy.answer(self._runs, call, name)
            elif operation.endswith("pipeline"):
                pipeline = decode(_PIPELINE, body)
                stream, texts = open_stream(pipeline.baton)
                results, closed = await self._pipeline(call, pipeline, stream, texts)
                answer = b'%b,"results":[%b]}' % (
                    await response_start(stream, texts, closed=closed),
                    b",".join(results),
                )
            elif operation.endswith("cursor"):
                cursor = decode(_CURSOR, body)
                stream, texts = open_stream(cursor.baton)
                request = messages.Batch(cursor.batch)
                texts.resolve(request, config.body_bytes)
                # The baton is the first line of the response, but depends on the outcome. So the
                # whole batch runs before anything is sent.
                entries = await cursor_entries(stream, request)
                lines = [await response_start(stream, texts) + b"}", *islice(entries, _ENTRIES)]
                exchange.begin(200, "application/x-ndjson")
                while lines:
                    piece, lines = b"\n".join([*lines, b""]), [*islice(entries, _ENTRIES)]
                    await exchange.write(piece, last=not lines)
                    await self._runs.scheduler.yield_if_large(call.ticket.tenant, piece)
                return
            else:
                answer = await self._version_1(operation, body, open_stream(None)[0])
        except Error as error:
            await exchange.respond(error.json(), JSON, 400)
        else:
            await exchange.respond(answer)

    async def _pipeline(
        self, call: Call, pipeline: _Pipeline, stream: Stream, texts: Texts
    ) -> tuple[list[bytes], bool]:
        """Run a pipeline. Return the result of each request, and whether the stream was closed."""
        # Everything is checked first, so that a broken pipeline has no effect.
        results: list[bytes] = []
        bytes_left = self._config.body_bytes
        closed = False
        scheduler = self._runs.scheduler
        large = len(call.body) > SMALL
        last_with_sql = 0  # The index of the last request that runs statements.
        for n, request in enumerate(pipeline.requests):
            if large:
                await scheduler.yield_if_large(call.ticket.tenant, call.body)
            if closed:
                raise violation("a request follows the close of its stream")
            closed = isinstance(request, messages.Close)
            results.append(b"")
            if isinstance(request, _STORED_SQL_REQUESTS):
                try:
                    results[-1] = _ok(texts.apply(request))
                except Error as error:
                    results[-1] = _failed(error)
            elif not isinstance(request, messages.Close):
                bytes_left -= texts.resolve(request, bytes_left)
                last_with_sql = n if isinstance(request, _EXECUTING_REQUESTS) else last_with_sql
        for n, request in enumerate(pipeline.requests):
            if large:
                await scheduler.yield_if_large(call.ticket.tenant, call.body)
            stream.closing = closed and n == last_with_sql
            if isinstance(request, messages.Close):
                await stream.close()
                results[n] = _ok(b'{"type":"close"}')
            elif not isinstance(request, _STORED_SQL_REQUESTS):
                try:
                    results[n] = _ok(await stream.answer(request))
                except Error as error:
                    results[n] = _failed(error)
        return results, closed

    async def _version_1(self, operation: str, body: bytes, stream: Stream) -> bytes:
        """Answer a request of Hrana version 1, which runs on a stream of its own. Raises
        :class:`Error`."""
        request: messages.StreamRequest
        if operation.endswith("execute"):
            request = messages.Execute(decode(_EXECUTE, body).stmt)
        else:
            request = messages.Batch(decode(_CURSOR, body).batch)
        Texts({}).resolve(request, self._config.body_bytes)
        stream.closing = True
        try:
            response = await stream.answer(request)
        finally:
            await stream.close()
        return msgspec.json.encode(msgspec.json.decode(response, type=_Response))


def _ok(response: bytes) -> bytes:
    return b'{"type":"ok","response":%b}' % response


def _failed(error: Error) -> bytes:
    return b'{"type":"error","error":%b}' % error.json()


async def _supported(exchange: Exchange) -> None:
    await exchange.respond(b"Hrana over HTTP is supported\n", "text/plain")


async def send_error(exchange: Exchange, problem: ApiError) -> None:
    """Send an error that ends the stream. Some clients show ``message``, others ``error``."""
    error = messages.error_of(problem)
    if exchange.headers.get(b"content-type", b"").startswith(b"application/grpc"):
        # The status 2 is UNKNOWN. After some others, the client would hide the message.
        status = (b"grpc-status", b"2"), (b"grpc-message", quote(error.message, " :,").encode())
        await exchange.respond(b"", GRPC, 200, status)
        return
    body = orjson.dumps({"message": error.message, "code": error.code, "error": error.message})
    await exchange.respond(body, JSON, problem.status, error_headers(problem))


async def _info(exchange: Exchange) -> None:
    """Answer ``GET info`` with 404, which rejects libSQL's offline sync protocol, and makes an
    embedded replica go on with gRPC. A wrong credential gets 401 here, because the client would
    report any error in gRPC as a timeout."""
    if not exchange.caller.opens(exchange.database):
        raise ApiError("unauthorized", "this key or token is for another database")
    raise ApiError("not-found", _NO_FRAME_LOG)
