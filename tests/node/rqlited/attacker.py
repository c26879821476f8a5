"""What the tests of the Raft port share."""

from __future__ import annotations

import ssl
from pathlib import Path


def client(identity: Path | None) -> ssl.SSLContext:
    """A TLS client with this key and certificate, or with none. It accepts any server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if identity is not None:
        context.load_cert_chain(identity)
    return context
