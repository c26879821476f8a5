"""Reloads the gateway's certificate for clients when its files change.

A pair of certificate and key is used only after it was validated as a whole. While the files are
invalid, the last good pair stays in use, and the log and ``torpor status`` report it.

A renewal writes two files in sequence, or changes symlinks. So the files are polled once a second,
and read once they are stable. Polling also works behind symlinks and on network file systems.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog
import trio
from cryptography import x509

from runtime.common.machine import clock, threads
from runtime.common.settings import tls_pair
from runtime.common.settings.tls_pair import InvalidPair, Pair

POLL_S: Final = 1.0
_SOON: Final = dt.timedelta(days=14)
_AGAIN_S: Final = 86400.0
"""Time between two warnings that a certificate ends soon."""

log = structlog.stdlib.get_logger("gateway")

_Signature = tuple[tuple[int, int, int] | None, ...]


class PublicTls:
    """The certificate and key in two files. Raises :class:`InvalidPair` when they cannot be used at
    the start."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self._files = (certificate, key)
        self._seen = self._signature()
        self.pair: Pair = tls_pair.read(certificate, key)
        self.problem = ""
        """Why the pair in use is not the one in the files; empty when it is."""

    @property
    def ends(self) -> dt.datetime:
        """When the certificate stops being valid."""
        return x509.load_pem_x509_certificate(self.pair.certificate).not_valid_after_utc

    async def monitor(self, changed: Callable[[Pair], None]) -> None:
        """Call ``changed`` with each new pair, until cancelled."""
        warned = -_AGAIN_S
        before = self._seen
        while True:
            if (
                trio.current_time() - warned >= _AGAIN_S
                and self.ends < dt.datetime.fromtimestamp(clock.now(), dt.UTC) + _SOON
            ):
                warned = trio.current_time()
                log.warning(
                    "the gateway's certificate ends soon",
                    ends=self.ends.isoformat(),
                    file=str(self._files[0]),
                )
            await trio.sleep(POLL_S)
            now = await threads.run(self._signature)
            if (
                now == before and now != self._seen
            ):  # it has changed, and not again since the last check
                self._seen = now
                if self._read():
                    changed(self.pair)
                    warned = -_AGAIN_S
            before = now

    def _read(self) -> bool:
        """Read the files, and return True if they contain a valid pair other than the current
        one."""
        try:
            pair = tls_pair.read(*self._files)
        except InvalidPair as unfit:
            file = self._files[unfit.of == "key"]
            self.problem = (
                f"gateway.tls_{unfit.of} {file} {unfit}; the certificate that it had "
                "before still serves"
            )
            log.error(  # noqa: TRY400  the cause is in the line, a traceback adds nothing
                "the gateway's certificate was not renewed",
                because=self.problem,
                ends=self.ends.isoformat(),
            )
            return False
        self.problem = ""
        other = pair != self.pair
        self.pair = pair
        if other:
            log.info("the gateway's certificate was renewed", ends=self.ends.isoformat())
        return other

    def _signature(self) -> _Signature:
        """Values that change when a file is written, replaced or removed."""
        found: list[tuple[int, int, int] | None] = []
        for file in self._files:
            try:
                is_now = file.stat()
            except OSError:
                found.append(None)
            else:
                found.append((is_now.st_mtime_ns, is_now.st_size, is_now.st_ino))
        return tuple(found)
