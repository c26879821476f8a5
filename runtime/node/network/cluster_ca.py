"""The cluster's own certificate authority, which issues the certificates that gateways show to
clients.

Every node derives the CA's key from the cluster's founding secret, or has inherited it from the
cluster that this one was restored from. So it is the same on all, and it never expires.

A gateway's certificate exists only in memory. It is issued at each start, and again after a month
or when the machine's addresses change.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
import socket
from collections.abc import Callable, Iterable
from typing import Final

import psutil
import structlog
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from runtime.common.machine import clock
from runtime.common.settings.kinds import HOST
from runtime.common.settings.tls_pair import Pair
from runtime.node.network import certificates
from torpor.pins import hash_of

POLL_S: Final = 10.0
RENEW_AFTER: Final = dt.timedelta(days=30)
_BACKDATED: Final = dt.timedelta(days=30)
"""A certificate is valid from this long before it is issued, so that clients whose clocks are
behind accept it."""
_VALID: Final = dt.timedelta(days=365)
"""How long a certificate is valid after it is issued. Together with ``_BACKDATED``, this stays
below the 398 days that some browsers allow."""
_PEM: Final = serialization.Encoding.PEM

log = structlog.stdlib.get_logger("gateway")


def _now() -> dt.datetime:
    return dt.datetime.fromtimestamp(clock.now(), dt.UTC)


def ca_key(secret: bytes) -> bytes:
    """Derive the 32-byte private key of the cluster's certificate authority from the secret with
    which the cluster was founded. The key reveals nothing of that secret."""
    key = certificates.derived_key(secret, b"torpor cluster ca 1")
    return key.private_numbers().private_value.to_bytes(32)


class ClusterCa:
    """The cluster's certificate authority. ``key`` is the result of :func:`ca_key`, and ``cluster``
    is the cluster id in its name. ``pem`` is its certificate, which is identical on all nodes.
    ``hash`` is the hash by which join tokens and ``torpor login`` recognize that certificate."""

    def __init__(self, key: bytes, cluster: str) -> None:
        self._key = ec.derive_private_key(int.from_bytes(key), ec.SECP256R1())
        self._name = _name(f"Torpor cluster {cluster}")
        self.pem: Final = (
            certificates.builder(self._name, self._key.public_key(), self._name, self._key)
            .serial_number(1)
            .not_valid_before(certificates.BEGIN)
            .not_valid_after(certificates.END)
            .sign(self._key, hashes.SHA256(), ecdsa_deterministic=True)
            .public_bytes(_PEM)
            .decode()
        )
        self.hash: Final = hash_of(self.pem)

    def issue(self, hosts: Iterable[str], now: dt.datetime | None = None) -> Pair:
        """Issue a server certificate with a new key, for the names and addresses in ``hosts``. The
        returned chain has that certificate, followed by the CA's."""
        server_key = ec.generate_private_key(ec.SECP256R1())
        now = now or _now()
        certificate = (
            certificates.builder(
                _name("Torpor node"), server_key.public_key(), self._name, self._key
            )
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - _BACKDATED)
            .not_valid_after(now + _VALID)
            .add_extension(
                x509.SubjectAlternativeName(map(_subject_alternative_name, hosts)), critical=False
            )
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        key = server_key.private_bytes(
            _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return Pair(certificate.public_bytes(_PEM) + self.pem.encode(), key)


class IssuedTls:
    """A gateway's certificate from the cluster's CA, for ``hosts`` and for this machine's own name
    and addresses. It is used like :class:`~runtime.node.workers.public_tls.PublicTls`."""

    problem: Final = ""

    def __init__(
        self, ca: ClusterCa, hosts: Iterable[str], now: Callable[[], dt.datetime] = _now
    ) -> None:
        self.ca = ca
        self._configured_hosts = frozenset(hosts)
        self._now = now
        self._hosts = self._configured_hosts | own_hosts()
        self._issued = now()
        self.pair = ca.issue(sorted(self._hosts), self._issued)

    @property
    def ends(self) -> dt.datetime:
        """When the certificate stops being valid."""
        return x509.load_pem_x509_certificate(self.pair.certificate).not_valid_after_utc

    async def monitor(self, changed: Callable[[Pair], None]) -> None:
        """Renew the certificate when it is :data:`RENEW_AFTER` old, or when the machine has a new
        name or address, and call ``changed`` with the new certificate and key. Runs until
        cancelled."""
        while True:
            await trio.sleep(POLL_S)
            hosts = self._configured_hosts | own_hosts()
            now = self._now()
            # Renew also if the certificate was issued in the future, because the clock may have
            # been ahead at that time.
            if hosts <= self._hosts and self._issued <= now < self._issued + RENEW_AFTER:
                continue
            self._hosts = hosts
            self._issued = now
            self.pair = self.ca.issue(sorted(hosts), now)
            log.info("the gateway's certificate was renewed", ends=self.ends.isoformat())
            changed(self.pair)


def own_hosts() -> frozenset[str]:
    """This machine's name, and the addresses of its interfaces, without link-local ones."""
    name = socket.gethostname().lower()
    hosts = {"localhost", name} if HOST.fullmatch(name) else {"localhost"}
    try:
        interfaces = psutil.net_if_addrs()
    # The interfaces cannot be listed where netlink sockets are forbidden.
    except OSError:
        interfaces = {}
    for addresses in interfaces.values():
        ips = [
            interface_address.address
            for interface_address in addresses
            if interface_address.family in (socket.AF_INET, socket.AF_INET6)
        ]
        hosts |= {ip for ip in ips if not ipaddress.ip_address(ip).is_link_local}
    return frozenset(hosts)


def der(pair: Pair) -> bytes:
    """Return the server's own certificate, the first in the chain of ``pair``, in DER encoding."""
    return x509.load_pem_x509_certificate(pair.certificate).public_bytes(serialization.Encoding.DER)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _subject_alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
