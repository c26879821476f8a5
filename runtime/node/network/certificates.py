"""Issues the certificate by which other gateways identify this one.

A gateway is trusted only if its node has signed the certificate's fingerprint in a heartbeat.
Python's TLS can request client certificates only with a certificate authority, so there is one.
Every node derives its key from the cluster's secret, and never stores it. Without the secret the
handshake fails; with it, the fingerprint must still match
(``specs/design/security.md#between-nodes``).

Certificates are valid at any date, because a wrong clock must not stop a cluster.
"""

from __future__ import annotations

import datetime as dt
from pathlib import Path
from typing import Final

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import NameOID

from runtime.common.machine.directories import write_atomic

FILE: Final = "gateway.pem"
"""This file in the directory ``identity/`` (mode 0600) holds the private key and the
certificate."""

BEGIN: Final = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
END: Final = dt.datetime(9999, 12, 31, tzinfo=dt.UTC)
_AUTHORITY: Final = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "torpor cluster")])
_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the group of P-256. A private key is a number from 1 to this minus 1."""


@frozen
class Certificate:
    """The certificate of this node's gateway."""

    file: Path
    """The path of the PEM file that has the private key and the certificate."""
    authority: str
    """The certificate, in PEM, of the authority that signs the certificates of all gateways in the
    cluster."""
    fingerprint: bytes
    """The SHA-256 of this gateway's certificate, which the node announces in its heartbeats."""


def provide(identity: Path, secret: bytes, peer: str) -> Certificate:
    """Load this gateway's certificate from the directory ``identity``, or create one for the node
    ``peer``, signed with the key derived from the cluster's ``secret``. Raises OSError."""
    authority_key = derived_key(secret, b"torpor gateway authority 1")
    authority = _certificate(_AUTHORITY, authority_key.public_key(), authority_key)
    file = identity / FILE
    certificate = _load(file, authority)
    if certificate is None:
        gateway_key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, peer)])
        certificate = _certificate(name, gateway_key.public_key(), authority_key)
        private = gateway_key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        # This needs no fsync: if a crash loses the file, it is made again.
        write_atomic(
            file,
            private + certificate.public_bytes(serialization.Encoding.PEM),
            durable=False,
            private=True,
        )
    pem = authority.public_bytes(serialization.Encoding.PEM).decode()
    return Certificate(file, pem, certificate.fingerprint(hashes.SHA256()))


def derived_key(secret: bytes, purpose: bytes) -> ec.EllipticCurvePrivateKey:
    """Derive a P-256 key from ``secret`` by HKDF. Every node gets the same key for the same
    ``purpose``."""
    derived = HKDF(hashes.SHA256(), 48, salt=None, info=purpose).derive(secret)
    return ec.derive_private_key(int.from_bytes(derived, "big") % (_ORDER - 1) + 1, ec.SECP256R1())


def _certificate(
    subject: x509.Name, public: ec.EllipticCurvePublicKey, signer: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    return (
        builder(subject, public, _AUTHORITY, signer)
        .serial_number(x509.random_serial_number())
        .not_valid_before(BEGIN)
        .not_valid_after(END)
        .sign(signer, hashes.SHA256())
    )


def builder(
    subject: x509.Name,
    public: ec.EllipticCurvePublicKey,
    issuer: x509.Name,
    signer: ec.EllipticCurvePrivateKey,
) -> x509.CertificateBuilder:
    """Return a builder for a certificate, to which the caller adds the serial number and the dates.
    If ``subject`` equals ``issuer``, the certificate is that of a certificate authority."""
    authority = subject == issuer
    usage = x509.KeyUsage(
        digital_signature=not authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .add_extension(
            x509.BasicConstraints(ca=authority, path_length=0 if authority else None), critical=True
        )
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )


def _load(file: Path, authority: x509.Certificate) -> x509.Certificate | None:
    """Return the certificate in ``file``, or None if it is missing, damaged, accessible to other
    users or not signed by ``authority``. The caller can then safely create a new one, because the
    next heartbeat announces its fingerprint."""
    try:
        if file.stat().st_mode & 0o077:
            return None
        content = file.read_bytes()
        certificate = x509.load_pem_x509_certificate(content)
        key = serialization.load_pem_private_key(content, password=None)
        certificate.verify_directly_issued_by(authority)
    except FileNotFoundError, ValueError, TypeError, InvalidSignature:
        return None
    return certificate if key.public_key() == certificate.public_key() else None
