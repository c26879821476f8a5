"""A proxy that makes the tests' S3 server behave as the vendors of clouds document.

A real bucket is far away, shares a link with limited bandwidth, answers some requests with 503, cuts
connections, and may have an object lock or objects that other programs have written.
"""

from __future__ import annotations

import http.client
import random
import re
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Literal, NamedTuple
from urllib.parse import unquote, urlsplit

_PIECE = 1 << 16
_FOREIGN = ("", ".DS_Store", "notes.txt~", "old/20270101T000000Z~0123456789abcdef.bak")
"""What consoles, file managers and people leave in a folder. The empty name stands for the folder."""


class Error(NamedTuple):
    """An error as AWS sends it."""

    status: int
    code: str
    message: str

    @property
    def body(self) -> bytes:
        return (
            f'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>{self.code}</Code>'
            f"<Message>{self.message}</Message><RequestId>0123456789ABCDEF</RequestId>"
            f"<HostId>{'A' * 76}</HostId></Error>"
        ).encode()


SLOW_DOWN = Error(503, "SlowDown", "Please reduce your request rate.")
DENIED = Error(403, "AccessDenied", "Access Denied")
_NO_CHECKSUM = Error(
    400,
    "InvalidRequest",
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object "
    "Lock parameters",
)
_LOCKED = Error(409, "ObjectLockedByBucketPolicy", "The object is locked by the bucket policy.")


class Request(NamedTuple):
    """``kind`` is ``LIST`` for a listing of objects, and otherwise the HTTP method."""

    kind: str
    key: str
    query: str


class Link:
    """One direction of a link, which all connections share. ``rate`` is in bytes a second, or 0 for
    no limit. ``carried`` counts the bytes of the bodies."""

    def __init__(self) -> None:
        self.rate = 0.0
        self.carried = 0
        self._free_at = 0.0
        self._lock = threading.Lock()

    def carry(self, size: int) -> None:
        with self._lock:
            self.carried += size
            if not self.rate:
                return
            # A sleep ends a little late, which must not lower the rate.
            self._free_at = max(self._free_at, time.monotonic() - 0.02) + size / self.rate
            free_at = self._free_at
        time.sleep(max(0, free_at - time.monotonic()))


class Cloud(ThreadingHTTPServer):
    """Passes requests on to the S3 server at the loopback port ``upstream``. The attributes that
    :meth:`reset` sets may be changed at any time."""

    request_queue_size = 512

    def __init__(self, upstream: int, host: str = "127.0.0.1") -> None:
        super().__init__((host, 0), _Handler)
        self.upstream = upstream
        self.endpoint = f"http://{host}:{self.server_port}"
        self.chance = random.Random(0)
        self._delayed: set[int] = set()
        self.reset()

    def reset(self, *, latency: float = 0.0, throttled: float = 0.0, cut: float = 0.0) -> None:
        self.latency = latency
        """The seconds by which each response is delayed."""
        self.throttled = throttled
        """The share of the requests that get 503."""
        self.cut = cut
        """The share of the requests that take effect, but lose their connection in the response."""
        self.lock: Literal["", "aws", "r2"] = ""
        """AWS's object lock rejects an upload without a checksum, and R2's rejects deletions."""
        self.lists_foreign_objects = False
        self.rule: Callable[[Request], Error | None] = lambda _request: None
        """Is called for each request, and may return an error in place of the server's response."""
        self.up = Link()
        self.down = Link()
        self.served = Counter[Request]()
        """The requests that have reached the server."""
        self.most_at_once = 0
        """The most requests that have waited for the latency together."""
        self._busy_until = 0.0

    def misbehave(self) -> None:
        """Show every habit that a backup has to put up with, and a latency that a test can afford."""
        self.reset(latency=0.02, throttled=0.05, cut=0.01)
        self.lock = "aws"
        self.lists_foreign_objects = True

    def delay(self) -> None:
        self._delayed.add(threading.get_ident())
        self.most_at_once = max(self.most_at_once, len(self._delayed))
        time.sleep(self.latency)
        self._delayed.remove(threading.get_ident())

    def slow_down(self, seconds: float) -> None:
        """Answer every request with 503 for this long."""
        self._busy_until = time.monotonic() + seconds

    def rejection(self, request: Request, headers: list[str]) -> Error | None:
        if error := self.rule(request):
            return error
        if time.monotonic() < self._busy_until or self.chance.random() < self.throttled:
            return SLOW_DOWN
        has_checksum = any(name.startswith(("content-md5", "x-amz-checksum-")) for name in headers)
        if self.lock == "aws" and request.kind == "PUT" and not has_checksum:
            return _NO_CHECKSUM
        return _LOCKED if self.lock == "r2" and request.kind == "DELETE" else None

    def handle_error(self, request: object, client_address: object) -> None:
        """A client that was killed, or that has given up, is no error of the proxy."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Cloud

    def setup(self) -> None:
        super().setup()
        self._upstream = http.client.HTTPConnection("127.0.0.1", self.server.upstream)

    def finish(self) -> None:
        self._upstream.close()
        super().finish()

    def log_message(self, format: str, *args: object) -> None:
        pass

    def _serve(self) -> None:
        cloud = self.server
        body = self._receive()
        url = urlsplit(self.path)
        kind = "LIST" if "list-type" in url.query else self.command
        request = Request(kind, unquote(url.path), unquote(url.query))
        cloud.delay()
        if error := cloud.rejection(request, [name.lower() for name in self.headers]):
            self._send(error.status, [], error.body)
            return
        cloud.served[request] += 1
        self._upstream.request(self.command, self.path, body, dict(self.headers))
        response = self._upstream.getresponse()
        body = response.read()
        if kind == "LIST" and cloud.lists_foreign_objects:
            body = _with_foreign_objects(body)
        self._send(response.status, response.getheaders(), body)

    do_GET = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815

    def _receive(self) -> bytes:
        size = int(self.headers.get("content-length", 0))
        body = bytearray()
        while len(body) < size:
            if not (piece := self.rfile.read(min(size - len(body), _PIECE))):
                raise ConnectionError
            self.server.up.carry(len(piece))
            body += piece
        return bytes(body)

    def _send(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        is_cut = self.server.chance.random() < self.server.cut
        if body or not is_cut:
            self.send_response_only(status)
            for name, value in headers:
                if name.lower() not in ("transfer-encoding", "connection", "content-length"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
        sent = memoryview(body)[: len(body) // 2 if is_cut else None]
        for at in range(0, len(sent), _PIECE):
            self.server.down.carry(len(sent[at : at + _PIECE]))
            self.wfile.write(sent[at : at + _PIECE])
        if is_cut:
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.close_connection = True


def _with_foreign_objects(listing: bytes) -> bytes:
    """Add them to the listing, because SeaweedFS cannot store an object that is named as a folder."""
    if (folder := re.search(rb"<Prefix>([^<]+)</Prefix>", listing)) is None:
        return listing
    entry = b"<Contents><Key>%b%b</Key><LastModified>2027-01-01T00:00:00Z</LastModified><Size>0</Size></Contents>"
    entries = b"".join(entry % (folder[1], name.encode()) for name in _FOREIGN)
    return listing.replace(b"</IsTruncated>", b"</IsTruncated>" + entries, 1)


@contextmanager
def running(cloud: Cloud) -> Generator[Cloud]:
    with cloud:
        threading.Thread(target=cloud.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield cloud
        finally:
            cloud.shutdown()
