"""What a request costs a worker, counted in Python calls, which do not depend on the load."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
import trio
import uvloop

from protocol.workers import LeaseGranted
from runtime.common.channel.frames import Gate
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.trust.key_ring import new_key
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.listener import Listener
from runtime.gateway.log import Log
from runtime.gateway.main import Components
from runtime.gateway.pool.storage import Storage
from runtime.gateway.routing.known_sets import KnownSets
from tests.gateway.edge_world import answer
from tests.gateway.gateway_world import databases, rqliteds

pytestmark = pytest.mark.real

READS = 200
SQL = "SELECT ? AS id"
EXECUTE = {"type": "execute", "stmt": {"sql": SQL, "args": [{"type": "integer", "value": "1"}]}}
STEP = {"database": "users", "format": "rows", "fetch": 5000, "missing_is_empty": True}
"""What the DB-API module sends with each statement, if its page cache is off."""
QUERY = {"sql": SQL, "args": [1]}


def query(_number: int, _previous: Any) -> tuple[str, Any]:
    return "/v1/database/query", {"database": "users", "format": "rows", **QUERY}


def pipeline(_number: int, _previous: Any) -> tuple[str, Any]:
    return "/db/users/v2/pipeline", {"baton": None, "requests": [EXECUTE, {"type": "close"}]}


def step(number: int, previous: Any) -> tuple[str, Any]:
    carried = {name: previous[name] for name in ("state", "session") if previous}
    return "/v1/database/session", STEP | carried | {"n": number, "queries": [QUERY]}


def step_in_transaction(number: int, previous: Any) -> tuple[str, Any]:
    path, body = step(number, previous)
    assert not previous or previous["in_transaction"]
    if not previous:
        body["queries"] = ["BEGIN", QUERY]
    return path, body | {"close": number == READS}


Read = Callable[[int, Any], tuple[str, Any]]
"""Returns the path and the body of a read, from its number and the response to the one before."""


async def calls_of_a_read(url: str, read: Read) -> Counter[str]:
    """The functions that a worker calls or resumes for a read that is alone in its group. Of many
    reads it takes the cheapest, which has not had to pass a barrier or to start a sandbox."""
    key, digest = new_key()
    config, log, sets = (
        WorkerConfig({digest: "shop"}, lease_s=60, peer="here"),
        Log("info", 0),
        KnownSets(),
    )
    sets.is_complete = True
    parts = Components(config, lambda _frame: None, log, Storage(), sets)
    parts.gates.update(Gate("incarnation", "shop", "users", 1, True, url, databases[url]))
    parts.gates.leases.grant(LeaseGranted(1 << 62, ("incarnation",)))
    head = (
        f"Host: x\r\nAccept: */*\r\nAuthorization: Bearer {key}\r\nContent-Type: application/json"
    )
    reads = [Counter[str]()]

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            if frame.f_code is Connection.data_received.__code__:
                reads.append(Counter[str]())
            reads[-1][frame.f_code.co_qualname] += 1

    def send_reads() -> None:
        with socket.create_connection(listening.getsockname()) as client:
            previous = None
            for number in range(1, READS + 1):
                path, members = read(number, previous)
                body = json.dumps(members)
                length = f"Content-Length: {len(body)}"
                client.sendall(f"POST {path} HTTP/1.1\r\n{head}\r\n{length}\r\n\r\n{body}".encode())
                response = answer(client)
                assert response.startswith(b"HTTP/1.1 200"), response
                previous = json.loads(response.partition(b"\r\n\r\n")[2])

    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        make = partial(Connection, parts.gateway.client, 20)
        listener = Listener(listening, make, lambda: None, 10, log)
        listener.start()
        sending = asyncio.get_running_loop().run_in_executor(None, send_reads)
        sys.setprofile(count)
        try:
            await sending
        finally:
            sys.setprofile(None)
            listener.leave()
            listener.abort()
            parts.router.leave()
            parts.upstream.retire(url)
            await parts.sandboxes.end()
    return min(reads[1:], key=Counter.total)


async def test_point_read_takes_at_most_240_python_calls_and_no_more_in_a_session(
    tmp_path: Path,
) -> None:
    """The limit is a fifth above the count that was reached."""
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        calls = {
            read: await trio.to_thread.run_sync(
                uvloop.run, calls_of_a_read(running["one"].url, read)
            )
            for read in (query, pipeline, step, step_in_transaction)
        }
    assert calls[query]["Reads.run"], "the read was counted"
    assert calls[pipeline]["Reads.run"], "the read was counted"
    for counted in calls.values():
        assert counted["Exchange.write"], "the response was counted"
        assert counted.total() <= 240, counted
    assert calls[step].total() <= calls[query].total(), calls[step] - calls[query]
    assert calls[step_in_transaction].total() <= calls[query].total()
