"""Loads and validates the gateway's TLS certificate and key. Errors name the faulty file (R13).

A validated pair is kept in memory. So a worker never mixes files from before and after a renewal,
and one that starts while the files are broken still gets the last good pair."""

from __future__ import annotations

import contextlib
import os
import ssl
from collections.abc import Generator
from pathlib import Path
from typing import Final, Literal

from attrs import field, frozen

from runtime.common.machine import memory_files
from torpor import texts

LARGEST: Final = 1 << 20
"""The maximum size of either file in bytes. A larger file was probably named by mistake."""
_BEGIN: Final = b"-----BEGIN CERTIFICATE-----"


class InvalidPair(Exception):
    """Raised if the certificate and key cannot be used. ``of`` says which of the two files is at
    fault. Only :func:`check` adds that file's path to the message."""

    def __init__(self, of: Literal["certificate", "key"], reason: str) -> None:
        super().__init__(reason)
        self.of: Literal["certificate", "key"] = of


class _Encrypted(Exception):
    """The key is encrypted, so OpenSSL has requested a passphrase."""


@frozen
class Pair:
    """The PEM bytes of the certificate chain and of its private key."""

    certificate: bytes = field(repr=False)
    key: bytes = field(repr=False)


def check(certificate: Path | None, key: Path | None, *, files: bool) -> None:
    """Check that the paths of the certificate and the key are either both given or both None. If
    ``files`` is true, also validate their contents. Raises :class:`InvalidPair`, whose message
    begins with a file's path if that file is unreadable or invalid."""
    if (certificate is None) != (key is None):
        raise (
            InvalidPair("key", "needs gateway.tls_certificate beside it")
            if certificate is None
            else InvalidPair("certificate", "needs gateway.tls_key beside it")
        )
    if files and certificate is not None and key is not None:
        try:
            read(certificate, key)
        except InvalidPair as invalid:
            raise InvalidPair(
                invalid.of, f"{key if invalid.of == 'key' else certificate} {invalid}"
            ) from None


def read(certificate: Path, key: Path) -> Pair:
    """Read and validate a certificate and its private key, which may be in the same file. Raises
    :class:`InvalidPair`."""
    pair = Pair(_content("certificate", certificate), _content("key", key))
    context(pair)
    return pair


def context(pair: Pair) -> ssl.SSLContext:
    """Return a server context for TLS 1.2 or 1.3 and HTTP/1.1, which requests no client
    certificate. Raises :class:`InvalidPair`."""
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.minimum_version = ssl.TLSVersion.TLSv1_2
    server_context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    server_context.set_alpn_protocols(["http/1.1"])
    _check_certificate(pair.certificate)
    with _as_path(pair.certificate) as certificate, _as_path(pair.key) as key:
        try:
            server_context.load_cert_chain(certificate, key, password=_no_passphrase)
        except _Encrypted:
            raise InvalidPair(
                "key",
                "holds a key with a passphrase; remove the passphrase, and make the file readable "
                "only by the node's user",
            ) from None
        except ssl.SSLError as error:
            raise _invalid(error) from None
    return server_context


def _check_certificate(pem: bytes) -> None:
    """Check the certificate by itself, because OpenSSL's error for the pair does not name the
    faulty part."""
    if _BEGIN not in pem:
        raise InvalidPair("certificate", f"holds no certificate in PEM ({_BEGIN.decode()})")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=pem.decode("ascii"))
    except ssl.SSLError, UnicodeDecodeError:
        raise InvalidPair("certificate", "holds a certificate that cannot be read") from None


def _invalid(error: ssl.SSLError) -> InvalidPair:
    if error.reason == "KEY_VALUES_MISMATCH":
        return InvalidPair("key", "is not the key of the certificate")
    if error.reason in ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK"):
        return InvalidPair(
            "certificate", f"is too weak for OpenSSL ({error.reason.lower().replace('_', ' ')})"
        )
    return InvalidPair("key", "holds no private key in PEM")


def _content(of: Literal["certificate", "key"], path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(LARGEST + 1)
    except OSError as error:
        raise InvalidPair(of, f"cannot be read: {error.strerror or error}") from None
    if len(content) > LARGEST:
        raise InvalidPair(of, f"is larger than {LARGEST} bytes")
    try:
        return texts.decode(content).encode()
    except texts.NotText:
        raise InvalidPair(of, f"is not text, so it holds no {of} in PEM") from None


@contextlib.contextmanager
def _as_path(content: bytes) -> Generator[str]:
    """Yield a path from which ``content`` can be read during the ``with`` block. OpenSSL requires a
    path, and this one names a file in memory, so that the private key is not written to disk."""
    fd = memory_files.create("torpor-tls")
    try:
        with os.fdopen(os.dup(fd), "wb") as file:
            file.write(content)
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def _no_passphrase() -> str:
    raise _Encrypted
