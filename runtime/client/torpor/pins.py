"""Recognises a certificate authority by its hash, so that no file has to be copied.

The hash is the SHA-256 of its public key (SubjectPublicKeyInfo, RFC 7469), as in kubeadm's
``--discovery-token-ca-cert-hash``. A server sends its CA as the last certificate of its chain.
"""

from __future__ import annotations

import hashlib
import socket
import ssl
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from torpor.sockets import trusting_defaults

TIMEOUT_S: Final = 20.0


def hash_of(certificate: str) -> str:
    """Return the SHA-256 of a PEM certificate's public key, as 64 hex digits. Raises ValueError if
    the certificate is malformed."""
    key = x509.load_pem_x509_certificate(certificate.encode()).public_key()
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()


def presented(host: str, port: int) -> str:
    """Connect to a server, and return the last certificate of its chain (its CA) in PEM. It is
    **not verified**: compare its hash, and then connect again trusting only that CA. Raises
    OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, port), TIMEOUT_S) as plain,
        context.wrap_socket(plain, server_hostname=host) as connection,
    ):
        return ssl.DER_cert_to_PEM_cert(connection.get_unverified_chain()[-1])


def rejection(host: str, port: int, authority: str) -> str:
    """Connect to a server, and return why its certificate fails verification, or "" if it passes.
    ``authority`` is the only CA to trust, in PEM, or "" for the default ones. Raises OSError."""
    context = ssl.create_default_context(cadata=authority) if authority else trusting_defaults()
    try:
        with socket.create_connection((host, port), TIMEOUT_S) as plain:
            context.wrap_socket(plain, server_hostname=host).close()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    return ""
