"""The TLS identity of a database's Raft group, which each member derives by itself.

Raft has no cluster id, so without TLS a leader that remembers an old address could overwrite
the database that listens there now. The members of one generation share a key and a self-signed
certificate, and trust no other. So members of an earlier generation that return cannot reach them
either.

The key comes from the cluster secret by HKDF (RFC 5869), and Ed25519 signs deterministically
(RFC 8032). So all members compute the same bytes, and nothing is exchanged. The certificate is
valid from 1970 to 9999, so no clock can invalidate it. rqlited checks it only when it
connects. The relay checks it when it accepts a connection
(:mod:`runtime.node.rqlited.relay_server`)."""

from __future__ import annotations

import datetime as dt
import hashlib
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_FROM: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_UNTIL: Final = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)


def server_name(incarnation: str) -> str:
    """Return the TLS server name of a database, which its members send (SNI) and verify. It is made
    from a hash, so it is a valid DNS label whatever ``incarnation`` contains."""
    return f"inc-{hashlib.sha256(incarnation.encode()).hexdigest()[:24]}"


def derive(secret: bytes, incarnation: str, generation: int) -> bytes:
    """Return the private key and the certificate that the members of one generation of a database
    share, as the contents of one PEM file. ``secret`` is the cluster secret. The result must appear
    in no log, error or recording."""
    purpose = f"torpor raft identity {generation} {incarnation}".encode()
    seed = HKDF(hashes.SHA256(), 32, salt=None, info=purpose).derive(secret)
    key = Ed25519PrivateKey.from_private_bytes(seed)
    name = server_name(incarnation)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(generation)
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .sign(key, None)
    )
    pem = serialization.Encoding.PEM
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(pem, form, serialization.NoEncryption()) + certificate.public_bytes(
        pem
    )
