"""Overload: random writes to more databases than the machine can keep awake, then no load at all.

During the storm every request must end within its timeout, and a transient error must say when to
retry. The cluster must then recover by itself: all databases hibernate within two minutes, a query
takes under a second, and every acknowledged row is there (decision 0028).
"""

from __future__ import annotations

import math
import os
from argparse import ArgumentParser
from collections import defaultdict
from typing import Final

import httpx
import trio

from tests.harness import faults
from tests.harness.clients import http_client, percentiles, post
from tests.harness.cluster import APP, Cluster, Settings, until
from tests.harness.run import Run, Workload

NODES: Final = 3
CLIENTS: Final = 64
TIMEOUT: Final = 10.0
"""The gateways' timeout for a request, in seconds."""
SLACK: Final = 2.0
"""Seconds by which a busy machine may exceed it."""
RESTART: Final = 20.0
"""Seconds after the kill in which requests may also wait for their node to start."""
NICE: Final = 2
HIBERNATE_WITHIN: Final = 120.0
ANSWER_WITHIN: Final = 1.0
SAMPLE: Final = 40
"""The number of databases whose rows are checked at the end."""
TRANSIENT: Final = (429, 503, 504)
NOT_RETRYABLE: Final = ("may-have-committed", "query-timeout")
"""Such a write may have happened, so the gateway must not invite a blind retry."""
CREATE: Final = "CREATE TABLE IF NOT EXISTS touches (id INTEGER PRIMARY KEY)"
SETTINGS: Final[Settings] = {
    "database": {"replication_factor": NODES, "max_databases": 100, "hibernation_timeout": "60s"},
    "gateway": {"query_timeout": f"{TIMEOUT:g}s", "transaction_timeout": f"{TIMEOUT:g}s"},
}


class Storm:
    def __init__(self, run: Run, cluster: Cluster) -> None:
        self._run, self._cluster, self._journal = run, cluster, run.journal
        self._chance = run.chance("requests")
        self._sent: defaultdict[str, set[int]] = defaultdict(set)
        self._acknowledged: defaultdict[str, set[int]] = defaultdict(set)
        self._last_row = 0
        self._latencies: list[float] = []
        self._slowest = (0.0, "")
        self._killed_at = -math.inf

    async def play(self) -> None:
        ports = self._run.options.databases + 200
        await self._cluster.start_on_loopback([SETTINGS] * NODES, http_ports=256, raft_ports=ports)
        # Real clients have their own CPUs. If these queued behind a hundred processes of the
        # nodes, that wait would count as the nodes' latency.
        for machine in self._cluster.present:
            for process in machine.processes():
                process.nice(min(19, int(process.nice()) + NICE))
        self._cluster.nursery.start_soon(self._monitor)
        await self._overload()
        await self._hibernate()
        async with self._http() as http:
            await self._check_rows(http)

    def _http(self) -> httpx.AsyncClient:
        return http_client(self._cluster.keys[APP], 3 * TIMEOUT)

    def _gateway(self) -> str:
        return self._chance.choice(self._cluster.present).gateway

    async def _overload(self) -> None:
        with trio.move_on_after(self._run.seconds):
            async with trio.open_nursery() as nursery:
                for _ in range(CLIENTS):
                    nursery.start_soon(self._client)
                if self._run.options.kill:
                    await trio.sleep(self._run.seconds / 2)
                    self._killed_at = self._journal.now
                    for machine in self._cluster.present:
                        faults.kill(machine, "machine", machine.restart_delay)
        self._journal.log("the load has stopped")
        seconds, request = self._slowest
        if seconds > TIMEOUT + SLACK:
            self._journal.fail(f"a request took {seconds:.1f} s ({request})")

    async def _monitor(self) -> None:
        while True:
            await trio.sleep(15)
            median, tail = percentiles(self._latencies)
            self._journal.log(
                f"{len(self._cluster.running()):4} rqlited, load {os.getloadavg()[0]:5.1f}, "
                f"{len(self._latencies):5} responses: median {median:5.2f} s, 99 % {tail:5.2f} s; "
                f"{self._journal.counts['responses: 200']} successes so far"
            )
            self._latencies.clear()

    async def _client(self) -> None:
        async with self._http() as http:
            while True:
                await self._write(http, f"d{self._chance.randrange(self._run.options.databases)}")

    async def _write(self, http: httpx.AsyncClient, name: str) -> None:
        """Insert one row, which creates or wakes the database."""
        self._last_row = row = self._last_row + 1
        self._sent[name].add(row)
        queries = [{"sql": CREATE}, {"sql": "INSERT INTO touches VALUES (?)", "args": [row]}]
        began = self._journal.now
        response = await post(
            http, self._gateway(), "transaction", {"database": name, "queries": queries}
        )
        self._journal.counts[f"responses: {response.label}"] += 1
        if not response.status:
            await trio.sleep(0.1)
            return
        self._latencies.append(response.seconds)
        if began > self._killed_at + RESTART:
            self._slowest = max(self._slowest, (response.seconds, f"{name}: {response.label}"))
        if response.ok:
            self._acknowledged[name].add(row)
            return
        self._journal.write(database=name, seconds=response.seconds, problem=response.body)
        retryable = response.status in TRANSIENT and response.problem not in NOT_RETRYABLE
        if retryable and not response.retry_after:
            self._journal.fail(f"{response.label} came without Retry-After")

    async def _hibernate(self) -> None:
        async def asleep() -> bool:
            return not self._cluster.running()

        if (took := await until(asleep, HIBERNATE_WITHIN)) is None:
            left = len(self._cluster.running())
            self._journal.fail(f"{left} rqlited still run {HIBERNATE_WITHIN:g} s after the load")
        else:
            self._journal.log(f"all databases hibernate after {took:.0f} s")

    async def _check_rows(self, http: httpx.AsyncClient) -> None:
        used = sorted(self._acknowledged)
        if not used:
            self._journal.fail("no write was acknowledged")
            return
        latencies: list[float] = []
        for name in self._chance.sample(used, min(SAMPLE, len(used))):
            body = {"database": name, "sql": "SELECT id FROM touches", "format": "rows"}
            response = await post(http, self._gateway(), "query", body)
            latencies.append(response.seconds)
            if not response.ok:
                self._journal.fail(f"{name}: {response}")
                continue
            rows = {row[0] for row in response.body["rows"]}
            if lost := self._acknowledged[name] - rows:
                self._journal.fail(f"{name} lost {len(lost)} acknowledged rows")
            if unknown := rows - self._sent[name]:
                self._journal.fail(f"{name} has {len(unknown)} rows that nobody wrote")
        self._journal.log(
            f"{len(latencies)} databases were read: median {percentiles(latencies)[0]:.2f} s, "
            f"longest {max(latencies):.2f} s"
        )
        if max(latencies) > ANSWER_WITHIN:
            self._journal.fail(f"a query after the storm took more than {ANSWER_WITHIN:g} s")


def _add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--databases", type=int, default=300, help="(default: 300)")
    parser.add_argument("--kill", action="store_true", help="kill all nodes halfway")


WORKLOAD: Final = Workload(
    "more databases than the machine can keep awake; the overload has to pass",
    lambda run, cluster: Storm(run, cluster).play(),
    minutes=5,
    add_arguments=_add_arguments,
)
