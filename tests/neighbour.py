"""One application sends the worst that it can, and the reads of another one have to go on.

    python -m tests.neighbour [--seconds 60] [--seed 1]

First only the good application reads, at a steady pace through all three gateways. Then the other
one, a process of its own, sends reads without end, statements that are hard to check, huge answers
and files, random hostile SQL, floods of small reads, and connections that say nothing. No read of
the good application may fail, and all but one in a hundred have to be answered within three times
their quiet time. This prints both, and exits with 1 if it does not hold.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import ssl
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

import httpx
import trio

from runtime.gateway.callers.key_ring import new_key
from runtime.machine import priority
from runtime.spawned_cluster import spawned_cluster
from tests.gateway.hostile_sql import Stranger

PACE_S: Final = 0.02
MOST: Final = 3.0
"""The accepted ratio of the 99th percentiles."""
ENDLESS: Final = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c"
)
WIDE: Final = "SELECT " + "+".join("abs(1)" for _ in range(900))
LONG: Final = "SELECT '" + "x" * 250_000 + "'"
HUGE: Final = "SELECT hex(randomblob(4000000)) AS a"
ELSEWHERE: Final = 10
"""Steps by which the attacker is behind. A real one has processors of its own."""
MUTE: Final = 200
FLOOD: Final = 32
_TLS: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""Unused. Without it each client would load certificates, and stop all others meanwhile."""


class Reader:
    """The clients of the good application."""

    def __init__(self, gateways: list[str], key: str) -> None:
        self.gateways = gateways
        self.headers = {"Authorization": f"Bearer {key}"}
        self.took: list[float] = []
        self.failures: Counter[str] = Counter()

    async def read(self, seconds: float) -> tuple[float, float]:
        """Read for so long. Returns the median and the 99th percentile, in ms."""
        self.took.clear()
        async with trio.open_nursery() as nursery:
            for gateway in self.gateways:
                nursery.start_soon(self._one, gateway, time.perf_counter() + seconds)
        took = sorted(self.took)
        return statistics.median(took) * 1e3, took[int(0.99 * (len(took) - 1))] * 1e3

    async def _one(self, gateway: str, until: float) -> None:
        async with httpx.AsyncClient(
            base_url=gateway, headers=self.headers, timeout=40, verify=_TLS
        ) as http:
            while time.perf_counter() < until:
                began = time.perf_counter()
                asked = {"database": "good", "sql": "SELECT count(*) AS n FROM t"}
                reply = await http.post("/v1/database/query", json=asked)
                self.took.append(time.perf_counter() - began)
                if reply.status_code != 200:
                    self.failures[reply.json()["type"]] += 1
                await trio.sleep(PACE_S)


async def attack(gateways: list[str], key: str, seed: int) -> None:
    """Everything at once, until SIGTERM."""
    chance = random.Random(seed)
    grown = Stranger(chance).statements(1_000_000)
    answered = Counter[str]()
    junk = b"SQLite format 3\0" + chance.randbytes(4 << 20)

    async def post(http: httpx.AsyncClient, what: str, sql: str) -> None:
        # Not httpx's own JSON, which cannot write half a surrogate pair.
        await http.post(f"/v1/database/{what}", content=json.dumps({"database": "bad", "sql": sql}))

    async def endless(http: httpx.AsyncClient) -> None:
        await post(http, "query", ENDLESS)

    async def hard(http: httpx.AsyncClient) -> None:
        await post(http, "query", chance.choice((WIDE, LONG, "SELECT " + "(" * 900 + "1")))

    async def huge(http: httpx.AsyncClient) -> None:
        await post(http, "query", HUGE)

    async def strange(http: httpx.AsyncClient) -> None:
        await post(http, chance.choice(("query", "exec")), next(grown))

    async def file(http: httpx.AsyncClient) -> None:
        await http.post("/v1/database/import?database=worse", content=junk)

    async def mute(gateway: str) -> None:
        host, port = gateway.removeprefix("http://").split(":")
        streams = [await trio.open_tcp_stream(host, int(port)) for _ in range(MUTE)]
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
        headers = {"Authorization": f"Bearer {key}"}
        async with httpx.AsyncClient(
            base_url=gateway, headers=headers, timeout=60, verify=_TLS
        ) as http:
            while True:
                try:
                    await what(http)
                    answered[what.__name__] += 1
                except httpx.HTTPError:
                    await trio.sleep(0.05)

    async with trio.open_nursery() as nursery:
        for gateway in gateways:
            nursery.start_soon(mute, gateway)
            for _ in range(FLOOD):
                nursery.start_soon(flood, gateway)
            for what in (endless, endless, hard, huge, strange, strange, file):
                nursery.start_soon(again, what, gateway)
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            await anext(signals)
        nursery.cancel_scope.cancel()
    print(f"answers to the attacker: {dict(answered.most_common())}")


async def main(seconds: float, seed: int) -> int:
    (good, good_digest), (bad, bad_digest) = new_key(), new_key()
    with tempfile.TemporaryDirectory() as directory:
        settings = {"database": {"replication_factor": 3}}
        keys = {good_digest: "good", bad_digest: "bad"}
        async with spawned_cluster(
            Path(directory), 3, keys, settings, hibernation_timeout="0"
        ) as nodes:
            gateways = [node.gateway for node in nodes]
            async with httpx.AsyncClient(base_url=gateways[0], timeout=40) as http:
                for key, name in ((good, "good"), (bad, "bad"), (bad, "flooded")):
                    asked = {"database": name, "sql": "CREATE TABLE t (a, b)"}
                    headers = {"Authorization": f"Bearer {key}"}
                    reply = await http.post("/v1/database/exec", json=asked, headers=headers)
                    assert reply.status_code == 200, reply.text
            reader = Reader(gateways, good)
            await reader.read(3)
            quiet = await reader.read(seconds)
            command = [sys.executable, "-m", "tests.neighbour", "--attack", *gateways]
            attacker = partial(
                trio.run_process,
                [*command, "--seed", str(seed)],
                env=os.environ | {"KEY": bad},
                check=False,
                start_new_session=True,
            )
            async with trio.open_nursery() as nursery:
                process = await nursery.start(attacker)
                priority.lower(process.pid, ELSEWHERE)
                await reader.read(5)
                attacked = await reader.read(seconds)
                assert process.poll() is None, "the attacker has ended early: nothing was measured"
                process.terminate()
    ratio = attacked[1] / quiet[1]
    print(f"quiet: median {quiet[0]:.1f} ms, 99 % within {quiet[1]:.1f} ms")
    print(f"attacked: median {attacked[0]:.1f} ms, 99 % within {attacked[1]:.1f} ms: {ratio:.1f} ×")
    print(f"failures: {dict(reader.failures) or 'none'}")
    return 1 if reader.failures or ratio > MOST else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.neighbour")
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--attack", nargs="+", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.attack:
        trio.run(attack, chosen.attack, os.environ["KEY"], chosen.seed)
    else:
        sys.exit(trio.run(main, chosen.seconds, chosen.seed))
