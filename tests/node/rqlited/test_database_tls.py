"""The TLS identity that each member derives. ``test_identity.py`` gives it to real processes."""

import hashlib
import re

import pytest
from cryptography import x509

from runtime.node.rqlited.tls import derive, server_name

SECRET, INCARNATION = b"s" * 32, "s1-1-abcd"


def test_derived_tls_identity_is_the_same_with_any_library_version() -> None:
    assert hashlib.sha256(derive(SECRET, INCARNATION, 1)).hexdigest()[:16] == "777cce41b003e1a0"


def test_each_cluster_incarnation_and_generation_has_its_own_key() -> None:
    identities = [
        derive(SECRET, INCARNATION, 1),
        derive(SECRET, INCARNATION, 2),
        derive(SECRET, "s1-2-abcd", 1),
        derive(b"t" * 32, INCARNATION, 1),
    ]
    keys = {
        x509.load_pem_x509_certificate(pem).public_key().public_bytes_raw() for pem in identities
    }  # type: ignore[union-attr]
    assert len(keys) == len(identities)


def test_derived_certificate_is_valid_at_any_clock_time() -> None:
    certificate = x509.load_pem_x509_certificate(derive(SECRET, INCARNATION, 1))
    years = certificate.not_valid_before_utc.year, certificate.not_valid_after_utc.year
    assert years == (1970, 9999)


@pytest.mark.parametrize("incarnation", [INCARNATION, "a_b", "x" * 255, "ü."])
def test_the_server_name_is_a_dns_label(incarnation: str) -> None:
    assert re.fullmatch(r"[a-z0-9-]{1,63}", server_name(incarnation))
