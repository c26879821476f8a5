"""Isolation between applications: one sends the worst that it can, and the reads of another one
have to stay fast.

First only the victim reads, at a steady pace through all three gateways. Then the attacker starts,
as a separate process (this module). It sends endless reads, statements that are costly to validate,
huge results and files, random hostile SQL, floods of small reads, and idle connections. No read of
the victim may fail, and its 99th percentile may at most triple.
"""

from __future__ import annotations

import json
import os
import random
import signal
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import httpx
import trio

from runtime.machine import priority
from tests.gateway.hostile_sql import Attacker
from tests.harness.clients import http_client, percentiles, post
from tests.harness.cluster import Cluster, Settings
from tests.harness.run import Run, Workload

PACE_S: Final = 0.02
MAX_RATIO: Final = 3.0
"""The accepted ratio of the 99th percentiles."""
ENDLESS: Final = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"
)
WIDE: Final = "SELECT " + "+".join("abs(1)" for _ in range(900))
LONG: Final = "SELECT '" + "x" * 250_000 + "'"
HUGE: Final = "SELECT hex(randomblob(4000000)) AS a"
NICE: Final = 10
"""Lowers the attacker's priority. A real one would have its own CPUs."""
IDLE_CONNECTIONS: Final = 200
FLOOD: Final = 32
SETTINGS: Final[Settings] = {"database": {"replication_factor": 3, "hibernation_timeout": "0"}}


async def play(run: Run, cluster: Cluster) -> None:
    await cluster.start_on_loopback([SETTINGS] * 3, apps=("good", "bad"))
    journal, gateways = run.journal, [machine.gateway for machine in cluster.present]
    for app, name in (("good", "good"), ("bad", "bad"), ("bad", "flooded")):
        async with http_client(cluster.keys[app], 40) as http:
            create = {"database": name, "sql": "CREATE TABLE t (a, b)"}
            response = await post(http, gateways[0], "exec", create)
            assert response.ok, response

    async def reader(gateway: str, end: float, latencies: list[float]) -> None:
        query = {"database": "good", "sql": "SELECT count(*) AS n FROM t"}
        async with http_client(cluster.keys["good"], 40) as http:
            while journal.now < end:
                response = await post(http, gateway, "query", query)
                latencies.append(response.seconds)
                journal.counts[f"reads: {response.label}"] += 1
                if not response.ok:
                    journal.fail(f"a read of the victim failed: {response.label}")
                await trio.sleep(PACE_S)

    async def measure(phase: str, seconds: float) -> float:
        """Read through every gateway, and return the 99th percentile."""
        latencies: list[float] = []
        async with trio.open_nursery() as nursery:
            for gateway in gateways:
                nursery.start_soon(reader, gateway, journal.now + seconds, latencies)
        median, tail = percentiles(latencies)
        journal.log(f"{phase}: median {median * 1e3:.1f} ms, 99 % within {tail * 1e3:.1f} ms")
        return tail

    await measure("warm-up", 3)
    quiet = await measure("quiet", run.seconds)
    attacker = partial(
        trio.run_process,
        [sys.executable, "-m", __name__, str(run.seed), *gateways],
        env=os.environ | {"KEY": cluster.keys["bad"]},
        check=False,
        start_new_session=True,
    )
    async with trio.open_nursery() as nursery:
        process = await nursery.start(attacker)
        assert isinstance(process, trio.Process)
        priority.lower(process.pid, NICE)
        await measure("the attack begins", 5)
        ratio = await measure("attacked", run.seconds) / quiet
        if process.poll() is not None:
            journal.fail("the attacker exited early, so nothing was measured")
        process.terminate()
    report = journal.fail if ratio > MAX_RATIO else journal.log
    report(f"the 99th percentile grew {ratio:.1f} times; the limit is {MAX_RATIO:g}")


async def attack(gateways: list[str], key: str, seed: int) -> None:
    """Run all attacks at once, until SIGTERM."""
    chance = random.Random(seed)
    statements = Attacker(chance).statements(1_000_000)
    answered = Counter[str]()
    junk = b"SQLite format 3\0" + chance.randbytes(4 << 20)

    async def send(http: httpx.AsyncClient, what: str, sql: str) -> None:
        # Not httpx's own JSON, which cannot write half a surrogate pair.
        await http.post(f"/v1/database/{what}", content=json.dumps({"database": "bad", "sql": sql}))

    async def endless(http: httpx.AsyncClient) -> None:
        await send(http, "query", ENDLESS)

    async def hard(http: httpx.AsyncClient) -> None:
        await send(http, "query", chance.choice((WIDE, LONG, "SELECT " + "(" * 900 + "1")))

    async def huge(http: httpx.AsyncClient) -> None:
        await send(http, "query", HUGE)

    async def hostile(http: httpx.AsyncClient) -> None:
        await send(http, chance.choice(("query", "exec")), next(statements))

    async def file(http: httpx.AsyncClient) -> None:
        await http.post("/v1/database/import?database=worse", content=junk)

    async def idle(gateway: str) -> None:
        host, port = gateway.removeprefix("http://").split(":")
        streams = [await trio.open_tcp_stream(host, int(port)) for _ in range(IDLE_CONNECTIONS)]
        await trio.sleep_forever()
        del streams

    async def flood(gateway: str) -> None:
        """Small reads without a pause. With httpx they would cost the attacker more than us."""
        host, port = gateway.removeprefix("http://").split(":")
        body = json.dumps({"database": "flooded", "sql": "SELECT 1"})
        head = f"Authorization: Bearer {key}\r\nContent-Length: {len(body)}"
        request = f"POST /v1/database/query HTTP/1.1\r\n{head}\r\n\r\n{body}".encode()
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            while True:
                await stream.send_all(request)
                await stream.receive_some()
                answered["small"] += 1

    async def again(what: Callable[[httpx.AsyncClient], Awaitable[None]], gateway: str) -> None:
        async with http_client(key, 60) as http:
            http.base_url = gateway
            while True:
                try:
                    await what(http)
                    answered[what.__name__] += 1
                except httpx.HTTPError:
                    await trio.sleep(0.05)

    async with trio.open_nursery() as nursery:
        for gateway in gateways:
            nursery.start_soon(idle, gateway)
            for _ in range(FLOOD):
                nursery.start_soon(flood, gateway)
            for what in (endless, endless, hard, huge, hostile, hostile, file):
                nursery.start_soon(again, what, gateway)
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            await anext(signals)
        nursery.cancel_scope.cancel()
    print(f"responses to the attacker: {dict(answered.most_common())}")


WORKLOAD: Final = Workload(
    "one application attacks; the reads of another one have to stay fast", play, minutes=1
)

if __name__ == "__main__":
    trio.run(attack, sys.argv[2:], os.environ["KEY"], int(sys.argv[1]))
