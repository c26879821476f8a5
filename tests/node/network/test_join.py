"""``torpor join`` and ``torpor login`` against a real listener, with real TLS. The whole way, with
nodes, is in ``tests/wheels/hosts.py``."""

from __future__ import annotations

import datetime as dt
import socket
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import cast

import msgspec
import pytest
import trio
import trio.testing
from attrs import define, evolve, field
from click.testing import CliRunner
from cryptography import x509

from protocol.wire.versions import NEWEST, UNKNOWN, Versions
from runtime.common.settings import saved, tls_pair
from runtime.common.settings.load import SAVED, load
from runtime.common.settings.tls_pair import Pair
from runtime.node import setup
from runtime.node.network import cluster_ca, identity
from runtime.node.network.cluster_ca import ClusterCa, IssuedTls, ca_key, der
from runtime.node.network.join import client, tokens
from runtime.node.network.join.client import NotJoined
from runtime.node.network.join.server import PROOF, JoinServer, Welcome
from runtime.node.network.join.tokens import Token
from runtime.node.network.keyring import Secret
from tests.docs.blocks import ROOT
from tests.ports import free_port
from torpor.cli import profiles
from torpor.cli.main import main

PEER = "12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"
FREE_PORTS = [f"{key}=0.0.0.0:0" for key in setup.PORTS]
FREE_PORTS += ["node.listen_addresses=[/ip4/0.0.0.0/tcp/0]", f"node.raft_port={free_port()}"]
OTHER = ClusterCa(b"another cluster's secret", "other")


@define
class Cluster:
    """One node's listener. ``secret``: the current one."""

    ca: ClusterCa
    secret: bytes
    welcome: Welcome
    url: str = ""
    syncing: bool = False
    admitted: list[str] = field(factory=list[str])

    def token(self, lifetime_s: int = 600) -> Token:
        return Token.issue(self.secret, self.ca.hash, round(time.time()) + lifetime_s)


@asynccontextmanager
async def cluster(place: Path, *settings: str) -> AsyncGenerator[Cluster]:
    (place := place / "first").mkdir()
    identity.mint(place)
    secret, file = identity.load(place).secret, place / identity.DIRECTORY / identity.SECRET
    with socket.create_server(("127.0.0.1", 0)) as peers:
        address = f"/ip4/127.0.0.1/tcp/{peers.getsockname()[1]}/p2p/{PEER}"
        its = load(None, settings)
        history = b"h" * 32 if its.history.url else b""
        welcome = Welcome(file.read_bytes(), [address], saved.inherited(its), history, UNKNOWN)
        made = Cluster(ClusterCa(ca_key(secret), identity.cluster_id(secret)), secret, welcome)
        server = JoinServer(
            socket.create_server(("127.0.0.1", 0)),
            "127.0.0.1",
            made.ca,
            lambda: made.secret,
            lambda: None if made.syncing else made.welcome,
            made.admitted.append,
            lambda: tokens.kept(place, made.secret),
        )
        made.url = server.invitation()["url"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.run)
            yield made
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def impostor(
    pair: Pair, respond: Callable[[bytes], Awaitable[bytes]] | bytes = b""
) -> AsyncGenerator[tuple[str, list[bytes]]]:
    """A server with this certificate. Yields its URL, and the requests that it has received."""
    received: list[bytes] = []

    async def serve(stream: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError):
            if request := bytes(await stream.receive_some()):
                received.append(request)
                await stream.send_all(await respond(request) if callable(respond) else respond)

    listeners = await trio.open_ssl_over_tcp_listeners(0, tls_pair.context(pair), host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, listeners)
        port = cast("trio.SocketListener", listeners[0].transport_listener).socket.getsockname()[1]
        yield f"https://127.0.0.1:{port}", received
        nursery.cancel_scope.cancel()


def ok(body: bytes, headers: str = "") -> bytes:
    return f"HTTP/1.1 200 OK\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


async def join(data: Path, url: str, token: str, *changes: str) -> str:
    given = [f"node.data_dir={data}", *FREE_PORTS, *changes]
    return await trio.to_thread.run_sync(setup.join, None, given, url, token)


async def rejected(place: Path, url: str, token: str) -> str:
    with pytest.raises(NotJoined) as caught:
        await join(place / "data", url, token)
    assert not (place / "data").exists()
    assert not token or token[-32:] not in str(caught.value)
    return str(caught.value)


@pytest.mark.slow
async def test_preshared_token_admits_only_its_holder_and_only_to_a_cluster_that_has_it(
    tmp_path: Path,
) -> None:
    chosen = "0123456789abcdef" * 2
    async with cluster(tmp_path) as its:
        assert "the token is wrong" in await rejected(tmp_path, its.url, chosen)
        tokens.keep(tmp_path / "first", Token.parse(chosen), its.secret)
        assert "the token is wrong" in await rejected(tmp_path, its.url, chosen[::-1])
        assert "no join token" in await rejected(tmp_path, its.url, chosen[:-1])
        async with impostor(its.ca.issue(["127.0.0.1"]), ok(b"{}", f"{PROOF}: 0\r\n")) as (url, _):
            assert "does not have the cluster's" in await rejected(tmp_path, url, chosen)
        assert "joined the cluster" in await join(tmp_path / "data", its.url, chosen)


@pytest.mark.slow
async def test_a_wrong_or_expired_token_gets_an_error_and_changes_nothing(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as its:
        good, expired = its.token(), its.token(-1)
        for token, error in (
            (expired.text, "the token expired at"),
            (evolve(expired, expires=good.expires).text, "the token is wrong"),
            (evolve(good, secret=bytes(16)).text, "the token is wrong"),
            (good.text[:-1], "incomplete"),
            ("", "missing"),
        ):
            said = await rejected(tmp_path, its.url, token)
            assert error in said
            assert "torpor node token" in said
        its.syncing = True  # it may have missed the rotation
        assert "still syncing" in await rejected(tmp_path, its.url, good.text)
        its.secret, its.syncing = b"rotated", False
        assert "rotation" in await rejected(tmp_path, its.url, good.text)
        assert not its.admitted
        assert "joined the cluster" in await join(tmp_path / "data", its.url, its.token().text)
        assert its.admitted == ["127.0.0.1"]


async def test_a_release_that_is_too_old_for_the_cluster_writes_nothing(tmp_path: Path) -> None:
    async with cluster(tmp_path) as its:
        later = Versions("9.0.0", *[NEWEST + 1] * 4)
        its.welcome = msgspec.structs.replace(its.welcome, versions=later)
        assert "too old for this cluster" in await rejected(tmp_path, its.url, its.token().text)


async def test_a_cluster_of_0_2_0_is_refused_with_how_to_import_it(tmp_path: Path) -> None:
    async with cluster(tmp_path) as its:
        its.welcome = msgspec.structs.replace(its.welcome, versions=Versions("0.2.0", 1, 1, 1, 1))
        assert "`torpor import`" in await rejected(tmp_path, its.url, its.token().text)


@pytest.mark.slow
async def test_join_sends_no_request_to_a_server_of_another_cluster(tmp_path: Path) -> None:
    async with cluster(tmp_path) as its:
        theirs = OTHER.issue(["127.0.0.1"])
        with_our_ca = theirs.certificate.replace(OTHER.pem.encode(), its.ca.pem.encode())
        for pair, error in (
            (theirs, "is not a node of the token's cluster"),
            (evolve(theirs, certificate=with_our_ca), "cannot prove"),
        ):
            async with impostor(pair, ok(b"")) as (url, received):
                assert error in await rejected(tmp_path, url, its.token().text)
            assert not received


@pytest.mark.slow
async def test_a_wrong_url_or_a_closed_port_is_named(tmp_path: Path) -> None:
    async with cluster(tmp_path) as its:
        token = its.token().text
        async with impostor(its.ca.issue(["localhost"]), ok(b"{}")) as (url, _):
            assert "is a gateway for clients" in await rejected(tmp_path, url, token)
        assert "not https://host:port" in await rejected(tmp_path, "10.0.0.1", token)
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            port = closed.getsockname()[1]
            assert "is not reachable" in await rejected(
                tmp_path, f"https://127.0.0.1:{port}", token
            )
            its.welcome.peers[:] = [f"/ip4/127.0.0.1/tcp/{port}/p2p/{PEER}"]
            assert f"port {port}" in await rejected(tmp_path, its.url, token)


@pytest.mark.slow
async def test_a_retired_machine_with_the_key_of_the_ca_cannot_relay_or_answer_a_join(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as its:
        token, pair = its.token(), its.ca.issue(["127.0.0.1"])

        async def relay(request: bytes) -> bytes:
            trusting = ssl.create_default_context(cadata=its.ca.pem)
            port = int(its.url.rpartition(":")[2])
            real = await trio.open_ssl_over_tcp_stream("127.0.0.1", port, ssl_context=trusting)
            async with real:
                await real.send_all(request)
                return bytes(await real.receive_some())

        async with impostor(pair, relay) as (url, received):
            assert "the token is wrong" in await rejected(tmp_path, url, token.text)
        assert token.secret.hex().encode() not in received[0]
        assert not its.admitted
        guessed = evolve(token, secret=bytes(16)).response_proof(der(pair), b"{}")
        async with impostor(pair, ok(b"{}", f"{PROOF}: {guessed}\r\n")) as (url, _):
            assert "may be a retired machine" in await rejected(tmp_path, url, token.text)


async def test_garbage_and_silent_connections_do_not_end_the_listener(tmp_path: Path) -> None:
    async with cluster(tmp_path) as its:
        port = int(its.url.rpartition(":")[2])
        trusting = ssl.create_default_context(cadata=its.ca.pem)
        secure = partial(trio.open_ssl_over_tcp_stream, ssl_context=trusting, https_compatible=True)
        async with await trio.open_tcp_stream("127.0.0.1", port):
            for connect in (trio.open_tcp_stream, secure):
                for garbage in (b"GET / HTTP/1.1\r\n\r\n", b"\xff" * 20_000):
                    async with await connect("127.0.0.1", port) as stream:
                        with suppress(trio.BrokenResourceError):
                            await stream.send_all(garbage)
                            assert b"200" not in await stream.receive_some()
            welcome, _ = await trio.to_thread.run_sync(client.request, its.url, its.token())
        assert welcome == its.welcome


@pytest.mark.slow
async def test_joining_node_inherits_settings_and_bucket_and_needs_its_token_only_once(
    tmp_path: Path,
) -> None:
    theirs = ["database.replication_factor=5", "database.create=explicit", "gateway.workers=4"]
    theirs += ["history.url=s3://backups/torpor", "history.secret_file=x", "node.zone=a"]
    data = tmp_path / "data"
    async with cluster(tmp_path, *theirs) as its:
        said = await join(data, its.url, its.token().text, "database.create=write")
        assert "database.replication_factor=5" in said
        assert identity.load(data).secret == its.secret
        later = load(None, [f"node.data_dir={data}"], saved=True)
        assert (later.database.replication_factor, later.database.create) == (5, "write")
        assert (later.gateway.workers, later.node.zone) == (1, "")
        assert later.history.url == "s3://backups/torpor"
        assert later.history.secret_file is not None
        assert bytes.fromhex(later.history.secret_file.read_text()) == b"h" * 32
        assert list(later.discovery.bootstrap_peers) == its.welcome.peers
        assert later.gateway.uses_cluster_ca
        assert not any(file.stat().st_mode & 0o077 for file in data.glob("identity/*"))

        before = (data / SAVED).read_bytes(), identity.load(data)
        for token in ("", its.token(-1).text):
            assert "already" in await join(data, its.url, token)
        with pytest.raises(NotJoined, match="belongs to another cluster"):
            await join(data, its.url, evolve(its.token(), ca_hash=OTHER.hash).text)
        assert ((data / SAVED).read_bytes(), identity.load(data)) == before
        assert len(its.admitted) == 1

        # A rotation has left this node out. A new token brings it back, and an old one does no harm.
        old, rotated = its.token(), before[1].keyring.merged([Secret(1, b"n" * 32)])
        its.secret = rotated.current.key
        its.welcome = msgspec.structs.replace(its.welcome, secret=rotated.text())
        assert "keeps its cluster secret" in await join(data, its.url, old.text)
        assert identity.load(data) == before[1]
        await join(data, its.url, its.token().text)
        assert identity.load(data) == evolve(before[1], keyring=rotated)

        # A cluster that was restored from this one has the same CA, and another secret.
        restored = evolve(rotated, founding=b"r" * 32).merged([Secret(2, b"m" * 32)])
        its.welcome = msgspec.structs.replace(its.welcome, secret=restored.text())
        with pytest.raises(NotJoined, match="belongs to another cluster"):
            await join(data, its.url, its.token().text)
        assert identity.load(data).keyring == rotated


@pytest.mark.parametrize(
    "changes",
    [
        [],
        [
            "gateway.listen=[::]:9443",
            "node.advertise_host=::1",
            "gateway.tls_names=['*.a.b', '::2']",
        ],
        ["logging.file=/a b/#: ü", "gateway.cors_origins=['*']", "rqlite.confine=off"],
        ["database.hibernation_timeout=0", "history.lag=250ms", "node.disk_reserve=0B"],
        [f"security.api_keys=[{{application: a, sha256: '{'1' * 64}'}}]", "recorder.enabled=false"],
    ],
)
def test_saved_settings_are_read_back_as_they_were(tmp_path: Path, changes: Sequence[str]) -> None:
    here = [f"node.data_dir={tmp_path}"]
    settings = load(ROOT / "configs/node.yaml", [*here, *changes])
    (tmp_path / SAVED).write_text(saved.text(settings))
    assert load(None, here, saved=True) == settings


async def test_certificate_is_renewed_before_it_expires_and_for_a_new_address(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, renewed = dt.datetime.now(dt.UTC), list[Pair]()
    tls = IssuedTls(OTHER, ["db1.example.org"], lambda: now)

    async def current() -> x509.Certificate:
        with trio.move_on_after(cluster_ca.POLL_S * 2.5):
            await tls.monitor(renewed.append)
        return x509.load_pem_x509_certificate(tls.pair.certificate)

    assert await current()
    assert not renewed
    for days in (40, 4000, -4000):  # the clock was wrong, and is set back
        now += dt.timedelta(days=days)
        certificate = await current()
        assert certificate.not_valid_before_utc < now < tls.ends - dt.timedelta(days=300)
    monkeypatch.setattr(cluster_ca, "own_hosts", lambda: frozenset({"10.9.9.9"}))
    names = (await current()).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert {str(name.value) for name in names.value} == {"db1.example.org", "10.9.9.9"}
    assert len(renewed) == 4
    assert renewed[-1] == tls.pair


@pytest.mark.slow
async def test_login_sends_its_key_only_to_the_pinned_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    ours = ClusterCa(b"our secret", "ours")
    who = ok(b'{"key": "0", "app": "", "scope": "operator"}', "Content-Type: application/json\r\n")

    async def torpor(*words: str) -> str:
        invoke = partial(CliRunner().invoke, main, words, input="the-key\n")
        return (await trio.to_thread.run_sync(invoke)).output

    pin = f"--ca-hash=sha256:{ours.hash}"
    theirs = OTHER.issue(["127.0.0.1"])
    with_our_ca = theirs.certificate.replace(OTHER.pem.encode(), ours.pem.encode())
    for pair, options, error in (
        (theirs, [pin], "is not the cluster that you named"),
        (evolve(theirs, certificate=with_our_ca), [pin], "is not accepted"),
        (ours.issue(["db1"]), [pin], "add 127.0.0.1 to gateway.tls_names"),
        (ours.issue(["127.0.0.1"]), [], f"a private CA, with the hash sha256:{ours.hash}"),
    ):
        async with impostor(pair, who) as (url, received):
            assert error in await torpor("login", url, *options)
        assert not received
        assert not profiles.path().exists()
    async with impostor(ours.issue(["127.0.0.1"]), who) as (url, received):
        assert "logged in" in await torpor("login", url, pin)
        assert "logged in" in await torpor("login", url)  # the pin stays
    assert await torpor("--profile=127.0.0.1", "profile", "--ca") == ours.pem
    assert ClusterCa(b"our secret", "ours").pem == ours.pem  # as on another node

    async with impostor(theirs, who) as (url, received):
        profiles.save(profiles.Profiles("p", {"p": profiles.Profile(url, "the-key", ours.pem)}))
        assert "ANOTHER CA" in await torpor("login", url)
    assert not received
