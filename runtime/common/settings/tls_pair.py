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

LARGEST: Final = 1 << 20
"""The maximum size of either file in bytes. A larger file was probably named by mistake."""
_BEGIN: Final = b"-----BEGIN CERTIFICATE-----"


class InvalidPair(Exception):
    """The pair cannot be used. ``of`` says which file is at fault; the message omits its path."""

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
    """Require both paths or neither, and validate the contents if ``files``. Raises
    :class:`InvalidPair`, with the path in its message."""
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
    """Read the pair from two paths, which may name the same file. Raises :class:`InvalidPair`."""
    pair = Pair(_content("certificate", certificate), _content("key", key))
    context(pair)
    return pair


def context(pair: Pair) -> ssl.SSLContext:
    """Return a server context for TLS 1.2 or 1.3 and HTTP/1.1, which requests no client
    certificate. Raises :class:`InvalidPair`."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.minimum_version = ssl.TLSVersion.TLSv1_2
    made.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    made.set_alpn_protocols(["http/1.1"])
    _check_certificate(pair.certificate)
    with _named(pair.certificate) as certificate, _named(pair.key) as key:
        try:
            made.load_cert_chain(certificate, key, password=_no_passphrase)
        except _Encrypted:
            raise InvalidPair(
                "key",
                "holds a key with a passphrase; write it without one, readable by the node alone",
            ) from None
        except ssl.SSLError as error:
            raise _invalid(error) from None
    return made


def _check_certificate(pem: bytes) -> None:
    """Check the certificate by itself, because OpenSSL's error for the pair does not name the
    faulty part."""
    if _BEGIN not in pem:
        raise InvalidPair("certificate", f"holds no certificate in PEM ({_BEGIN.decode()})")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=pem.decode("ascii"))
    except (ssl.SSLError, UnicodeDecodeError):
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
    return content


@contextlib.contextmanager
def _named(content: bytes) -> Generator[str]:
    """Give bytes in memory a path, which OpenSSL requires, without writing the key to disk."""
    fd = memory_files.create("torpor-tls")
    try:
        with os.fdopen(os.dup(fd), "wb") as file:
            file.write(content)
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def _no_passphrase() -> str:
    raise _Encrypted
