"""Hrana over HTTP: finds the database of a request, and serves pipelines and cursors.

A client names its database in the path (``/db/NAME/``), in the first label of its host name, or in
the header ``x-namespace``. Its key or token names the application.

An error of a statement is part of a response with status 200. Any other status ends the stream.
"""

from __future__ import annotations

import re
from collections.abc import Generator
from contextlib import contextmanager
from itertools import islice
from typing import Final
from urllib.parse import urlencode

import msgspec
import orjson
from attrs import evolve
from msgspec import Raw, Struct

from runtime.gateway.api.endpoint import (
    CALL,
    CALLER,
    CLOCK,
    GIVEN,
    REQUEST,
    Application,
    Endpoint,
    Receive,
    Scope,
    Send,
    body_of_request,
    error_headers,
    respond,
)
from runtime.gateway.api.hrana import baton, messages
from runtime.gateway.api.hrana.messages import Error, decode, violation
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.hrana.stream import Saved, Stream, Texts, cursor_entries
from runtime.gateway.callers.authentication import Callers, check_application, presented
from runtime.gateway.callers.scheduler import ANONYMOUS
from runtime.gateway.calls import JSON, ByName, Call, Caller, checked
from runtime.gateway.problems import ApiError
from runtime.gateway.worker_config import WorkerConfig

SOCKET: Final = "/db/NAME/"
_UPLOAD: Final = "v1/upload"
"""Not Hrana: Turso's import into an empty database, which is at the same address."""
_OPERATIONS: Final = ("v2/pipeline", "v3/pipeline", "v3/cursor", "v1/execute", "v1/batch", _UPLOAD)
PATHS: Final = frozenset(SOCKET + one for one in ("", *_OPERATIONS))
"""What logs and metrics show in place of the paths."""
_PROBES: Final = ("v2", "v3", "health")
_REPLICATION: Final = r"info|pull-updates|(?:sync|export|wal_log\.ReplicationLog|proxy\.Proxy)/.*"
_KNOWN: Final = "|".join((*_OPERATIONS, *_PROBES))
_PATH: Final = re.compile(
    rf"/(?:(?P<unnamed>db/)?(?P<known>{_KNOWN})|(?P<other>v3-protobuf(?:/.*)?|{_REPLICATION})"
    r"|db/(?P<name>[^/]+)(?:/++(?P<below>.*))?)"
)
_NO_REPLICAS: Final = (
    "embedded replicas (syncUrl) are not supported by Torpor: use its URL as the url"
)
_NO_NAME: Final = "name a database in the URL, with the last slash: https://HOST/db/NAME/"
_NAME: Final = "torpor.database"
_ENTRIES: Final = 2_000
"""A cursor sends this many entries at a time."""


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


def serves(path: str) -> bool:
    """Whether a path belongs to Hrana."""
    return _PATH.fullmatch(path) is not None


def database_of(in_path: str | None, headers: ByName, domain: str) -> str:
    """The name of the database that a request is for. Raises :class:`ApiError`."""
    names = {in_path, headers.get(b"x-namespace", b"").decode("latin-1")}
    host = headers.get(b"host", b"").decode("latin-1").partition(":")[0].lower().rstrip(".")
    if domain and host.partition(".")[2] == domain:
        names.add(host.partition(".")[0])
    found = {name for name in names if name}
    if len(found) > 1:
        raise violation("the path, the host and x-namespace name different databases")
    if not found:
        raise ApiError("not-found", _NO_NAME)
    return found.pop()


def call_of(scope: Scope, message: bytes, config: WorkerConfig) -> Call:
    """The call for one message of a client, whose caller is known."""
    timeout_s = max(config.transaction_timeout_s, config.query_timeout_s)
    deadline = scope[CLOCK]() + timeout_s
    call = Call(scope[CALLER], scope[REQUEST], "", message, timeout_s, deadline)
    scope[CALL] = call.with_headers(scope[GIVEN])
    return scope[CALL]


@contextmanager
def doubt_after_a_bug(call: Call) -> Generator[None]:
    """An unexpected exception may come after a write, and its client has to know that."""
    try:
        yield
    except (Error, ApiError):
        raise
    except Exception:
        call.doubt.exists = True
        raise


class Http:
    """The endpoints of one worker."""

    def __init__(self, runs: Runs, callers: Callers, imports: Endpoint) -> None:
        self._upload = evolve(imports, scope="write")
        self._runs, self._config, self._callers = runs, runs.config, callers

    async def identify(self, scope: Scope) -> tuple[Caller, Application]:
        """The caller of a request at a path that :func:`serves` accepts, and what answers it.
        Raises :class:`ApiError`."""
        found = _PATH.fullmatch(scope["path"])
        assert found is not None
        operation = found["known"] or found["other"] or found["below"] or ""
        headers = scope[GIVEN]
        if operation == "info":
            return Caller(ANONYMOUS), _replica_info
        if operation not in _OPERATIONS and re.fullmatch(_REPLICATION, operation):
            return Caller(ANONYMOUS), _no_replicas
        if operation in _PROBES:  # clients ask without their token
            return Caller(ANONYMOUS), _supported
        if operation not in _OPERATIONS:
            detail = "this is Hrana in JSON: use a libSQL client, or POST to v2/pipeline"
            raise ApiError("not-found", detail)
        caller = await self._callers.of(headers)
        check_application(headers, caller)
        scope["path"] = SOCKET + operation
        if found["unnamed"]:  # relative to /db/NAME, the client has replaced NAME
            raise ApiError("not-found", _NO_NAME)
        scope[_NAME] = database_of(found["name"], headers, self._config.domain)
        if scope["method"] != "POST":
            raise ApiError("method-not-allowed", "allowed: POST", headers=(("allow", "POST"),))
        if operation == _UPLOAD:
            scope["query_string"] = urlencode({"database": scope[_NAME]}).encode()
            return caller, self._upload
        return caller, self._answer

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        body = await body_of_request(receive, self._config.body_bytes, scope=scope)
        call = call_of(scope, body, self._config)
        with doubt_after_a_bug(call):
            await self._respond(call, scope, send)

    async def _respond(self, call: Call, scope: Scope, send: Send) -> None:
        config, operation, body = self._config, scope["path"].removeprefix(SOCKET), call.body
        name, credential = checked(call, scope[_NAME]), presented(scope[GIVEN])
        await self._runs.scheduler.yield_if_large(call.app, body)
        request_id = (b"x-request-id", call.request_id.encode())

        def opened(given: str | None) -> tuple[Stream, Texts]:
            saved, texts = baton.read(credential, name, given)
            stream = Stream(self._runs, name, int(operation[1]), saved)
            stream.receive(call)
            return stream, texts

        def head(saved: Saved | None, texts: Texts) -> bytes:
            written = b'"%b"' % baton.write(credential, name, saved, texts) if saved else b"null"
            return b'{"baton":%b,"base_url":null' % written

        try:
            if operation.endswith("pipeline"):
                pipeline = decode(_PIPELINE, body)
                stream, texts = opened(pipeline.baton)
                results, closed = await self._pipeline(call, pipeline, stream, texts)
                answer = b'%b,"results":[%b]}' % (
                    head(None if closed else stream.saved, texts),
                    b",".join(results),
                )
            elif operation.endswith("cursor"):
                cursor = decode(_CURSOR, body)
                stream, texts = opened(cursor.baton)
                request = messages.Batch(cursor.batch)
                texts.resolve(request, config.body_bytes)
                # The baton comes first, and depends on the outcome. So the batch runs before it.
                entries = await cursor_entries(stream, request)
                headers = [(b"content-type", b"application/x-ndjson"), request_id]
                await send({"type": "http.response.start", "status": 200, "headers": headers})
                lines = [head(stream.saved, texts) + b"}", *islice(entries, _ENTRIES)]
                while lines:
                    piece, lines = b"\n".join([*lines, b""]), [*islice(entries, _ENTRIES)]
                    await send(
                        {"type": "http.response.body", "body": piece, "more_body": bool(lines)}
                    )
                    await self._runs.scheduler.yield_if_large(call.app, piece)
                return
            else:
                answer = await self._version_1(operation, body, opened(None)[0])
        except Error as error:
            await respond(send, 400, JSON, error.json(), [request_id])

        else:
            await respond(send, 200, JSON, answer, [request_id])

    async def _pipeline(
        self, call: Call, pipeline: _Pipeline, stream: Stream, texts: Texts
    ) -> tuple[list[bytes], bool]:
        """The result of each request, and whether the stream is closed."""
        # Everything is checked first, so that a broken pipeline has no effect.
        results: list[bytes] = []
        left, closed = self._config.body_bytes, False
        for request in pipeline.requests:
            await self._runs.scheduler.yield_if_large(call.app, call.body)
            if closed:
                raise violation("a request follows the close of its stream")
            closed = isinstance(request, messages.Close)
            results.append(b"")
            if isinstance(request, messages.StoreSql | messages.CloseSql):
                try:
                    results[-1] = _ok(texts.apply(request))
                except Error as error:
                    results[-1] = _failed(error)
            elif not isinstance(request, messages.Close):
                left -= texts.resolve(request, left)
        running = messages.Execute | messages.Batch | messages.Script
        last = max(
            (n for n, r in enumerate(pipeline.requests) if isinstance(r, running)), default=0
        )
        for n, request in enumerate(pipeline.requests):
            await self._runs.scheduler.yield_if_large(call.app, call.body)
            stream.closing = closed and n == last
            if isinstance(request, messages.Close):
                await stream.close()
                results[n] = _ok(b'{"type":"close"}')
            elif not isinstance(request, messages.StoreSql | messages.CloseSql):
                try:
                    results[n] = _ok(await stream.answer(request))
                except Error as error:
                    results[n] = _failed(error)
        return results, closed

    async def _version_1(self, operation: str, body: bytes, stream: Stream) -> bytes:
        """One request on a stream of its own. Raises :class:`Error`."""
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


async def _supported(_scope: Scope, _receive: Receive, send: Send) -> None:
    await respond(send, 200, "text/plain", b"Hrana over HTTP is supported\n", [])


async def _replica_info(_scope: Scope, _receive: Receive, send: Send) -> None:
    """After an error here, an embedded replica tries gRPC, and reports any error of that as a
    timeout. After a success it requests ``export``, and shows the error that it gets there."""
    await respond(send, 200, JSON, b'{"current_generation":1}', [])


async def _no_replicas(scope: Scope, _receive: Receive, send: Send) -> None:
    kind = scope[GIVEN].get(b"content-type", b"")
    if not kind.startswith(b"application/grpc"):
        raise ApiError("not-found", _NO_REPLICAS)
    unimplemented = [(b"grpc-status", b"12"), (b"grpc-message", _NO_REPLICAS.encode())]
    await respond(send, 200, "application/grpc-web+proto", b"", unimplemented)


async def send_error(problem: ApiError, request_id: str, send: Send) -> None:
    """Send an error that ends the stream. Some clients show ``message``, others ``error``."""
    error = messages.error_of(problem)
    body = orjson.dumps({"message": error.message, "code": error.code, "error": error.message})
    await respond(send, problem.status, JSON, body, error_headers(problem, request_id))
