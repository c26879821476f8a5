"""The real clients of local copies, each in a process of its own, and a proxy in front of them."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final

import apsw

from tests.examples.project import TOOLS

LIBSQL: Final = ("libsql",)
TURSO: Final = ("turso", "pyturso")
KINDS: Final = LIBSQL + TURSO
_HERE: Final = Path(__file__).parent


class ClientError(Exception):
    """An error that a client has given to its program."""


class Copy:
    """One client with the file ``path``. ``options`` are those of its constructor. Its methods raise
    :class:`ClientError`."""

    def __init__(self, kind: str, path: Path, url: str, token: str, **options: Any) -> None:
        self.kind = kind
        self.path = path
        if kind.startswith("py"):
            program = [sys.executable, "-P", _HERE / "python_copy.py"]
        else:
            # Unlike a file, this text finds the packages in the working directory.
            script = (_HERE / "copy.mjs").read_text()
            program = [TOOLS / "bin/node", "--input-type=module", "--eval", script, "copy.mjs"]
        self._process = subprocess.Popen(
            [*program, kind, path, url, token, json.dumps(options)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=TOOLS,
            env={"PATH": os.environ["PATH"]},
        )

    def _call(self, verb: str, text: str = "") -> Any:
        assert self._process.stdout is not None
        print(json.dumps([verb, text]), file=self._process.stdin, flush=True)
        line = next((line for line in self._process.stdout if line.startswith("{")), None)
        assert line is not None, f"{self.kind} has crashed in {verb}"
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(answer["error"])
        return answer["ok"]

    def open(self) -> None:
        self._call("open")

    def sync(self) -> None:
        self._call("sync")

    def push(self) -> None:
        self._call("push")

    def write(self, script: str) -> None:
        self._call("write", script)

    def rows(self, sql: str) -> list[list[Any]]:
        return self._call("rows", sql)

    def run(self, code: str) -> Any:
        """Run the body of an asynchronous JavaScript function, which sees ``db`` and ``kept``."""
        return self._call("run", code)

    def kill(self) -> None:
        with self._process:
            self._process.kill()

    def contents(self) -> bytes:
        """Return the bytes of all its files."""
        return b"".join(file.read_bytes() for file in self.path.parent.iterdir())

    def check_integrity(self) -> None:
        """Have plain SQLite check a copy of its files."""
        with tempfile.TemporaryDirectory() as directory:
            for ending in ("", "-wal"):
                if Path(f"{self.path}{ending}").exists():
                    shutil.copy(f"{self.path}{ending}", f"{directory}/db{ending}")
            db: Any = apsw.Connection(f"{directory}/db")
            with closing(db):
                db.create_scalar_function("libsql_vector_idx", lambda *_: None, deterministic=True)
                assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)], self.kind


class Proxy(ThreadingHTTPServer):
    """Passes each request to ``upstream`` on a new connection, and counts the responses' bytes."""

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), _Relay)
        self.upstream = upstream.removeprefix("http://")
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.downloaded = 0
        self.cut: Callable[[bytes], bytes] | None = None
        """Given the body of a response, returns what is sent of it before the connection ends."""

    def handle_error(self, *_: Any) -> None:
        """A client that is killed resets its connections."""


class _Relay(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Any

    def _body(self) -> bytes:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if "transfer-encoding" in self.headers:
            del self.headers["transfer-encoding"]
            while size := int(self.rfile.readline(), 16):
                body += self.rfile.read(size + 2)[:size]
            self.rfile.readline()
        return body

    def do_POST(self) -> None:
        with closing(http.client.HTTPConnection(self.server.upstream)) as upstream:
            upstream.request(self.command, self.path, self._body(), dict(self.headers))
            response = upstream.getresponse()
            body = response.read()
        self.server.downloaded += len(body)
        sent = body if self.server.cut is None else self.server.cut(body)
        is_cut = sent != body
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value)
        self.end_headers()
        if response.chunked:
            sent = b"%x\r\n%b\r\n" % (len(sent), sent)
            sent += b"" if is_cut else b"0\r\n\r\n"
        self.wfile.write(sent)
        self.close_connection |= is_cut

    def do_GET(self) -> None:
        self.do_POST()


@contextmanager
def proxy(upstream: str) -> Generator[Proxy]:
    with Proxy(upstream) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
