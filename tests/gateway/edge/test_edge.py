"""Tests of what applies to every request: response headers, CORS, readiness, and what the log must
never contain."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from starlette.requests import Request
from starlette.responses import Response

from protocol.workers import Keys
from runtime.common.settings.load import SettingsError, load
from runtime.gateway.edge import asgi
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.exchange import HEADERS
from runtime.gateway.edge.parse_budget import ParseBudget
from runtime.gateway.log import Log
from tests.gateway.edge_world import answer as answered
from tests.gateway.edge_world import rest, serve
from tests.gateway.gateway_world import (
    SLOW,
    Problem,
    Rqlited,
    gateway,
    in_flight,
    kind_of,
    post,
    rqliteds,
)

SITE = "https://app.example.org"
MARKER = "marker-in-no-log"


@pytest.fixture
async def rqlited(tmp_path: Path) -> AsyncIterator[Rqlited]:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        yield running["one"]


def hardened(answer: httpx.Response) -> httpx.Response:
    for name, value in HEADERS:
        assert answer.headers.get_list(name.decode()) == [value.decode()], answer.request.url
    return answer


@pytest.mark.slow
async def test_every_response_has_security_headers_and_no_cors_headers_by_default() -> None:
    async with gateway() as world, world.client() as client:
        for path in ("/healthz", "/readyz", "/nothing", "/v1/database/list", "/v1/database/query"):
            for method in ("GET", "POST", "OPTIONS", "DELETE"):
                node_requests = {"Origin": SITE, "Access-Control-Request-Method": "POST"}
                answer = hardened(await client.request(method, path, headers=node_requests))
                assert not [name for name in answer.headers if name.startswith("access-control")]
                assert len(answer.headers["x-request-id"]) == 16
        async with world.client("") as outsider:
            hardened(await outsider.get("/v1/database/list"))


@pytest.mark.slow
async def test_cors_allows_only_the_configured_origins() -> None:
    async with gateway(origins=(SITE,)) as world, world.client() as client:
        node_requests = {"Origin": SITE, "Access-Control-Request-Method": "POST"}
        node_requests["Access-Control-Request-Headers"] = (
            "authorization, content-type, idempotency-key, x-torpor-database-id"
        )
        preflight = hardened(await client.options("/v1/database/query", headers=node_requests))
        assert preflight.status_code == 200
        assert preflight.headers["access-control-allow-origin"] == SITE
        assert "access-control-allow-credentials" not in preflight.headers
        answer = hardened(await client.get("/v1/database/list", headers={"Origin": SITE}))
        assert answer.headers["access-control-allow-origin"] == SITE
        assert "X-Request-Id" in answer.headers["access-control-expose-headers"]
        async with world.client("") as outsider:  # a page can read why it was rejected
            refused = await outsider.get("/v1/database/list", headers={"Origin": SITE})
            assert refused.headers["access-control-allow-origin"] == SITE
        for other in ("https://evil.example.org", "null", f"{SITE}.evil.example.org"):
            answer = await client.get("/v1/database/list", headers={"Origin": other})
            assert "access-control-allow-origin" not in answer.headers
            assert (
                await client.options(
                    "/v1/database/query", headers=node_requests | {"Origin": other}
                )
            ).status_code == 400


GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


def saying(*headers: tuple[bytes, bytes], body: bytes = b"said") -> Any:
    """An application that answers this."""

    async def app(_scope: Any, _receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": list(headers)})
        await send({"type": "http.response.body", "body": body})

    return app


def test_header_set_by_a_handler_overrides_the_default_security_header() -> None:
    app = saying((b"Content-Security-Policy", b"default-src 'self'"), (b"content-length", b"4"))
    with serve(app) as served, served.client() as client:
        client.sendall(GET)
        head = answered(client).partition(b"\r\n\r\n")[0]
        lines = (line.partition(b": ") for line in head.split(b"\r\n")[1:])
        headers = [(name, value) for name, _, value in lines]
        assert len(headers) == len(HEADERS) + 2 == len(dict(headers))
        assert dict(headers) == dict(HEADERS) | {
            b"content-security-policy": b"default-src 'self'",
            b"content-length": b"4",
            b"x-request-id": dict(headers)[b"x-request-id"],
        }


def test_repeated_headers_are_joined_and_trailers_are_ignored() -> None:
    """Otherwise a proxy and the gateway could take a request for those of two applications."""

    async def echo(scope: Any, receive: Any, send: Any) -> None:
        await Request(scope, receive).body()
        await Response(scope[asgi.EXCHANGE].headers[b"x-name"])(scope, receive, send)

    with serve(echo) as served, served.client() as client:
        head = b"POST / HTTP/1.1\r\nX-Name: a\r\nx-name: b\r\nTransfer-Encoding: chunked\r\n\r\n"
        client.sendall(head + b"0\r\nX-Name: trailer\r\n\r\n")
        assert answered(client).endswith(b"\r\n\r\na, b")


class Nobody:
    """An owner that counts no connection."""

    def __init__(self) -> None:
        self.budget = ParseBudget()
        self.tasks: set[asyncio.Task[None]] = set()

    def began(self, connection: Connection) -> None: ...

    def ended(self, connection: Connection) -> None: ...


class Writes(asyncio.Transport):
    """Remembers each write."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []

    def write(self, data: Any) -> None:
        self.writes.append(bytes(data))

    def is_closing(self) -> bool:
        return False


@pytest.mark.parametrize("headers", [[(b"content-length", b"4")], []])
def test_response_is_sent_in_one_write_with_a_length_or_chunked(
    headers: list[tuple[bytes, bytes]],
) -> None:
    async def ask() -> list[bytes]:
        owner, transport = Nobody(), Writes()
        connection = Connection(asgi.mount(saying(*headers)), 20.0, owner)
        connection.connection_made(transport)
        connection.data_received(GET)
        await asyncio.sleep(0)
        connection.connection_lost(None)
        await asyncio.gather(*owner.tasks)
        assert not owner.tasks, "the connection's task ends with it"
        return transport.writes

    (whole,) = asyncio.run(ask())
    assert whole.startswith(b"HTTP/1.1 200")
    assert b"said" in whole.partition(b"\r\n\r\n")[2]


@pytest.mark.parametrize(
    "spoilt",
    [
        saying((b"x-id", b"1\r\nset-cookie: a=b"), (b"content-length", b"4")),
        saying((b"x-id", b"1\n"), (b"content-length", b"4")),
        saying((b"x-id", b"\0"), (b"content-length", b"4")),
        saying((b"x-id: 1\r\nx", b"1"), (b"content-length", b"4")),
        saying((b"content-length", b"5")),
        saying((b"content-length", b"3")),
    ],
)
def test_malformed_response_closes_the_connection_without_being_sent(spoilt: Any) -> None:
    with serve(spoilt) as served, served.client() as client:
        client.sendall(GET)
        said = rest(client)
        assert b"set-cookie" not in said
        assert b"said" not in said
        assert not said.startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize(
    "wrong", [f"{SITE}/", "app.example.org", "ftp://x", "https://x:y", "*.example.org"]
)
def test_R13_invalid_cors_origin_is_rejected(wrong: str) -> None:
    with pytest.raises(SettingsError, match="is not an origin"):
        load(None, [f'gateway.cors_origins=["{wrong}"]'])


@pytest.mark.slow
async def test_P61_gateway_is_healthy_but_not_ready_while_its_node_syncs() -> None:
    async with gateway() as world, world.client() as client:
        for complete in (True, False, True):
            world.host.send(None, Keys(None, (), complete))
            with trio.fail_after(20):
                while (answer := await client.get("/readyz")).is_success != complete:
                    pass  # until the frame has been read
            assert complete or kind_of(answer) == "unavailable"
            assert (await client.get("/healthz")).status_code == 200


@pytest.mark.real
@pytest.mark.long
async def test_stopping_gateway_reports_not_ready_on_open_connections_and_accepts_no_new_ones(
    rqlited: Rqlited,
) -> None:
    async with (
        gateway({("one", "users"): rqlited.url}, drain_s=20.0) as world,
        world.client() as client,
    ):
        assert (await client.get("/readyz")).json() == {"status": "ready"}
        async with world.client() as probe, trio.open_nursery() as nursery:
            await probe.get("/readyz")  # a connection that stays
            nursery.start_soon(lambda: post(client, "query", sql=SLOW.format(rows=3_000_000)))
            await in_flight(world)
            nursery.start_soon(world.host.stop_accepting)
            answer = await probe.get("/readyz")
            while answer.status_code == 200 and "connection" not in answer.headers:
                answer = await probe.get("/readyz")  # the worker has not received its signal yet
            assert kind_of(answer) == "stopping"
            with pytest.raises(httpx.ConnectError):  # not accepted by the system, and then reset
                await probe.get("/readyz")


@pytest.mark.real
async def test_no_log_line_holds_a_statement_an_argument_or_a_key(
    rqlited: Rqlited, capfd: pytest.CaptureFixture[str]
) -> None:
    async with gateway({("one", "users"): rqlited.url}, log_level="debug", access=True) as world:
        bodies: list[dict[str, Any]] = [
            {"sql": f"SELECT '{MARKER}' AS x"},
            {"sql": f"SELECT {MARKER}"},
            {"sql": f"{MARKER} {MARKER}"},
            {"sql": "SELECT ? AS x", "args": [MARKER]},
            {"sql": "SELECT ? AS x", "args": [MARKER, {MARKER: MARKER}]},
            {"sql": f"ATTACH '{MARKER}' AS x"},
            {"sql": f'CREATE TABLE "{MARKER}" (v)'},
            {"sql": f'INSERT INTO "{MARKER}" VALUES (?) RETURNING v', "args": [MARKER]},
            {
                "queries": [
                    f"INSERT INTO \"{MARKER}\" VALUES ('{MARKER}')",
                    {"sql": f"INSERT INTO {MARKER}"},
                ]
            },
            {"schema": f"CREATE TABLE x ('{MARKER}')"},
            {"table_name": MARKER},
            {MARKER: MARKER},
            {"database": MARKER * 30, "sql": "SELECT 1"},
        ]
        endpoints = [
            "query",
            "exec",
            "transaction",
            "schema",
            "create-table",
            "drop-table",
            "list",
            MARKER,
        ]
        answered = 0
        for key in (world.keys["one"], MARKER):
            for headers in (
                {"Authorization": f"Bearer {key}"},
                {"X-API-Key": key},
                {"Authorization": MARKER},
            ):
                async with world.client("", headers=headers | {"Cookie": MARKER}) as client:
                    for endpoint in endpoints:
                        for body in (
                            bodies if headers.get("X-API-Key") == world.keys["one"] else bodies[:1]
                        ):
                            await client.post(
                                f"/v1/database/{endpoint}?{MARKER}",
                                json={"database": "users"} | body,
                            )
                            answered += 1
                        await client.post(f"/v1/database/{endpoint}", content=MARKER.encode())
                        await client.get(f"/v1/database/{endpoint}?database={MARKER}")
                        answered += 2
        world.engine.refuse = Problem("instance-failed", "rqlited did not start")
        async with world.client() as client:
            failed = await client.post(
                "/v1/database/exec", json={"database": "other", "sql": f"DELETE FROM '{MARKER}'"}
            )
            assert failed.status_code == 503
        port = int(world.address.rpartition(":")[2])
        for garbage in (f"{MARKER}\r\n\r\n", f"GET /{MARKER} HTTP/1.1\r\n{MARKER}\r\n\r\n"):
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(garbage.encode())
                assert b"400" in await stream.receive_some()
    said = capfd.readouterr().err
    lines = [json.loads(line) for line in said.splitlines() if line.startswith("{")]
    requests = [line for line in lines if line["event"] == "request"]
    assert len(requests) == answered + 1
    assert {line["level"] for line in requests} == {"info", "warning"}
    assert {"query", "exec", "transaction"} <= {
        line["path"].rpartition("/")[2] for line in requests
    }
    for secret in (MARKER, world.keys["one"]):
        assert secret not in said


def test_a_flood_of_rejections_does_not_flood_the_log(capfd: pytest.CaptureFixture[str]) -> None:
    log = Log("info", 1)
    for _ in range(1_000):
        log.access("0" * 16, "POST", "/v1/database/query", "one", 503, 0.5, "busy")
    assert 1 <= capfd.readouterr().err.count('"warning"') < 100


def test_unexpected_error_is_logged_with_its_type_and_location_but_not_its_message(
    capfd: pytest.CaptureFixture[str],
) -> None:
    def fails(argument: str) -> None:
        raise KeyError(argument)

    try:
        try:
            fails(MARKER)
        except KeyError as error:
            raise ValueError(f"from {MARKER}") from error
    except ValueError as error:
        Log("info", 1).failed("0123456789abcdef", error)
    line = json.loads(capfd.readouterr().err)
    assert (line["kind"], line["request_id"]) == ("ValueError", "0123456789abcdef")
    assert any("test_edge.py" in place for place in line["places"])
    assert MARKER not in json.dumps(line)


@pytest.mark.slow
async def test_ordinary_requests_are_not_logged_without_an_access_log(
    capfd: pytest.CaptureFixture[str],
) -> None:
    async with gateway() as world, world.client() as client:
        assert (await client.get("/healthz")).status_code == 200
    assert "request_id" not in capfd.readouterr().err


@pytest.mark.slow
def test_R60_failure_to_write_a_log_line_does_not_raise() -> None:
    program = (
        "from runtime.gateway.log import Log; "
        "[Log('info', 1, access=True).access('0' * 16, 'GET', '/healthz', '', 200, "
        "0.001, '') for _ in range(1000)]"
    )
    with Path("/dev/full").open("ab") as full:
        assert (
            subprocess.run([sys.executable, "-c", program], stderr=full, check=False).returncode
            == 0
        )
