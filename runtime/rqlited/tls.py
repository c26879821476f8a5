"""The TLS identity of a database: how it is created, validated and passed between members.

Raft has no cluster id, so without mutual TLS a leader that remembers an old address could overwrite
the database that listens there now. The members of an incarnation share one key and self-signed
certificate, and trust no other. Both are in one PEM file, so a crash leaves all or nothing. It is
valid from 1970 to 9999, so no clock can invalidate it.

A joining member fetches the identity over the encrypted transport before its rqlited starts. Only
members get it, and it appears in no log, error or recording. A response is ``+`` and the identity,
or ``-`` and a reason."""

from __future__ import annotations

import datetime as dt
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from runtime.machine.directories import Directories

BYTES: Final = 4096
"""More than any identity has (about 900)."""
_FROM: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_UNTIL: Final = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)


class InvalidIdentity(Exception):
    """These bytes are no identity of this incarnation. The text is one line without any of the
    bytes."""


def server_name(incarnation: str) -> str:
    """The name that members send (SNI) and verify. It is a safe DNS label whatever the
    incarnation's text contains."""
    return f"inc-{hashlib.sha256(incarnation.encode()).hexdigest()[:24]}"


def mint(incarnation: str) -> bytes:
    """Make a new identity for an incarnation. Takes about a millisecond."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = server_name(incarnation)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    return _pem(key, certificate)


def _pem(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> bytes:
    form = serialization.PrivateFormat.PKCS8
    secret = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    return secret + certificate.public_bytes(serialization.Encoding.PEM)


def check(identity: bytes, incarnation: str) -> None:
    """Raises :class:`InvalidIdentity` unless these bytes are exactly one identity of this
    incarnation. With another certificate in them, rqlited would trust one more authority."""
    if not identity or len(identity) > BYTES:
        raise InvalidIdentity(f"{len(identity)} bytes are no TLS identity")
    try:
        key = serialization.load_pem_private_key(identity, None)
        certificate = x509.load_pem_x509_certificate(identity)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        named = names.get_values_for_type(x509.DNSName)
        certificate.verify_directly_issued_by(certificate)
    except (ValueError, TypeError, x509.ExtensionNotFound, InvalidSignature) as error:
        raise InvalidIdentity(
            f"no key with a certificate that it signed itself ({type(error).__name__})"
        ) from None
    if (
        not isinstance(key, ec.EllipticCurvePrivateKey)
        or key.public_key() != certificate.public_key()
    ):
        raise InvalidIdentity("key and certificate do not belong together")
    if named != [server_name(incarnation)]:
        raise InvalidIdentity("it is another incarnation's")
    if (certificate.not_valid_before_utc, certificate.not_valid_after_utc) != (_FROM, _UNTIL):
        raise InvalidIdentity("its validity depends on a clock")
    if identity != _pem(key, certificate):
        raise InvalidIdentity("there is more in it than one key and one certificate")


PROTOCOL: Final = "database-key"
"""The kind of this request on the transport."""

Fetch = Callable[[str, str], Awaitable[bytes]]
"""(peer, incarnation) → the identity. Raises :class:`KeyDenied`."""

_HEDGE_AFTER: Final = 1.0
"""Seconds before the request is also sent to the next member."""
_REQUEST_TIMEOUT: Final = 5.0
"""Seconds for one request. Busy nodes need several (F279)."""
_FIRST_PAUSE: Final = 0.01
"""Seconds before the first retry. A joiner often learns of a creation before the founder."""
_LAST_PAUSE: Final = 0.2
_REASON_LENGTH: Final = 200
_INCARNATION: Final = 255


class KeyDenied(Exception):
    """One member did not provide the identity. The message is its reason."""


class KeyMissing(Exception):
    """No member gave the identity in time. The text is one line with the last answer of each."""


class KeyService:
    """Gives this node's identities to other members. ``member`` returns the internal name of an
    incarnation if the requesting peer is one of its members by this node's records, else None."""

    def __init__(self, directories: Directories, member: Callable[[str, str], str | None]) -> None:
        self._directories = directories
        self._member = member

    async def answer(self, peer: str, request: bytes) -> bytes:
        """Handle the request of an authenticated ``peer`` for the incarnation in ``request``. Never
        raises: an invalid request gets an error response."""
        await trio.lowlevel.checkpoint()
        incarnation = request[:_INCARNATION].decode(errors="replace")
        name = self._member(peer, incarnation)
        if name is None:
            return b"-not a member of that database here"
        try:
            identity = self._directories.replica(name, incarnation).tls.read_bytes()
            check(identity, incarnation)
        except FileNotFoundError:
            return b"-not here yet"
        except (OSError, ValueError, InvalidIdentity) as error:
            return f"-{type(error).__name__}: it cannot be read here".encode()
        return b"+" + identity


def fetcher(
    request: Callable[[str, str, bytes, float], Awaitable[bytes]],
    failures: tuple[type[Exception], ...] = (OSError,),
) -> Fetch:
    """Adapt the transport's ``request(peer, kind, payload, seconds)``, which raises one of
    ``failures`` if there is no response."""

    async def fetch(peer: str, incarnation: str) -> bytes:
        try:
            answer = await request(peer, PROTOCOL, incarnation.encode(), _REQUEST_TIMEOUT)
        except failures as error:
            raise KeyDenied(str(error)[:_REASON_LENGTH] or type(error).__name__) from None
        if answer[:1] != b"+":
            raise KeyDenied(
                answer[1 : 1 + _REASON_LENGTH].decode(errors="replace") or "an empty answer"
            )
        return answer[1 : 2 + BYTES]

    return fetch


async def obtain(fetch: Fetch, sources: Sequence[str], incarnation: str, within: float) -> bytes:
    """Return a valid identity from the first peer in ``sources`` that has one, retrying for
    ``within`` seconds. Raises :class:`KeyMissing`."""
    reasons = dict.fromkeys(sources, "no answer yet")
    found: list[bytes] = []

    async def poll(peer: str, denied: trio.Event) -> None:
        pause = _FIRST_PAUSE
        while True:
            try:
                identity = await fetch(peer, incarnation)
                check(identity, incarnation)
            except (KeyDenied, InvalidIdentity) as error:
                reasons[peer] = str(error)
                denied.set()
            else:
                found.append(identity)
                scope.cancel()
            await trio.sleep(pause)
            pause = min(2 * pause, _LAST_PAUSE)

    with trio.move_on_after(within) as scope:
        async with trio.open_nursery() as nursery:
            for peer in sources:
                nursery.start_soon(poll, peer, denied := trio.Event())
                with trio.move_on_after(_HEDGE_AFTER):
                    await denied.wait()
    if found:
        return found[0]
    detail = (
        "; ".join(f"{peer}: {why}" for peer, why in reasons.items()) or "no other member is known"
    )
    raise KeyMissing(f"no TLS identity of {incarnation} within {within:g} s ({detail})")
