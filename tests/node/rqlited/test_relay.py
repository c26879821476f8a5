"""The real relay process admits only the members of each database, and can do little else.

Its backends are TLS servers that echo. ``tests/cluster/test_raft_port.py`` has real nodes."""

from __future__ import annotations

import os
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing
from attrs import Factory, define

from runtime.cli.spawned.node import children
from runtime.common.machine.ports import LOOPBACK
from runtime.node.network.bounds import PENDING
from runtime.node.rqlited import relay_server, tls
from runtime.node.rqlited.relay import Relay
from runtime.node.rqlited.relay_server import Route
from runtime.node.rqlited.usage import Usage
from tests.node.rqlited.attacker import client
from tests.ports import free_port, port_block

FIRST, SECOND = "s1-1-aaaa", "s1-2-bbbb"
GENERATION = 2
SECRET = b"secret"
HEADER = b"\x01"
"""A first byte that selects a service of rqlited. It gets no response."""
PAST_LINGER = 1.0
"""Seconds after which a backend that nobody needs has been reported as unused."""


@define
class Served:
    """A relay with the databases FIRST and SECOND behind it. They echo, close at ``exit``, and
    respond to ``wait`` once ``released`` is set."""

    directory: Path
    port: int
    routes: dict[str, AsyncExitStack] = Factory(dict[str, AsyncExitStack])
    reached: int = 0
    """How many TCP connections the backends have accepted."""
    released: trio.Event = Factory(trio.Event)
    reports: dict[str, list[bool]] = Factory(lambda: {FIRST: [], SECOND: []})
    """Whether each backend is in use, each time that this has changed."""

    async def until_unused(self, incarnation: str) -> None:
        while self.reports[incarnation][-1:] != [False]:  # noqa: ASYNC110
            await trio.sleep(0.01)

    @asynccontextmanager
    async def connected(self, incarnation: str) -> AsyncGenerator[trio.abc.Stream]:
        plain = await trio.open_tcp_stream(LOOPBACK, self.port)
        context, name = client(self.identity(incarnation)), tls.server_name(incarnation)
        with plain.socket:
            yield trio.SSLStream(plain, context, server_hostname=name)

    def identity(
        self, incarnation: str, generation: int = GENERATION, secret: bytes = SECRET
    ) -> Path:
        file = self.directory / f"{incarnation}-{generation}-{secret.hex()}.pem"
        file.write_bytes(tls.derive(secret, incarnation, generation))
        return file

    async def echo(self, stream: trio.abc.Stream) -> None:
        self.reached += 1
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                if data == b"exit":
                    return
                if data in (b"wait", HEADER):
                    await self.released.wait()
                await stream.send_all(data)

    async def exchange(self, context: ssl.SSLContext, incarnation: str, data: bytes) -> bytes:
        """Send ``data`` to the database, and return what comes back before the connection ends."""
        name = tls.server_name(incarnation) if incarnation else None
        plain, received = await trio.open_tcp_stream(LOOPBACK, self.port), bytearray()

        async def send() -> None:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(data)

        stream = trio.SSLStream(plain, context, server_hostname=name, https_compatible=True)
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(send)
            await trio.sleep(0.05)  # so that a large message fills all buffers
            with suppress(trio.BrokenResourceError):
                while len(received) < len(data) and (more := await stream.receive_some()):
                    received += more
        return bytes(received)

    async def as_member(self, incarnation: str, data: bytes = b"hello") -> bytes:
        return await self.exchange(client(self.identity(incarnation)), incarnation, data)


def relay_process() -> psutil.Process:
    (process,) = children(os.getpid(), relay_server.__name__)
    return process


@asynccontextmanager
async def relayed(directory: Path) -> AsyncGenerator[Served]:
    listener, ports = socket.create_server((LOOPBACK, 0), backlog=1024), [free_port(), free_port()]
    relay = Relay(listener, (min(ports), max(ports)))
    served = Served(directory, listener.getsockname()[1])
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
            for incarnation, port in zip((FIRST, SECOND), ports, strict=True):
                identity = served.identity(incarnation)
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(identity)
                serve = partial(trio.serve_ssl_over_tcp, served.echo, port, context, host=LOOPBACK)
                await nursery.start(serve)
                own = served.routes[incarnation] = await stack.enter_async_context(AsyncExitStack())
                route = Route(port, identity.read_text())
                usage = Usage()
                own.enter_context(relay.route(tls.server_name(incarnation), route, usage))
                nursery.start_soon(usage.track, lambda: True, served.reports[incarnation].append)
            nursery.start_soon(relay.run)
            yield served
            nursery.cancel_scope.cancel()
    assert not children(os.getpid(), relay_server.__name__)


@pytest.mark.slow
async def test_members_reach_their_own_databases(tmp_path: Path) -> None:
    async def check(incarnation: str, data: bytes) -> None:
        assert await served.as_member(incarnation, data) == data

    async with relayed(tmp_path) as served, trio.open_nursery() as nursery:
        nursery.start_soon(check, FIRST, os.urandom(32 << 20))
        nursery.start_soon(check, SECOND, b"small")


async def test_relay_rejects_clients_that_are_not_members_of_the_database(tmp_path: Path) -> None:
    async with relayed(tmp_path) as served:
        old_protocol = client(served.identity(FIRST))
        old_protocol.maximum_version = ssl.TLSVersion.TLSv1_2
        attempts = {
            "no certificate": (client(None), FIRST),
            "another database's": (client(served.identity(SECOND)), FIRST),
            "an older generation's": (client(served.identity(FIRST, GENERATION - 1)), FIRST),
            "another cluster's": (client(served.identity(FIRST, secret=b"other")), FIRST),
            "an unknown name": (client(served.identity("s1-3-cccc")), "s1-3-cccc"),
            "no name": (client(served.identity(FIRST)), ""),
            "TLS 1.2": (old_protocol, FIRST),
        }
        for what, (context, incarnation) in attempts.items():
            assert await served.exchange(context, incarnation, b"hello") == b"", what
        assert served.reached == 0
        assert await served.as_member(FIRST) == b"hello"


async def test_server_name_that_is_not_ascii_prints_nothing(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        client(None).wrap_bio(ssl.MemoryBIO(), hello, server_hostname="x" * 8).do_handshake()
    async with relayed(tmp_path) as served:
        async with await trio.open_tcp_stream(LOOPBACK, served.port) as stream:
            await stream.send_all(hello.read().replace(b"x" * 8, b"\xff" * 8))
            assert (await stream.receive_some())[0] == 21, "a TLS alert"
        assert await served.as_member(FIRST) == b"hello"
    assert capfd.readouterr().err == ""


async def test_no_write_succeeds_once_a_member_has_seen_its_connection_end(tmp_path: Path) -> None:
    """A write that succeeds after the end of its connection can block the pipeline of a Raft leader
    for ever."""
    async with relayed(tmp_path) as served:
        plain = await trio.open_tcp_stream(LOOPBACK, served.port)
        context, name = client(served.identity(FIRST)), tls.server_name(FIRST)
        async with trio.SSLStream(plain, context, server_hostname=name) as stream:
            await stream.send_all(b"exit")
            with suppress(trio.BrokenResourceError):
                await plain.receive_some()
            with pytest.raises(trio.BrokenResourceError):
                await plain.send_all(b"one more request")


async def test_removed_route_admits_nobody(tmp_path: Path) -> None:
    async with relayed(tmp_path) as served:
        assert await served.as_member(FIRST) == b"hello"
        await served.routes[FIRST].aclose()
        await trio.testing.wait_all_tasks_blocked()
        assert await served.as_member(FIRST) == b""
        assert await served.as_member(SECOND) == b"hello"


@pytest.mark.slow
async def test_idle_connections_of_an_attacker_do_not_displace_a_member(tmp_path: Path) -> None:
    """The member's connection is the oldest that waits, but its address is not the busiest."""
    async with relayed(tmp_path) as served, AsyncExitStack() as idle:
        plain = await trio.open_tcp_stream(LOOPBACK, served.port)
        flood = [
            await idle.enter_async_context(
                await trio.open_tcp_stream(LOOPBACK, served.port, local_address="127.0.0.2")
            )
            for _ in range(PENDING + 10)
        ]
        with pytest.raises(trio.BrokenResourceError):
            await flood[10].receive_some()
        context, name = client(served.identity(FIRST)), tls.server_name(FIRST)
        async with trio.SSLStream(plain, context, server_hostname=name) as stream:
            await stream.send_all(b"hello")
            assert await stream.receive_some() == b"hello"


@pytest.mark.slow
def test_relay_exits_quietly_if_its_node_ends_with_a_report_unread() -> None:
    of_node, channel = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with channel, socket.create_server((LOOPBACK, 0)) as listener:
        channel.send(relay_server.IN_USE)
        of_node.close()
        descriptor = listener.fileno()
        command = [sys.executable, "-m", relay_server.__name__, str(descriptor), "1", "1"]
        ended = subprocess.run(
            command, stdin=channel.fileno(), pass_fds=[descriptor], capture_output=True, check=False
        )
    assert (ended.returncode, ended.stderr) == (0, b"")


@pytest.mark.slow
async def test_restarted_relay_keeps_the_routes_of_the_killed_one(tmp_path: Path) -> None:
    async with relayed(tmp_path) as served:
        assert await served.as_member(FIRST) == b"hello"
        killed = relay_process()
        killed.kill()
        assert await served.as_member(SECOND) == b"hello"
        assert relay_process() != killed


@pytest.mark.slow
async def test_backend_is_in_use_from_a_members_request_until_its_response(tmp_path: Path) -> None:
    """The connection stays open, as those of Raft do."""
    async with relayed(tmp_path) as served, served.connected(FIRST) as stream:
        await stream.send_all(b"hello")
        assert await stream.receive_some() == b"hello"
        await trio.sleep(PAST_LINGER)
        await served.until_unused(FIRST)
        served.reports[FIRST].clear()

        await stream.send_all(b"wait")
        await trio.sleep(PAST_LINGER)
        assert served.reports == {FIRST: [True], SECOND: [False]}
        served.released.set()
        assert await stream.receive_some() == b"wait"
        await served.until_unused(FIRST)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["header only", "member leaves", "relay is killed"])
async def test_backend_becomes_unused_when_no_member_waits_for_it(tmp_path: Path, end: str) -> None:
    async with relayed(tmp_path) as served, AsyncExitStack() as connection:
        await served.until_unused(FIRST)
        stream = await connection.enter_async_context(served.connected(FIRST))
        await stream.send_all(HEADER if end == "header only" else b"wait")
        while True not in served.reports[FIRST]:  # noqa: ASYNC110
            await trio.sleep(0.01)
        if end == "member leaves":
            await connection.aclose()
        elif end == "relay is killed":
            relay_process().kill()
        await served.until_unused(FIRST)


@pytest.mark.slow
async def test_client_that_is_no_member_resumes_nothing(tmp_path: Path) -> None:
    async with relayed(tmp_path) as served:
        await served.until_unused(FIRST)
        assert await served.exchange(client(served.identity(SECOND)), FIRST, b"hello") == b""
        assert await served.as_member(SECOND) == b"hello"
        await trio.sleep(PAST_LINGER)
        assert served.reports[FIRST] == [False]
        assert True in served.reports[SECOND]


async def test_relay_process_is_confined_and_has_no_environment(tmp_path: Path) -> None:
    async with relayed(tmp_path) as served:
        assert await served.as_member(FIRST) == b"hello"
        process = relay_process()
        assert process.environ() == {}
        assert "Seccomp:\t2" in await trio.Path(f"/proc/{process.pid}/status").read_text()


def allowed_when_confined(backends: range, attempt: Callable[[], object]) -> bool:
    if not (pid := os.fork()):
        try:
            relay_server.confine(backends)
            attempt()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(pid, 0)[1] == 0


def test_confined_relay_can_only_connect_to_the_ports_of_rqlited(tmp_path: Path) -> None:
    (secret := tmp_path / "cluster.secret").touch()
    first, last = port_block().raft
    with (
        socket.create_server((LOOPBACK, first)),
        socket.create_server((LOOPBACK, 0)) as gateway,
        socket.socket(socket.AF_UNIX) as control,
    ):
        control.bind(f"\0{tmp_path}")
        control.listen()
        gateway_address, control_address = gateway.getsockname(), control.getsockname()
        attempts: dict[str, Callable[[], object]] = {
            "rqlited": lambda: socket.socket().connect((LOOPBACK, first)),
            "another port": lambda: socket.socket().connect(gateway_address),
            "a Unix socket": lambda: socket.socket(socket.AF_UNIX).connect(control_address),
            "a file": lambda: os.open(secret, os.O_RDONLY),
            "a signal": lambda: os.kill(1, 0),
            "a fork": os.fork,
        }
        backends = range(first, last + 1)
        allowed = [what for what, does in attempts.items() if allowed_when_confined(backends, does)]
    assert allowed == ["rqlited"]
