"""What the tests of the console and the metrics share: a node's metrics, and the programs that judge."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import trio
from prometheus_client.parser import text_string_to_metric_families

from protocol.effects import Write
from protocol.ids import Dot, incarnation_id
from protocol.wire import codec
from protocol.wire.records import Attempt, Creation, Member, Record, Stamp, Version
from protocol.wire.rows import EpochPromise, ReplicaDirectory, Seen
from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.directories import Directories
from runtime.node.store import Store
from tests.launcher import Node

CONFIGS = Path(__file__).parents[2] / "configs" / "monitoring"
TABLE = "CREATE TABLE t (n)"


def program(name: str) -> str:
    found = shutil.which(name, path=f"{sys.prefix}/bin{os.pathsep}{os.environ['PATH']}")
    assert found, f"{name} is missing: make test-tools"
    return found


def promtool(*arguments: str | Path, given: str = "") -> None:
    command = [program("promtool"), *arguments]
    done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


async def scrape(w: Node) -> str:
    url = (await node_rpc(w, "status"))["metrics"]
    async with httpx.AsyncClient(timeout=60, verify=False) as client:
        return (await client.get(url)).raise_for_status().text


class Metrics:
    def __init__(self, text: str) -> None:
        self.text = text
        self.samples = [
            sample for family in text_string_to_metric_families(text) for sample in family.samples
        ]

    def __call__(self, name: str, **labels: str) -> float:
        """The sum of the series with these labels."""
        named = [sample for sample in self.samples if sample.name == f"torpor_{name}"]
        return sum(sample.value for sample in named if labels.items() <= sample.labels.items())


async def until_metrics(w: Node, seen: Callable[[Metrics], object] = bool) -> Metrics:
    metrics = Metrics("")
    with trio.move_on_after(60):
        while True:
            if seen(metrics := Metrics(await scrape(w))):
                return metrics
            await trio.sleep(0.2)
    raise AssertionError(metrics.text)


async def add_sleepers(w: Node, count: int) -> None:
    """Start the node again with ``old/d0``, ``old/d1``, … in its store, which sleep. Their files
    are empty: to create so many would take an hour."""
    await w.stop()
    store = "0" * 16
    rows: dict[str, Any] = {f"seen/{store}": Seen(store, count, ())}
    for number in range(count):
        key = incarnation_id(Dot(store, number + 1), "0" * 8)
        members = (Member(w.peer, "127.0.0.1", w.settings["node"]["raft_port"]),)
        creation = Creation(key, "old", f"d{number}", 1, members, Attempt(1, w.peer))
        version = Version(1, 2, 0, store)
        rows[f"record/{key}"] = Record(creation, version, "hibernating", members, Stamp(1, 0, 0))
        rows[f"promise/{key}"] = EpochPromise(key, 2, "")
        rows[f"instance/{key}"] = ReplicaDirectory(key, creation.internal)
        Directories(w.data).create(creation.internal, key, members[0].node_id(key)).raft_log.touch()
    with Store(w.data) as store:
        store.write(Write(key, codec.encode(row)) for key, row in rows.items())
    await w.start()
