"""More databases than the machine can keep awake, asked for at random and without a pause, then
silence. Overload has to pass by itself.

    python -m tests.storm [--databases 300] [--minutes 5] [--kill] [--seed 7] [--directory DIR]

While the storm lasts, each request has to end within its own time, and a refusal that will pass has
to say when to come again. Within two minutes of silence everything has to sleep. Then a query has
to be answered within a second, and every acknowledged row has to be there. A failure says what is
wrong, and exits with 1.
"""

from __future__ import annotations

import argparse
import math
import os
import random
import shutil
import signal
import ssl
import statistics
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

import httpx
import trio
from attrs import define, field

from runtime.gateway.callers.key_ring import new_key
from runtime.spawned import port_blocks, sections, write_settings
from runtime.spawned_cluster import formed
from tests.harness.journal import Journal
from tests.harness.machines import MARK, Machine, end_all, switch_on

APP: Final = "storm"
NODES: Final = 3
CLIENTS: Final = 64
TIMEOUT: Final = 10.0
"""``gateway.query_timeout``, in seconds: what a client may have to wait."""
SLACK: Final = 2.0
"""A busy machine may answer this much later."""
RESTART: Final = 20.0
"""For so long after the kill, clients may also have to wait until their node has started."""
AHEAD: Final = 2
"""Steps of the nice value by which the clients are ahead of the nodes."""
SLEEPS: Final = "60s"
QUIET_WITHIN: Final = 120.0
ANSWERS_WITHIN: Final = 1.0
SAMPLE: Final = 40
"""So many databases are asked for their rows at the end."""
PASSING: Final = (429, 503, 504)
"""Statuses of refusals that pass: they have to name a time."""
TOUCH: Final = "CREATE TABLE IF NOT EXISTS touches (id INTEGER PRIMARY KEY)"


@define
class Ledger:
    """What the clients of one database were told: ids of rows that are there, or may be."""

    there: set[int] = field(factory=set[int])
    doubtful: set[int] = field(factory=set[int])


class Storm:
    """One run. ``wrong``: why it failed."""

    def __init__(self, directory: Path, chosen: argparse.Namespace) -> None:
        self.directory, self.chosen = directory, chosen
        self.journal = Journal(directory / "journal.jsonl")
        self.chance = random.Random(chosen.seed)
        self.machines: list[Machine] = []
        self.ledgers: defaultdict[str, Ledger] = defaultdict(Ledger)
        self.wrong: list[str] = []
        self.answers: Counter[str] = Counter()
        self.waits: list[float] = []
        self.ids = 0
        self.slowest = (0.0, "")
        self.mute = 0
        self.killed = -math.inf

    async def play(self) -> int:
        key, digest = new_key()
        os.environ[MARK] = str(self.directory)
        blocks = port_blocks(NODES + 1, http=256, raft=self.chosen.databases + 200)
        for number, block in enumerate(blocks[:NODES], 1):
            place = self.directory / f"node{number}"
            (place / "data").mkdir(parents=True)
            own = blocks[-1]
            its = sections(
                place,
                {digest: APP},
                hibernation_timeout=SLEEPS,
                log=place / "node.log",
                block=block,
            )
            its["node"]["listen_addresses"] = [f"/ip4/127.0.0.1/tcp/{own.raft[0] + number}"]
            its["database"] |= {"replication_factor": NODES, "max_databases": 100}
            gateway = f"127.0.0.1:{own.http[0] + number}"
            its["gateway"] |= {"listen": gateway, "query_timeout": f"{TIMEOUT:g}s"}
            its["gateway"]["transaction_timeout"] = f"{TIMEOUT:g}s"
            config = write_settings(place / "node.yaml", its)
            self.machines.append(
                Machine(number, place, f"http://{gateway}", config, self.journal, small=False)
            )
        headers = {"Authorization": f"Bearer {key}"}
        try:
            async with (
                httpx.AsyncClient(headers=headers, timeout=3 * TIMEOUT) as http,
                trio.open_nursery() as nursery,
            ):
                await switch_on(nursery, self.machines)
                await formed([machine.node for machine in self.machines if machine.node])
                self._let_clients_go_first()
                await self._storm(http)
                await self._silence()
                await self._answers(http)
                nursery.cancel_scope.cancel()
        finally:
            end_all(self.directory)
        for wrong in self.wrong:
            self.journal.say(f"WRONG: {wrong}")
        return 1 if self.wrong else 0

    def _let_clients_go_first(self) -> None:
        """Real clients have processors of their own. If these had to wait behind a hundred
        processes of the nodes, their waiting would count as the nodes'."""
        for machine in self.machines:
            for process in machine.processes():
                process.nice(min(19, int(process.nice()) + AHEAD))

    async def _storm(self, http: httpx.AsyncClient) -> None:
        minutes = self.chosen.minutes
        self.journal.say(f"seed {self.chosen.seed}: {self.chosen.databases} databases")
        with trio.move_on_after(60 * minutes):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch)
                if self.chosen.kill:
                    nursery.start_soon(self._kill, 30 * minutes)
                for _ in range(CLIENTS):
                    nursery.start_soon(self._client, http)
        slowest, who = self.slowest
        if slowest > TIMEOUT + SLACK:
            self.wrong.append(f"{who} took {slowest:.1f} s")
        if self.mute:
            self.wrong.append(f"{self.mute} refusals did not say when to come again")
        self.journal.say(f"the storm is over: {dict(self.answers.most_common())}")

    async def _kill(self, after: float) -> None:
        await trio.sleep(after)
        self.journal.say("all nodes are killed")
        self.killed = time.perf_counter()
        for machine in self.machines:
            for process in machine.processes():
                process.send_signal(signal.SIGKILL)

    async def _watch(self) -> None:
        while True:
            await trio.sleep(15)
            awake = sum(len(machine.processes("rqlited")) for machine in self.machines)
            waits = sorted(self.waits) or [0.0]
            self.waits.clear()
            middle, late = statistics.median(waits), waits[int(0.99 * (len(waits) - 1))]
            self.journal.say(
                f"{awake:4} rqlited, load {os.getloadavg()[0]:5.1f}, {len(waits):5} answers: "
                f"median {middle:5.2f} s, 99 % {late:5.2f} s; {self.answers['200']} good so far"
            )

    async def _client(self, like: httpx.AsyncClient) -> None:
        """With a pool of its own: httpx looks at all connections of one for each request."""
        unused = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        async with httpx.AsyncClient(
            headers=like.headers, timeout=like.timeout, verify=unused
        ) as http:
            while True:
                await self._touch(http, f"d{self.chance.randrange(self.chosen.databases)}")

    async def _touch(self, http: httpx.AsyncClient, name: str) -> float:
        """Write one row, which makes the database or wakes it."""
        self.ids += 1
        row = self.ids
        url = f"{self.chance.choice(self.machines).gateway}/v1/database/transaction"
        insert = {"sql": "INSERT INTO touches VALUES (?)", "args": [row]}
        self.ledgers[name].doubtful.add(row)
        began = time.perf_counter()
        try:
            reply = await http.post(
                url, json={"database": name, "queries": [{"sql": TOUCH}, insert]}
            )
        except httpx.TransportError as error:
            self.answers[type(error).__name__] += 1
            await trio.sleep(0.1)
            return 0.0
        took = time.perf_counter() - began
        self.waits.append(took)
        if reply.status_code == 200:
            self.answers["200"] += 1
            self.ledgers[name].there.add(row)
        else:
            document = reply.json()
            kind = document["type"].rpartition(":")[2]
            self.answers[f"{reply.status_code} {kind}"] += 1
            self.journal.write(
                database=name, refused=reply.status_code, after=round(took, 2), because=document
            )
            # A write in doubt was not refused, and must not be repeated blindly.
            passes = reply.status_code in PASSING and kind not in (
                "may-have-committed",
                "query-timeout",
            )
            self.mute += passes and "Retry-After" not in reply.headers
        if began > self.killed + RESTART:
            self.slowest = max(self.slowest, (took, f"{name}: {reply.status_code}, which"))
        return took

    async def _silence(self) -> None:
        began = trio.current_time()
        while awake := sum(len(machine.processes("rqlited")) for machine in self.machines):
            waited = trio.current_time() - began
            if waited > QUIET_WITHIN:
                self.wrong.append(f"{awake} rqlited still run after {waited:.0f} s of silence")
                return
            await trio.sleep(1)
            if int(waited) % 15 == 0:
                self.journal.say(f"{awake:4} rqlited, load {os.getloadavg()[0]:5.1f}")
        self.journal.say(f"all sleep after {trio.current_time() - began:.0f} s")

    async def _answers(self, http: httpx.AsyncClient) -> None:
        """Each of some databases answers soon, and has every row that was acknowledged."""
        waits: list[float] = []
        used = sorted(name for name, ledger in self.ledgers.items() if ledger.there)
        for name in self.chance.sample(used, min(SAMPLE, len(used))):
            ledger = self.ledgers[name]
            began = time.perf_counter()
            url = f"{self.chance.choice(self.machines).gateway}/v1/database/query"
            body = {"database": name, "sql": "SELECT id FROM touches", "format": "rows"}
            reply = await http.post(url, json=body)
            waits.append(time.perf_counter() - began)
            if reply.status_code != 200:
                self.wrong.append(f"{name}: HTTP {reply.status_code} {reply.text[:200]}")
                continue
            rows = {row[0] for row in reply.json()["rows"]}
            if lost := ledger.there - rows:
                self.wrong.append(f"{name} lost {len(lost)} of {len(ledger.there)} rows")
            if strange := rows - ledger.there - ledger.doubtful:
                self.wrong.append(f"{name} has {len(strange)} rows that nobody wrote")
        if waits:
            self.journal.say(
                f"{len(waits)} databases answered: median {statistics.median(waits):.2f} s, "
                f"longest {max(waits):.2f} s"
            )
            if max(waits) > ANSWERS_WITHIN:
                self.wrong.append("a query is not answered within a second")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.storm", description=(__doc__ or "").split("\n\n")[0]
    )
    parser.add_argument("--databases", type=int, default=300)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--kill", action="store_true", help="all nodes are killed half way")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--directory", type=Path, help="must not exist, and is kept")
    chosen = parser.parse_args()
    directory = chosen.directory or Path(tempfile.mkdtemp(prefix="torpor-storm-"))
    directory.mkdir(exist_ok=chosen.directory is None)
    code = trio.run(Storm(directory.resolve(), chosen).play)
    if chosen.directory is None and not code:
        shutil.rmtree(directory)
    return code


if __name__ == "__main__":
    sys.exit(main())
