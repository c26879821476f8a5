"""HTTP/1.1 as both clients speak it: the head of a request, and the parser of a response.

This module does no I/O. :mod:`torpor.awaiting_transport` sends and receives the bytes.

The key is only sent to the gateways that the caller has named. So proxies from the environment and
redirects are not used.
"""

from __future__ import annotations

import functools
import io
import re
from types import SimpleNamespace
from typing import Any, Final, Literal
from urllib.parse import quote, urlsplit

import httptools
import orjson
from attrs import field, frozen

from torpor.calls import Call
from torpor.version import __version__

_KEY: Final = re.compile(r"[!-~]+")
_PORTS: Final = {"http": 80, "https": 443}


class NetworkError(Exception):
    """A request got no complete HTTP response. For example, the connection could not be made or has
    ended, the gateway did not respond in time, or what it sent is not HTTP."""


@frozen
class Address:
    """The parts of a gateway's URL."""

    host: str
    port: int
    tls: bool
    authority: str
    """The value of the header ``Host``."""
    prefix: str
    """The URL path under which a proxy serves the gateway, or an empty string. It is put before the
    path of each request."""


@functools.lru_cache(256)
def address_of(peer: str) -> Address:
    """Parse the URL of a gateway. Raises ValueError if it is malformed."""
    try:
        url = urlsplit(peer)
        host = (url.hostname or "").encode("idna").decode()
        if url.scheme not in _PORTS or not host:
            raise ValueError(peer)
        port = url.port
    except ValueError:
        raise ValueError(
            f"{peer!r} is not the address of a gateway: use http://host:port or https://host:port"
        ) from None
    authority = f"[{host}]" if ":" in host else host
    if port is None:
        port = _PORTS[url.scheme]
    else:
        authority += f":{port}"
    prefix = quote(url.path.rstrip("/"), safe="/%")
    return Address(host, port, url.scheme == "https", authority, prefix)


@frozen
class ClientHeaders:
    """The HTTP header lines that a client sends with every request. ``repr`` hides them, because
    they contain the API key."""

    lines: str = field(repr=False)


def client_headers(
    app: str | None,
    key: str,
    schema: int | Literal["any"] | None = None,
    *,
    ignore_blocks: bool = False,
) -> ClientHeaders:
    """Return the headers of all requests of a client. Raises ValueError for a key in the wrong
    format."""
    if not _KEY.fullmatch(key):
        raise ValueError("the key must consist of printable ASCII characters, without spaces")
    headers = {
        "authorization": f"Bearer {key}",
        "user-agent": f"torpor-python/{__version__}",
        "accept-encoding": "identity",  # Without this header, a proxy may compress a response.
    }
    if app is not None:
        headers["x-torpor-application"] = quote(app, safe="", errors="replace")
    if schema is not None:
        headers["x-torpor-schema"] = quote(str(schema))
    if ignore_blocks:
        headers["x-torpor-blocks"] = "ignore"
    return ClientHeaders("".join(f"{name}: {value}\r\n" for name, value in headers.items()))


def request_head(call: Call[Any], address: Address, headers: ClientHeaders) -> bytes:
    """Return the request line and the headers of a call, with the empty line that ends them."""
    head = f"{call.method} {address.prefix}{call.path} HTTP/1.1\r\nhost: {address.authority}\r\n"
    head += headers.lines
    if call.method == "POST":
        size = len(call.body) if call.upload is None else call.upload.size
        head += f"content-type: {call.kind}\r\ncontent-length: {size}\r\n"
    if call.idempotency_key is not None:
        head += f"idempotency-key: {call.idempotency_key}\r\n"
    if call.step_id is not None:
        head += f"x-torpor-step-id: {call.step_id}\r\n"
    if call.lock is not None:
        head += f"x-torpor-lock: {call.lock}\r\n"
    if call.cache is not None:
        head += f"x-torpor-cache: {orjson.dumps(call.cache).decode()}\r\n"
    if call.never_creates:
        head += "x-torpor-create: never\r\n"
    if call.database_id is not None:
        head += f"x-torpor-database-id: {call.database_id}\r\n"
    return f"{head}\r\n".encode()


class Response:
    """An incremental parser for one HTTP response, which holds what has arrived so far."""

    def __init__(self) -> None:
        self.status = 0
        """The final status, or 0 until all headers have arrived."""
        self.headers: dict[bytes, bytes] = {}
        """The response's headers, with their names in lower case."""
        self.parts: list[bytes] = []
        """The pieces of the body that have arrived, with any chunked transfer encoding removed."""
        self.complete = False
        self.keep_alive = False
        """Whether the connection can carry another request after this response."""
        self._fields: dict[bytes, bytes] = {}
        self._events: list[bytes | Literal["begin", "head", "end", "invalid"]] = []
        """What the parser has found since :meth:`_handle_events`. Bytes are a piece of a body."""
        # No callback runs Python code. A signal handler could raise inside it, and httptools would
        # replace that exception with its own.
        callbacks = SimpleNamespace(
            on_message_begin=functools.partial(self._events.append, "begin"),
            on_header=self._fields.__setitem__,
            on_headers_complete=functools.partial(self._events.append, "head"),
            on_body=self._events.append,
            on_message_complete=functools.partial(self._events.append, "end"),
        )
        self._parser = httptools.HttpResponseParser(callbacks)

    def feed(self, data: bytes) -> None:
        """Parse the next bytes from the connection. Empty ``data`` means that the connection has
        ended. Raises :class:`NetworkError` if the response is cut off or malformed."""
        if not data:
            # Only a body without any framing ends with its connection (RFC 9112, section 6.3).
            framed = b"content-length" in self.headers or b"transfer-encoding" in self.headers
            if framed or not self.status:
                raise NetworkError("the connection ended before the response was complete")
            self.complete = True
            self.keep_alive = False
        stream = io.BytesIO(data)
        # The parser keeps only the latest status, so it must not get beyond the end of a head
        # before that is handled. A head is therefore parsed line by line.
        while piece := stream.read() if self.status else stream.readline():
            try:
                self._parser.feed_data(piece)
            except httptools.HttpParserError, httptools.HttpParserUpgrade:
                self._events.append("invalid")
            if self._events:
                self._handle_events()

    def _handle_events(self) -> None:
        for event in self._events:
            if self.complete:  # More than the response has arrived.
                self.keep_alive = False
            elif isinstance(event, bytes):
                self.parts.append(event)
            elif event == "begin":
                self._fields.clear()
            elif event == "head" and (status := self._parser.get_status_code()) >= 200:
                # A lower status is that of an interim response, such as 100 Continue.
                self.status = status
                self.headers = {name.lower(): value for name, value in self._fields.items()}
                closes = b"close" in self.headers.get(b"connection", b"").lower()
                self.keep_alive = self._parser.get_http_version() == "1.1" and not closes
            elif event == "end":
                self.complete = self.status != 0
            elif event == "invalid":
                raise NetworkError(
                    "the response is not valid HTTP: check whether the address needs TLS"
                )
        self._events.clear()
