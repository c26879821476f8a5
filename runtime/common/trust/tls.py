"""TLS between gateways.

Both sides show a certificate of the cluster, and each identifies the other by the fingerprint of
this certificate alone.
"""

from __future__ import annotations

import hashlib
import ssl


def fingerprint_of(connection: ssl.SSLObject | None) -> bytes:
    """Return the SHA-256 of the certificate that the other side of the connection has presented, or
    empty bytes if it has presented none."""
    certificate = connection.getpeercert(binary_form=True) if connection is not None else None
    return hashlib.sha256(certificate).digest() if certificate else b""


def client(file: str, authority: str) -> ssl.SSLContext:
    """Return the TLS context for connections to other gateways. ``file`` is the path of a PEM file
    with this gateway's key and certificate. ``authority`` is the PEM text of the certificate that
    signs those of the other gateways."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, file, authority)


def server(file: str, authority: str) -> ssl.SSLContext:
    """Return the TLS context for connections from other gateways. The arguments are those of
    :func:`client`."""
    return _context(ssl.PROTOCOL_TLS_SERVER, file, authority)


def _context(purpose: int, file: str, authority: str) -> ssl.SSLContext:
    context = ssl.SSLContext(purpose)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The fingerprint identifies the other gateway at any address.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(file)
    context.load_verify_locations(cadata=authority)
    return context
