"""Tests of a worker's cache of routes to other gateways, and of its own gateway's certificate."""

from __future__ import annotations

from pathlib import Path

import pytest

from protocol.workers import Hop
from runtime.gateway.routing import routes as routes_module
from runtime.gateway.routing.routes import ROUTE_S, Routes
from runtime.node.network.certificates import FILE, Certificate, provide

SECRET = bytes(range(32))
HOPS = (Hop("p1", "h1:8443", b"1" * 32), Hop("p2", "h2:8443", b"2" * 32))


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


def test_a_route_is_cached_for_some_seconds_and_dropped_when_it_failed() -> None:
    clock = Clock()
    routes = Routes(clock)
    assert routes.get("app", "users") == ()
    routes.learn("app", "users", HOPS)
    assert routes.get("app", "users") == HOPS
    assert routes.get("other", "users") == ()
    clock.now += ROUTE_S - 0.001
    assert routes.get("app", "users") == HOPS
    clock.now += 0.001
    assert routes.get("app", "users") == (), "the node is asked again, and may know better"
    routes.learn("app", "users", HOPS)
    routes.drop("app", "users")
    assert routes.get("app", "users") == ()


def test_routes_are_bounded_and_the_oldest_goes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routes_module, "ROUTES", 2)
    routes = Routes(Clock())
    for name in ("a", "b", "a", "c"):
        routes.learn("app", name, HOPS)
    assert [bool(routes.get("app", name)) for name in "abc"] == [True, False, True]


def provided(directory: Path, secret: bytes = SECRET) -> Certificate:
    return provide(directory, secret, "12D3KooWpeer")


def test_gateway_certificate_survives_restarts_and_its_key_is_private(
    tmp_path: Path,
) -> None:
    first = provided(tmp_path)
    assert first.file.stat().st_mode & 0o777 == 0o600
    assert len(first.fingerprint) == 32
    assert provided(tmp_path).fingerprint == first.fingerprint
    assert "PRIVATE" not in repr(first)


@pytest.mark.parametrize("spoilt", ["half", "empty", "open", "other key", "other cluster"])
def test_unusable_gateway_certificate_is_regenerated(tmp_path: Path, spoilt: str) -> None:
    first = provided(tmp_path)
    whole = first.file.read_bytes()
    match spoilt:
        case "half":
            first.file.write_bytes(whole[: len(whole) // 2])
        case "empty":
            first.file.write_bytes(b"")
        case "open":
            first.file.chmod(0o644)
        case "other key":
            other = tmp_path / "other"
            other.mkdir()
            key = provided(other).file.read_bytes().split(b"-----BEGIN CERT")[0]
            first.file.write_bytes(key + b"-----BEGIN CERT" + whole.split(b"-----BEGIN CERT")[1])
        case _:
            provided(tmp_path, bytes(32))
    second = provided(tmp_path)
    assert second.fingerprint != first.fingerprint
    assert second.file.stat().st_mode & 0o777 == 0o600
    assert [path.name for path in tmp_path.iterdir() if path.is_file()] == [FILE]


def test_gateway_certificate_is_valid_at_any_clock_time(tmp_path: Path) -> None:
    from cryptography import x509

    certificate = x509.load_pem_x509_certificate(provided(tmp_path).file.read_bytes())
    assert certificate.not_valid_before_utc.year == 2000
    assert certificate.not_valid_after_utc.year == 9999
