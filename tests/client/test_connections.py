"""The connections of a process share their sockets, and leave a machine that has gone silent.

Each test reaches one real node over TLS: first through a relay, and directly as its second gateway.
"""

from __future__ import annotations

import asyncio
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

from tests.client.relay import STALL_BYTES, Relay
from tests.gateway.tls_world import Authority
from tests.launcher import Node, blocking_cluster
from torpor import AsyncClient, Client, dbapi
from torpor.sockets import SILENT_S

pytestmark = pytest.mark.real

AUTHORITY = Authority()

DJANGO = """
import sys, threading, django
from django.conf import settings
from django.core import signals
from django.db import connection

key, _, place = sys.argv[1].removeprefix("torpor://:").partition("@")
database = {"ENGINE": "torpor.django", "NAME": f"torpor://{place}", "PASSWORD": key}
settings.configure(DATABASES={"default": database})
django.setup()

def pages(count):
    for _ in range(count):
        thread = threading.Thread(target=page)
        thread.start()
        thread.join()

def page():
    signals.request_started.send(None)
    print(*connection.cursor().execute("SELECT 1").fetchone(), end="")
    signals.request_finished.send(None)

for line in sys.stdin:
    pages(int(line))
    print(flush=True)
"""
FORKS = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from torpor import dbapi

def echo(number):
    sent = (os.getpid(), number)
    assert dbapi.connect(sys.argv[1]).execute("SELECT ?, ?", sent).fetchone() == sent

echo(0)
if not os.fork():
    sys.exit(echo(1))
assert os.wait()[1] == 0
# A write is never repeated, so this one fails if the child has used or ended the TLS session.
dbapi.connect(sys.argv[1], autocommit=True).execute("INSERT INTO t VALUES ('parent')")
with ThreadPoolExecutor(4) as threads:
    list(threads.map(echo, range(100)))
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    directory = tmp_path_factory.mktemp("connections")
    certificate, key = AUTHORITY.pair().write(directory)
    gateway = {"tls_certificate": str(certificate), "tls_key": str(key)}
    with blocking_cluster(directory, 1, gateway=gateway) as (node,):
        with Client(node.app, [node.gateway], node.key, tls=AUTHORITY.trusting()) as client:
            client.database("main").execute("CREATE TABLE t (x)")
        yield node


@pytest.fixture
def relay(node: Node) -> Iterator[Relay]:
    with closing(Relay(int(node.gateway.rpartition(":")[2]))) as relay:
        yield relay


@pytest.fixture
def address(node: Node, relay: Relay, tmp_path: Path) -> str:
    ca = tmp_path / "ca.pem"
    ca.write_text(AUTHORITY.certificate())
    direct = node.gateway.removeprefix("https://")
    return f"torpor://:{node.key}@{relay.host}/{node.app}/main?peer={direct}&ca={ca}"


def run(address: str, sql: str, *args: Any) -> list[Any]:
    with closing(dbapi.connect(address, autocommit=True)) as connection:
        return connection.execute(sql, args).fetchall()


@pytest.mark.long
def test_django_pages_share_one_socket_and_wait_for_a_silent_machine_once(
    address: str, relay: Relay
) -> None:
    command = [sys.executable, "-c", DJANGO, address]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as site:

        def serve(pages: int) -> None:
            print(pages, file=site.stdin, flush=True)
            assert site.stdout.readline().strip() == "1" * pages

        serve(20)
        assert len(relay.accepted) == 1
        relay.fall_silent()
        serve(1)
        relay.accept_again()
        serve(3)
        assert len(relay.accepted) == 1


@pytest.mark.long
def test_all_engines_avoid_a_machine_that_an_asynchronous_one_has_found_silent(
    address: str, relay: Relay
) -> None:
    async def read_twice() -> None:
        engine = create_async_engine(address.replace("torpor:", "torpor+async:"))
        async with engine.connect() as connection:
            assert await connection.scalar(text("SELECT 1")) == 1
            relay.fall_silent()
            assert await connection.scalar(text("SELECT 2")) == 2
        await engine.dispose()

    asyncio.run(read_twice())
    before = len(relay.accepted)
    relay.accept_again()
    engine = create_engine(address)
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT 3")) == 3
    engine.dispose()
    assert len(relay.accepted) == before


@pytest.mark.long
def test_write_is_not_repeated_after_its_machine_goes_silent(address: str, relay: Relay) -> None:
    relay.dies_in_request = True
    value = "x" * STALL_BYTES
    with pytest.raises(dbapi.InternalError) as caught:
        run(address, "INSERT INTO t VALUES (?)", value)
    assert caught.value.problem.type == "broken"
    relay.accept_again()
    assert run(address, "SELECT count(*) FROM t WHERE x = ?", value) == [(0,)]
    assert len(relay.accepted) == 1


@pytest.mark.long
def test_large_read_fails_over_from_a_silent_machine(address: str, relay: Relay) -> None:
    read = (address, "SELECT length(?)", "x" * 100_000)
    assert run(*read) == [(100_000,)]
    relay.fall_silent()
    assert run(*read) == [(100_000,)]


@pytest.mark.long
def test_slow_machine_keeps_its_queries_and_uploads(
    node: Node, relay: Relay, tmp_path: Path
) -> None:
    size = 2_000_000
    file = tmp_path / "upload.db"
    with closing(sqlite3.connect(file)) as source:
        source.execute(f"CREATE TABLE t AS SELECT zeroblob({size}) AS x")
    target = (node.app, [f"https://{relay.host}"], node.key)

    async def query_asynchronously() -> None:
        client = AsyncClient(*target, tls=AUTHORITY.trusting())
        await client.database("main").query("SELECT length(?)", ["x" * size])
        await client.disconnect()

    relay.stall = SILENT_S + 3
    client = Client(*target, tls=AUTHORITY.trusting())
    with ThreadPoolExecutor(4) as threads:
        requests = [
            threads.submit(client.database("main").query, "SELECT length(?)", ["x" * STALL_BYTES]),
            threads.submit(client.database("main").query, "SELECT length(?)", ["x" * size]),
            threads.submit(client.database("uploaded").import_file, file),
            threads.submit(asyncio.run, query_asynchronously()),
        ]
    client.disconnect()
    # A second try would stall too, so a request succeeds only if a stall does not end it.
    assert [request.exception() for request in requests] == [None] * 4


def test_tokens_share_a_socket_but_not_their_rights(node: Node, address: str, relay: Relay) -> None:
    with Client(node.app, [node.gateway], node.key, tls=AUTHORITY.trusting()) as client:
        token = client.database("main").create_token(scope="read").text
    reader = address.replace(node.key, token)
    run(address, "INSERT INTO t VALUES ('key')")
    assert run(reader, "SELECT x FROM t WHERE x = 'key'") == [("key",)]
    assert len(relay.accepted) == 1
    with pytest.raises(dbapi.Error) as caught:
        run(reader, "INSERT INTO t VALUES ('token')")
    assert caught.value.problem.type == "forbidden"


def test_threads_and_forks_get_their_own_responses(address: str) -> None:
    subprocess.run([sys.executable, "-c", FORKS, address], check=True)


def test_address_trusts_only_its_own_ca(address: str, tmp_path: Path) -> None:
    assert run(address, "SELECT 1") == [(1,)]
    (tmp_path / "other.pem").write_text(Authority().certificate())
    with pytest.raises(dbapi.OperationalError, match="CERTIFICATE_VERIFY_FAILED"):
        run(address.replace("ca.pem", "other.pem"), "SELECT 1")
    with pytest.raises(dbapi.InterfaceError, match="ca needs TLS"):
        dbapi.connect(address + "&tls=false")


def test_getlimit_reports_the_limits_of_the_server(address: str) -> None:
    with closing(dbapi.connect(address)) as connection:
        parameters = connection.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER)
        columns = connection.getlimit(sqlite3.SQLITE_LIMIT_COLUMN)
    assert run(address, f"SELECT ?{parameters}", *[1] * parameters) == [(1,)]
    widest = "SELECT " + ", ".join("1" * columns)
    assert run(address, widest) == [(1,) * columns]
    with pytest.raises(dbapi.Error, match="too many columns"):
        run(address, widest + ", 1")
