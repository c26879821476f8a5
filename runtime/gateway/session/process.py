"""The main loop of the sandbox that runs one application's SQL, one request at a time.

It can open only new temporary files, so it requests a database's files from the worker, which
passes read-only descriptors. It caches the most recently used connections.
"""

from __future__ import annotations

import socket
import sys
import time
from functools import partial
from typing import Final

import apsw
import msgspec

from runtime.gateway.sandbox import fork_server
from runtime.gateway.sandbox.framing import receive, send
from runtime.gateway.sandbox.limits import confine
from runtime.gateway.session.connection import Connection
from runtime.gateway.session.runner import Runner
from runtime.gateway.sql.messages import Limits, Reply, Run, encode
from runtime.pages.layout import Edits
from runtime.pages.snapshot import FilesReplaced

CONNECTIONS: Final = 32
IDLE_S: Final = 30.0
"""An unused connection is closed after this long: it may keep the files of a dropped database."""
_FILES: Final = 3
_decode: Final = msgspec.msgpack.Decoder(Run).decode


class _Sandbox:
    def __init__(self, channel: socket.socket, limits: Limits) -> None:
        self._channel, self._limits = channel, limits
        self._runners: dict[str, tuple[Runner, float]] = {}
        """By source, with the time of the last use. The most recent one is last."""

    def serve(self) -> None:
        """Until the worker closes the socket. An empty message ends the session."""
        source = ""
        while (message := receive(self._channel)) is not None:
            if message:
                run = _decode(message)
                source = run.source
                if run.requests:
                    send(self._channel, encode(self._run(run)))
                elif source in self._runners:
                    self._runners.pop(source)[0].close()
            elif source in self._runners:
                self._runners[source][0].reset()
            self._close_unused(source)

    def _run(self, run: Run) -> Reply:
        while True:
            runner, _ = self._runners.pop(run.source, (None, 0))
            if runner is None:
                if run.session == "resume":
                    sys.exit(1)  # its transaction is lost, which the worker has to notice
                send(self._channel, encode(Reply("files")))
                files = socket.recv_fds(self._channel, 1, _FILES)[1]
                runner = Runner(Connection(files, self._limits), self._limits, self._send_stage)
            try:
                reply = runner.run(run)
            except FilesReplaced:
                runner.close()
            else:
                self._runners[run.source] = runner, time.monotonic()
                return reply

    def _send_stage(self, edits: Edits) -> None:
        send(self._channel, encode(Reply("stage", stage=encode(edits))))

    def _close_unused(self, current: str) -> None:
        if current in self._runners and self._runners[current][0].broken:
            self._runners.pop(current)[0].close()
        while len(self._runners) > 1:
            source, (runner, used) = next(iter(self._runners.items()))
            if len(self._runners) <= CONNECTIONS and time.monotonic() < used + IDLE_S:
                return
            del self._runners[source]
            runner.close()


def _serve(channel: socket.socket, limits: Limits) -> None:
    # Seed SQLite's generator while /dev/urandom can still be opened. Otherwise it would have its
    # parent's state, or the time as its seed, and randomblob() could be guessed.
    apsw.randomness(0)
    apsw.randomness(1)
    confine(limits, given=_FILES * (CONNECTIONS + 1))
    _Sandbox(channel, limits).serve()


if __name__ == "__main__":
    given = msgspec.json.decode(sys.argv[1], type=Limits)
    sys.exit(fork_server.main(partial(_serve, limits=given)))
