"""Serves the files of the web console, ``runtime/console/``, below ``/console/`` (R67).

They need no key, and hold no data. The page calls the same API as any client, with the viewer's own
key, so it has no rights of its own. The page shows names and values that tenants have written,
which may be hostile. So its content security policy lets no string become markup or code, and lets
nothing be sent to another site."""

from __future__ import annotations

import gzip
import hashlib
from functools import cached_property
from pathlib import Path
from typing import Final

from runtime.common.requests.problems import ApiError
from runtime.gateway.edge.exchange import Exchange, Handler

PREFIX: Final = "/console/"
FILES: Final = Path(__file__).parents[2] / "console"
_TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".txt": "text/plain; charset=utf-8",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}
_POLICY: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; img-src 'self'; "
    b"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS: Final = (
    (b"content-security-policy", _POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cache-control", b"no-cache"),  # a browser revalidates, so it sees an upgrade at once
    (b"vary", b"accept-encoding"),
)


def pages() -> dict[str, Handler]:
    """Return the handler for each path. The table is built in advance, so the path of a request is
    never looked up on the disk."""
    paths = (path for path in FILES.rglob("*") if path.suffix in _TYPES)
    files = {PREFIX + path.relative_to(FILES).as_posix(): _File(path) for path in paths}
    return {**files, PREFIX: files[f"{PREFIX}index.html"], PREFIX.rstrip("/"): _redirect}


async def _redirect(exchange: Exchange) -> None:
    await exchange.respond(b"", "text/plain", 302, ((b"location", b"console/"),))


class _File:
    """The handler for one file of the console. The file is read when it is first requested."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @cached_property
    def _contents(self) -> tuple[bytes, bytes, bytes]:
        """The file's bytes, the same bytes compressed with gzip, and its ETag."""
        body = self._path.read_bytes()
        tag = b'W/"%b"' % hashlib.sha256(body).hexdigest()[:32].encode()
        return body, gzip.compress(body, 3, mtime=0), tag

    async def __call__(self, exchange: Exchange) -> None:
        if exchange.method != "GET":
            raise ApiError(
                "method-not-allowed", "this path accepts only GET", headers=(("allow", "GET"),)
            )
        body, packed, tag = self._contents
        headers = (*_HEADERS, (b"etag", tag))
        if exchange.headers.get(b"if-none-match") == tag:
            await exchange.respond(b"", "", 304, headers)
            return
        if b"gzip" in exchange.headers.get(b"accept-encoding", b""):
            body, headers = packed, (*headers, (b"content-encoding", b"gzip"))
        await exchange.respond(body, _TYPES[self._path.suffix], 200, headers)
