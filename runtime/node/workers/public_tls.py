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
_WARN_BEFORE_EXPIRY: Final = dt.timedelta(days=14)
_WARNING_INTERVAL_S: Final = 86400.0
"""The time between two warnings in the log that the certificate expires soon."""

log = structlog.stdlib.get_logger("gateway")

_Signature = tuple[tuple[int, int, int] | None, ...]


class PublicTls:
    """The operator's TLS certificate and private key for clients, read from two files. The
    constructor raises :class:`InvalidPair` if they cannot be used."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self._files = (certificate, key)
        self._loaded_signature = self._signature()
        self.pair: Pair = tls_pair.read(certificate, key)
        self.problem = ""
        """Why the files' present contents were rejected, so that an older certificate is still in
        use. It is empty if they are valid."""

    @property
    def ends(self) -> dt.datetime:
        """When the certificate stops being valid."""
        return x509.load_pem_x509_certificate(self.pair.certificate).not_valid_after_utc

    async def monitor(self, changed: Callable[[Pair], None]) -> None:
        """Poll the files until cancelled, and call ``changed`` with each new valid pair of
        certificate and key. Also warn daily if the certificate expires soon."""
        warned_at = -_WARNING_INTERVAL_S
        previous_signature = self._loaded_signature
        while True:
            if (
                trio.current_time() - warned_at >= _WARNING_INTERVAL_S
                and self.ends < dt.datetime.fromtimestamp(clock.now(), dt.UTC) + _WARN_BEFORE_EXPIRY
            ):
                warned_at = trio.current_time()
                log.warning(
                    "the gateway's certificate ends soon",
                    ends=self.ends.isoformat(),
                    file=str(self._files[0]),
                )
            await trio.sleep(POLL_S)
            signature = await threads.run(self._signature)
            # Reload only once the files are stable, because a renewal writes one after the other.
            if signature == previous_signature and signature != self._loaded_signature:
                self._loaded_signature = signature
                if self._reload():
                    changed(self.pair)
                    warned_at = -_WARNING_INTERVAL_S
            previous_signature = signature

    def _reload(self) -> bool:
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
        is_new = pair != self.pair
        self.pair = pair
        if is_new:
            log.info("the gateway's certificate was renewed", ends=self.ends.isoformat())
        return is_new

    def _signature(self) -> _Signature:
        """Return the modification time, size and inode of each file, or None for one that is
        missing. These change when a file is written, replaced or removed."""
        signatures: list[tuple[int, int, int] | None] = []
        for file in self._files:
            try:
                stat = file.stat()
            except OSError:
                signatures.append(None)
            else:
                signatures.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return tuple(signatures)
