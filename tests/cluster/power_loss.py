"""The machine of a database's leader loses its power while clients send requests: how long is the longest
time without an answer?

    python -m tests.cluster.power_loss [--trials 5] [--seconds 5]
        [--still machine | leader | follower]

With ``--still``, all processes of this machine stall instead, or only the rqlited of the
leader or of a follower. This prints one line for each trial, and one JSON object at the end."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import sys
import tempfile
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Literal, get_args

import httpx
import psutil
import trio
from attrs import Factory, define

from runtime.spawned_cluster import node_rpc
from tests.cluster.machines_world import APP, Machine, machines
from tests.harness.network import unshare

_BEFORE_S: Final = 1.0
_PACE_S: Final = 0.1
_ALONE: Final = "TORPOR_TEST_NETWORK"

Still = Literal["", "machine", "leader", "follower"]
"""What stalls; empty: the leader's machine loses its power."""


@define(eq=False)
class Client:
    """It uses one gateway, one request after the other or one each tenth of a second."""

    name: str
    http: httpx.AsyncClient
    what: str
    """``read``, ``keyed`` or ``plain``: a read, or a write with or without an idempotency key."""
    paced: bool = False
    answered: list[float] = Factory(list[float])
    longest: float = 0.0
    """The longest time of one request."""
    failures: Counter[str] = Factory(Counter[str])
    begun: float = 0.0
    _sent: int = 0

    async def send_request(self) -> None:
        self._sent += 1
        begun = trio.current_time()
        sql, headers = "SELECT count(*) AS n FROM t", dict[str, str]()
        if self.what != "read":
            sql = "INSERT INTO t VALUES (1)"
        if self.what == "keyed":
            headers["Idempotency-Key"] = f"{self.name}-{self._sent}-{begun}".replace(" ", "-")
        endpoint = "query" if self.what == "read" else "exec"
        try:
            reply = await self.http.post(
                f"/v1/database/{endpoint}", json={"database": "users", "sql": sql}, headers=headers
            )
            if reply.status_code == 200:
                self.answered.append(trio.current_time())
            else:
                self.failures[reply.json()["type"].rpartition(":")[2]] += 1
                await trio.sleep(0.02)
        except httpx.HTTPError as error:
            self.failures[type(error).__name__] += 1
        self.longest = max(self.longest, trio.current_time() - begun)

    async def run(self, until: float) -> None:
        self.begun = trio.current_time()
        async with trio.open_nursery() as nursery:
            while trio.current_time() < until:
                if self.paced:
                    nursery.start_soon(self.send_request)
                    await trio.sleep(_PACE_S)
                else:
                    await self.send_request()
        if not self.answered or self.answered[-1] < until:
            self.answered.append(trio.current_time())  # not before now, if at all

    def gap(self) -> float:
        """The longest time between two answers."""
        return max(b - a for a, b in pairwise([self.begun, *self.answered]))


async def leader(cluster: list[Machine]) -> tuple[Machine, list[Machine], list[Machine]]:
    """The machine that leads, the other members, and the machines that are no members."""
    with trio.fail_after(30):
        while True:
            told = {
                machine: one
                for machine in cluster
                for one in await node_rpc(machine.node, "inspect", app=APP, name="users")
            }
            leads = [machine for machine in told if machine.leads()]
            if len(leads) == 1:
                peers = {member["peer"] for member in told[leads[0]]["members"]}
                followers = [one for one in cluster if one.peer in peers and one is not leads[0]]
                if len(followers) == 2:
                    return leads[0], followers, [one for one in cluster if one.peer not in peers]
            await trio.sleep(0.1)


def freeze(machine: Machine, still: Still) -> None:
    if not still:
        machine.cable.pull()
    for one in _processes(machine, still):
        one.send_signal(signal.SIGSTOP)


def return_(machine: Machine, still: Still) -> None:
    if not still:
        machine.cable.plug()
    for one in _processes(machine, still):
        with contextlib.suppress(psutil.NoSuchProcess):  # its node has ended it
            one.send_signal(signal.SIGCONT)


def _processes(machine: Machine, still: Still) -> list[psutil.Process]:
    if still != "machine":
        return machine.node.rqliteds() if still else []
    node = psutil.Process(machine.node.pid)
    return [node, *node.children(recursive=True)]


async def trial(cluster: list[Machine], key: str, still: Still, after: float) -> dict[str, Any]:
    """What each client saw. They go on for ``after`` seconds. Then each request that is on
    its way may end."""
    lost, followers, others = await leader(cluster)
    if still == "follower":
        lost, followers[1] = followers[1], lost
    asked = [("member", followers[0]), ("other", others[0])]
    if still in ("leader", "follower"):
        asked.append(("own", lost))
    clients: list[Client] = []
    async with trio.open_nursery() as nursery:
        for where, machine in asked:
            for what in ("read", "keyed", "plain"):
                for paced in (False, True):
                    if what == "plain" and paced:
                        continue
                    http = httpx.AsyncClient(
                        base_url=machine.node.gateway,
                        headers={"Authorization": f"Bearer {key}"},
                        timeout=40,
                        verify=False,  # plain HTTP: reading the certificates takes time
                        limits=httpx.Limits(max_connections=1000),
                    )
                    name = f"{where} {what}{' paced' if paced else ''}"
                    clients.append(Client(name, http, what, paced))
        until = trio.current_time() + _BEFORE_S + after
        for client in clients:
            nursery.start_soon(client.run, until)
        await trio.sleep(_BEFORE_S)
        freeze(lost, still)
    return_(lost, still)
    for client in clients:
        await client.http.aclose()
    return {
        client.name: {
            "gap": round(client.gap(), 2),
            "longest": round(client.longest, 2),
            "failures": dict(client.failures),
        }
        for client in clients
    }


async def main(trials: int, still: Still, after: float) -> list[dict[str, Any]]:
    """All trials on one cluster of four machines."""
    seen: list[dict[str, Any]] = []
    with tempfile.TemporaryDirectory() as directory:
        async with machines(Path(directory), 4, database={"replication_factor": 3}) as (
            cluster,
            key,
        ):
            async with httpx.AsyncClient(
                base_url=cluster[0].node.gateway,
                headers={"Authorization": f"Bearer {key}"},
                timeout=60,
            ) as http:
                create = {"database": "users", "sql": "CREATE TABLE t (n INT)"}
                reply = await http.post("/v1/database/exec", json=create)
                assert reply.status_code == 200, reply.text
            for number in range(trials):
                if number:
                    await trio.sleep(5)  # the machine that was lost follows again
                seen.append(await trial(cluster, key, still, after))
                print(number, json.dumps(seen[-1]), file=sys.stderr, flush=True)
    return seen


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="tests.cluster.power_loss")
    parser.add_argument("--trials", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--still", choices=get_args(Still), default="")
    chosen = parser.parse_args()
    if _ALONE not in os.environ:
        command = unshare("--net")
        if not command:
            sys.exit("this machine gives no process a network of its own")
        os.environ[_ALONE] = "1"
        os.execvp(
            command[0], [*command, sys.executable, "-m", "tests.cluster.power_loss", *sys.argv[1:]]
        )
    seen = trio.run(lambda: main(chosen.trials, chosen.still, chosen.seconds))
    print(
        json.dumps(
            {
                name: {
                    "median gap": statistics.median(one[name]["gap"] for one in seen),
                    "longest gap": max(one[name]["gap"] for one in seen),
                    "longest request": max(one[name]["longest"] for one in seen),
                    "failures": dict(
                        sum((Counter(one[name]["failures"]) for one in seen), Counter())
                    ),
                }
                for name in seen[0]
            },
            indent=1,
        )
    )
