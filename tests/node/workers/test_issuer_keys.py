"""Tokens of identity providers, whose keys come from a JWKS server on loopback or from a file."""

from __future__ import annotations

import json
import ssl
import threading
import time
from collections.abc import AsyncGenerator, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import jwt
import pytest
import trio
from attrs import define, evolve, field
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm
from jwt.utils import base64url_encode

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.requests.problems import ApiError
from runtime.common.settings.load import JwtIssuer
from runtime.common.trust.credentials import Issuer
from runtime.common.trust.tokens import BadKey, Tokens, verification_key
from runtime.node.workers.issuer_keys import COOLDOWN_S, IssuerKeys
from runtime.node.workers.settings import read
from tests.common.sql import hrana
from tests.gateway.gateway_world import gateway
from tests.gateway.tls_world import Authority
from tests.launcher import APP, blocking, blocking_cluster
from tests.waits import until

type Private = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey

ISS = "https://login.example.org/"
RSA = rsa.generate_private_key(65537, 2048)
OLD, NEW, OTHER = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))


def pem(key: Private) -> bytes:
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def jwk(key: Private, **members: Any) -> dict[str, Any]:
    algorithm: Any = RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else ECAlgorithm
    return algorithm.to_jwk(key.public_key(), as_dict=True) | {"kid": str(id(key))} | members


def signed(key: Private, claims: dict[str, Any], kid: str = "") -> str:
    algorithm = "RS256" if isinstance(key, rsa.RSAPrivateKey) else "ES256"
    times = {"iat": int(time.time()), "exp": int(time.time()) + 3600}
    headers = {"kid": kid or str(id(key))}
    return jwt.encode({"iss": ISS} | times | claims, jwt.Key.load(key, algorithm), headers=headers)


def token(key: Private, kid: str = "", **claims: Any) -> str:
    usual = {"aud": "torpor", "app": APP, "scope": "read", "database": "users"}
    return signed(key, usual | claims, kid)


@define
class Provider:
    url: str = ""
    response: tuple[int, bytes] = (503, b"")
    requests: int = 0
    hangs: bool = False
    resumed: threading.Event = field(factory=threading.Event)

    def publish(self, *keys: dict[str, Any]) -> None:
        self.response = 200, json.dumps({"keys": keys}).encode()


@contextmanager
def serving(tls: ssl.SSLContext | None = None) -> Generator[Provider]:
    provider = Provider()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            provider.requests += 1
            status, body = provider.response
            if provider.hangs:
                provider.resumed.wait()
            # Cloudflare, which is in front of several providers, rejects this user agent.
            self.send_response(403 if "urllib" in self.headers["User-Agent"] else status)
            self.send_header("Location", provider.url)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        provider.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}/jwks.json"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield provider
        finally:
            provider.resumed.set()
            server.shutdown()


def status_with(url: str, text: str) -> int:
    headers = {"X-API-Key": text}
    response = httpx.get(
        f"{url}/v1/database/list", headers=headers, timeout=60, trust_env=False, verify=False
    )
    return response.status_code


def source_of(provider: Provider, algorithm: str = "ES256", issuer: str = ISS) -> JwtIssuer:
    return JwtIssuer(algorithm, None, "torpor", APP, issuer=issuer, jwks_url=provider.url)


@pytest.mark.parametrize(
    ("key", "prefix", "claims"),
    [
        pytest.param(
            OLD,
            "app_metadata.",
            {"aud": "ours", "app_metadata": {"app": "shop", "scope": "read", "database": "acme"}},
            id="nested, as of Supabase",
        ),
        pytest.param(
            RSA,
            "https://example.org/",
            {
                "aud": ["ours", "https://login.example.org/userinfo"],
                "scope": "openid admin",
                "https://example.org/app": "shop",
                "https://example.org/scope": "read",
                "https://example.org/database": "acme",
            },
            id="namespaced, as of Auth0",
        ),
        pytest.param(
            RSA,
            "",
            {"aud": "ours", "sub": 7, "app": "shop", "scope": "email read", "database": "acme"},
            id="at the top, with an integer sub",
        ),
    ],
)
def test_token_of_a_provider_opens_its_database_only_with_our_audience_and_issuer(
    key: Private, prefix: str, claims: dict[str, Any]
) -> None:
    names = [prefix + name for name in ("app", "scope", "database")]
    issuer = Issuer("RS256", pem(RSA), "ours", "shop", *names, name=ISS)
    tokens = Tokens((issuer, evolve(issuer, algorithm="ES256", key=pem(OLD))), time.time)
    caller = tokens.verified(signed(key, claims)).caller
    assert caller.who == ("jwt", "shop", "read", "acme")
    for wrong, reason in (
        ({"aud": ["theirs"]}, "another audience"),
        ({"iss": f"{ISS}theirs"}, "no entry of security.jwt"),
        ({"app_metadata": "text", names[1]: None}, "names none of"),
    ):
        with pytest.raises(ApiError) as caught:
            tokens.verified(signed(key, claims | wrong))
        assert reason in caught.value.detail


def test_algorithm_accepts_only_keys_of_its_own_type_and_strength() -> None:
    weak = rsa.generate_private_key(65537, 1024)
    other_curve = ec.generate_private_key(ec.SECP384R1())
    for algorithm, key in (
        ("RS256", OLD),
        ("RS256", weak),
        ("ES256", RSA),
        ("ES256", other_curve),
        ("PS256", weak),
    ):
        with pytest.raises(BadKey, match=f"{algorithm} needs"):
            verification_key(algorithm, pem(key))


@pytest.mark.real
def test_node_follows_the_rotation_of_a_provider_over_https_and_outlasts_its_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.certificate())
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.pair().write(tmp_path))
    with serving(tls) as provider:
        unusable = (jwk(RSA, use="enc", alg="RSA-OAEP"), jwk(OTHER, use="enc"), {"kty": "AKP"})
        provider.publish(*unusable, jwk(OLD), jwk(RSA, use="sig", alg="RS256"))
        source = {"jwks_url": provider.url, "issuer": ISS, "audience": "torpor", "application": APP}
        issuers = [source | {"algorithm": algorithm} for algorithm in ("ES256", "RS256")]
        with blocking_cluster(tmp_path, 1, security={"jwt": issuers}, gateway={"workers": 1}) as (
            node,
        ):
            blocking(node.execute, "users", "CREATE TABLE t (n)")
            until(lambda: status_with(node.gateway, token(RSA)) == 200)
            with hrana.Socket(node.gateway, "users", token(OLD)) as socket:
                socket.post(hrana.execute("SELECT 1"))
                assert socket.receive()["type"] == "response_ok"
                provider.publish(*unusable, jwk(NEW), jwk(RSA))
                assert status_with(node.gateway, token(NEW)) == 200
                socket.post(hrana.execute("SELECT 1"))
                assert "has removed its key" in str(socket.receive())

            before, began = provider.requests, time.monotonic()
            forged = [token(OTHER, kid=str(number)) for number in range(30)]
            with ThreadPoolExecutor(len(forged)) as pool:
                assert set(pool.map(partial(status_with, node.gateway), forged)) == {401}
            rounds = 1 + (time.monotonic() - began) // COOLDOWN_S
            assert provider.requests - before <= rounds

            provider.response = 503, b""
            blocking(node_rpc, node, "restart-gateway")

            def has_failed_to_fetch() -> bool:
                assert status_with(node.gateway, token(OLD)) == 401
                return "issuer-keys" in str(blocking(node_rpc, node, "cluster status"))

            until(has_failed_to_fetch)
            assert status_with(node.gateway, token(NEW)) == 200


@asynccontextmanager
async def polling(*sources: JwtIssuer) -> AsyncGenerator[tuple[IssuerKeys, str]]:
    """Yield the service that reads the keys of a real worker, and that worker's URL."""
    async with gateway(issuers=tuple(map(read, sources))) as world, trio.open_nursery() as nursery:
        service = IssuerKeys(sources, world.host)
        nursery.start_soon(service.run)
        yield service, world.address
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_keys_outlast_a_provider_that_fails_or_hangs_but_not_their_withdrawal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("runtime.node.workers.issuer_keys.POLL_S", 0.02)
    known = token(OLD)

    def story(provider: Provider, service: IssuerKeys, url: str) -> None:
        assert status_with(url, known) == 503
        provider.publish(jwk(OLD))
        until(lambda: status_with(url, known) == 200)
        many = json.dumps({"keys": [jwk(NEW)] * 33}).encode()
        for response, reason in (
            ((500, b"{}"), "Error 500"),
            ((302, b""), "Error 302"),
            ((200, b"<html>"), "Expecting value"),
            ((200, b'{"error": "maintenance"}'), "missing required field `keys`"),
            ((200, b"[]"), "object"),
            ((200, many), "more than 32 keys"),
        ):
            provider.response = response
            until(lambda reason=reason: reason in str(service.problems()))
            assert status_with(url, token(OLD)) == 200
        before = provider.requests
        provider.hangs = True
        until(lambda: provider.requests > before or "not read within" in str(service.problems()))
        assert status_with(url, token(OLD)) == 200
        provider.publish()
        provider.resumed.set()
        until(lambda: status_with(url, known) != 200)
        assert "has no key for ES256" in str(service.problems())

    with serving() as provider:
        async with polling(source_of(provider)) as (service, url):
            await trio.to_thread.run_sync(story, provider, service, url)


@pytest.mark.slow
async def test_key_that_is_published_during_a_read_or_just_after_one_works_at_once() -> None:
    def story(provider: Provider, url: str) -> None:
        until(lambda: provider.requests == 1)
        with ThreadPoolExecutor(1) as pool:
            status = pool.submit(status_with, url, token(NEW))
            time.sleep(0.3)  # Let the token arrive while the first read hangs.
            provider.publish(jwk(NEW))
            provider.resumed.set()
            assert status.result() == 200
        provider.publish(jwk(OTHER))
        assert status_with(url, token(OTHER)) == 200

    with serving() as provider:
        provider.publish(jwk(OLD))
        provider.hangs = True
        async with polling(source_of(provider)) as (_, url):
            await trio.to_thread.run_sync(story, provider, url)


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True], ids=["fails", "hangs"])
async def test_provider_without_keys_does_not_affect_the_tokens_of_another(hangs: bool) -> None:
    def story(healthy: Provider, url: str) -> None:
        assert status_with(url, token(OLD)) == 200
        healthy.publish(jwk(NEW))
        assert status_with(url, token(NEW)) == 200
        assert status_with(url, token(OTHER)) == 401
        assert status_with(url, token(OTHER, iss="nobody")) == 401

    with serving() as broken, serving() as healthy:
        broken.hangs = hangs
        healthy.publish(jwk(OLD))
        async with polling(source_of(broken, issuer="broken"), source_of(healthy)) as (_, url):
            await trio.to_thread.run_sync(story, healthy, url)
        assert broken.requests == 1


def signed_as(algorithm: str, key: ed25519.Ed25519PrivateKey) -> str:
    """Sign a token without PyJWT, which does not know the name Ed25519 by itself."""
    header = base64url_encode(json.dumps({"alg": algorithm}).encode())
    message = header + b"." + token(OLD).split(".")[1].encode()
    return (message + b"." + base64url_encode(key.sign(message))).decode()


@pytest.mark.slow
async def test_published_key_needs_no_kid_and_may_use_either_name_of_eddsa(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    keys = [ed25519.Ed25519PrivateKey.generate() for _ in range(3)]
    bare, named, renamed = (OKPAlgorithm.to_jwk(key.public_key(), as_dict=True) for key in keys)

    def story(url: str) -> None:
        for key in keys:
            assert status_with(url, signed_as("EdDSA", key)) == 200
            assert status_with(url, signed_as("Ed25519", key)) == 200

    with serving() as provider, serving() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url.removesuffix("/jwks.json"))
        monkeypatch.setenv("no_proxy", "")
        provider.publish(bare, named | {"alg": "EdDSA"}, renamed | {"alg": "Ed25519"})
        async with polling(source_of(provider, "EdDSA")) as (_, url):
            await trio.to_thread.run_sync(story, url)
        assert proxy.requests == 0, "a provider on loopback is read without the proxy"


@pytest.mark.slow
async def test_published_key_that_is_private_malformed_or_for_another_use_is_skipped() -> None:
    unusable: list[Any] = [
        ECAlgorithm.to_jwk(OLD, as_dict=True),
        jwk(OLD, use="enc"),
        jwk(OLD, key_ops=["deriveKey"]),
        jwk(OLD, key_ops=7),
        jwk(OLD, alg="ECDH-ES"),
        jwk(OLD, x="AA"),
        jwk(OLD, y=None),
        {"kty": "EC"},
        {"kty": "oct", "k": "c2VjcmV0"},
        jwk(RSA),
        "text",
        None,
    ]
    with serving() as provider:
        provider.publish(*unusable, jwk(NEW, key_ops=["verify"]))
        async with gateway(issuers=(read(source_of(provider)),)) as world:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(IssuerKeys((source_of(provider),), world.host).run)
                assert await trio.to_thread.run_sync(status_with, world.address, token(NEW)) == 200
                nursery.cancel_scope.cancel()
            assert world.host.config.issuers[0].key == pem(NEW)


@pytest.mark.slow
async def test_key_file_is_read_again_and_may_have_several_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("runtime.node.workers.issuer_keys.POLL_S", 0.02)
    file = tmp_path / "keys.pem"
    file.write_bytes(pem(OLD))

    def story(service: IssuerKeys, url: str) -> None:
        file.write_bytes(pem(OLD) + pem(NEW))
        until(lambda: status_with(url, token(NEW)) == 200)
        file.write_bytes(pem(RSA))
        until(lambda: "ES256 needs" in str(service.problems()))
        assert status_with(url, token(OLD)) == 200
        file.write_bytes(pem(NEW))
        until(lambda: status_with(url, token(OLD)) == 401)
        assert (status_with(url, token(NEW)), service.problems()) == (200, [])

    async with polling(JwtIssuer("ES256", file, "torpor", APP, issuer=ISS)) as (service, url):
        await trio.to_thread.run_sync(story, service, url)
