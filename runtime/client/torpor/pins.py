"""Recognises a certificate authority by its hash, so that no file has to be copied.

The hash is the SHA-256 of its public key (SubjectPublicKeyInfo, RFC 7469), as in kubeadm's
``--discovery-token-ca-cert-hash``. A server sends its CA as the last certificate of its chain.
"""

from __future__ import annotations

import hashlib
import socket
import ssl
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

TIMEOUT_S: Final = 20.0


def hash_of(certificate: str) -> str:
    """The hash of a certificate in PEM: 64 hex digits. Raises ValueError."""
    key = x509.load_pem_x509_certificate(certificate.encode()).public_key()
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()


def presented(host: str, port: int) -> str:
    """The last certificate of a server's chain, in PEM. It is **not verified**: compare its hash,
    and then connect again with it as the only authority. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, port), TIMEOUT_S) as plain,
        context.wrap_socket(plain, server_hostname=host) as connection,
    ):
        # Public only since Python 3.13. pip's truststore reads it in the same way.
        inner: Any = getattr(connection, "_sslobj")  # noqa: B009
        return inner.get_unverified_chain()[-1].public_bytes()


def rejection(host: str, port: int, authority: str) -> str:
    """Why a client that trusts only ``authority`` (PEM; empty for the system's CAs) rejects this
    server's certificate; empty if it does not. Raises OSError."""
    context = ssl.create_default_context(cadata=authority or None)
    try:
        with socket.create_connection((host, port), TIMEOUT_S) as plain:
            context.wrap_socket(plain, server_hostname=host).close()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    return ""
