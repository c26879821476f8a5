"""What a request costs a worker, counted in Python calls, which do not depend on the load."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from types import FrameType

import pytest
import trio
import uvloop

from protocol.workers import LeaseGranted
from runtime.channel.frames import Gate
from runtime.channel.worker_config import WorkerConfig
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.listener import Listener
from runtime.gateway.log import Log
from runtime.gateway.main import Components
from runtime.gateway.pool.storage import Storage
from runtime.gateway.routing.schema_gate import KnownSets
from runtime.trust.key_ring import new_key
from tests.gateway.edge_world import answer
from tests.gateway.gateway_world import databases, rqliteds

pytestmark = pytest.mark.real

SQL = "SELECT ? AS id"
EXECUTE = {"type": "execute", "stmt": {"sql": SQL, "args": [{"type": "integer", "value": "1"}]}}
READS = {
    "/v1/database/query": {"database": "users", "sql": SQL, "args": [1]},
    "/db/users/v2/pipeline": {"baton": None, "requests": [EXECUTE, {"type": "close"}]},
}


async def calls_of_a_read(url: str, path: str) -> Counter[str]:
    """The functions that a worker calls or resumes for a read that is alone in its group. Of many
    reads it takes the cheapest, which has not had to pass a barrier or to start a sandbox."""
    key, digest = new_key()
    config, log, sets = WorkerConfig({digest: "shop"}, lease_s=60), Log("info", 0), KnownSets()
    sets.loaded.set()
    parts = Components(config, lambda _frame: None, log, Storage(), sets)
    parts.gates.update(Gate("incarnation", "shop", "users", 1, True, url, databases[url]))
    parts.gates.leases.grant(LeaseGranted(1 << 62, ("incarnation",)))
    body = json.dumps(READS[path])
    head = (
        f"Host: x\r\nAccept: */*\r\nAuthorization: Bearer {key}\r\nContent-Type: application/json"
    )
    request = f"POST {path} HTTP/1.1\r\n{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    reads = [Counter[str]()]

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            if frame.f_code is Connection.data_received.__code__:
                reads.append(Counter[str]())
            reads[-1][frame.f_code.co_qualname] += 1

    def send_reads() -> None:
        with socket.create_connection(listening.getsockname()) as client:
            for _ in range(200):
                client.sendall(request.encode())
                assert answer(client).startswith(b"HTTP/1.1 200")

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
            parts.upstream.retire(url)
            await parts.sandboxes.end()
    return min(reads[1:], key=Counter.total)


@pytest.mark.parametrize("path", READS)
async def test_point_read_takes_at_most_240_python_calls(tmp_path: Path, path: str) -> None:
    """The limit is a fifth above the count that was reached."""
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        calls = await trio.to_thread.run_sync(uvloop.run, calls_of_a_read(running["one"].url, path))
    assert calls["Reads.run"], "the whole request was counted"
    assert calls.total() <= 240, calls
