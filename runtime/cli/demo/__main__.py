"""The command behind ``make run``. It starts three nodes on fresh ports and data, takes one
database through its lifecycle, and times each step. Everything shown is measured in this run, and
exit code 0 means that every step passed its checks.

The directories ``node1`` to ``node3`` each have ``node.yaml``, ``node.log`` and ``data/``. Next to
them, ``cluster.json`` (mode 0600) lists gateways, pids, data directories and the API key for tools.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import httpx
import trio
from attrs import define
from rich.console import Console  # noqa: TID251 (it prints only its own data)

from runtime.cli.demo.walk import APP, DATABASE, HIBERNATION, SELECT, CheckFailed, Walk
from runtime.cli.spawned.cluster import spawned_cluster
from runtime.cli.spawned.node import NodeDidNotStart, SpawnedNode, first_ended, until_interrupted
from runtime.common.machine import lookup
from runtime.common.trust.key_ring import new_key
from runtime.node.rqlited.binary import RqlitedMissing, find_binary

NODES: Final = 3
_COLUMNS: Final = 100
"""The width of the output in characters, if standard output is not a terminal."""


def _write_cluster(directory: Path, nodes: Sequence[SpawnedNode], key: str) -> Path:
    """Write ``cluster.json``, which tells tools how to reach the nodes, and return its path."""
    path = directory / "cluster.json"
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as file:
        json.dump(
            {
                "gateways": [node.gateway for node in nodes],
                "pids": [node.pid for node in nodes],
                "data": [str(node.data) for node in nodes],
                "key": key,
                "application": APP,
                "database": DATABASE,
                "directory": str(directory),
            },
            file,
            indent=2,
        )
        file.write("\n")
    return path


def _print_examples(
    console: Console, nodes: Sequence[SpawnedNode], key: str, cluster: Path
) -> None:
    """Print example commands for the user to try in another terminal. The examples in the guide
    rely on the environment variables that the first command exports."""

    def say(line: str) -> None:
        console.print(line, highlight=False, soft_wrap=True, markup=False)

    torpor = f"{os.path.relpath(Path(sys.executable).parent / 'torpor')} --data-dir {nodes[0].data}"
    query = json.dumps({"database": DATABASE, "sql": SELECT})
    say("\nTry it in another terminal, in this folder. First:")
    say(f"  export TORPOR_URL={nodes[1].gateway} TORPOR_KEY={key}")
    say("Then, for example:")
    say('  curl -s "$TORPOR_URL/v1/database/query" -H "Authorization: Bearer $TORPOR_KEY" \\')
    say(f"    -d '{query}'")
    say(f"  {torpor} inspect {APP}/{DATABASE}")
    say(f"  {torpor} console")
    say(f"and {nodes[1].gateway}/docs in a browser.")
    say(f"\nFor programs: {cluster}")
    say(f"The logs: {cluster.parent}/node*/node.log")


@define
class Result:
    """Records whether every step of the demo has passed. It is a mutable object and not a return
    value, because Ctrl-C cancels the coroutine before it can return."""

    passed: bool = False


async def _demo_or_report_failure(
    console: Console, directory: Path, result: Result, *, once: bool
) -> None:
    try:
        await _demo(console, directory, result, once=once)
    except NodeDidNotStart as failure:
        console.print(
            f"torpor: {failure}; see {directory}/node*/node.log", soft_wrap=True, markup=False
        )


async def _demo(console: Console, directory: Path, result: Result, *, once: bool) -> None:
    began = time.perf_counter()
    key, digest = new_key()
    console.print(f"starting {NODES} nodes …")
    settings = {
        "database": {"replication_factor": NODES, "hibernation_timeout": HIBERNATION},
        "discovery": {"health_check_interval": "1s"},
    }
    stop_began = 0.0
    async with spawned_cluster(directory, NODES, {digest: APP}, settings) as nodes:
        client = httpx.AsyncClient(timeout=30.0, verify=False)  # noqa: S501 (plain HTTP on loopback)
        client.headers["Authorization"] = f"Bearer {key}"
        async with client:
            with console.status("waiting for their gateways …"):
                for node in nodes:
                    await client.get(f"{node.gateway}/healthz")
            took = time.perf_counter() - began
            console.print(f"{NODES} nodes are live and serve after {took:.1f} s:")
            for number, node in enumerate(nodes, 1):
                console.print(f"  node {number}: {node.gateway}, pid {node.pid}")
            cluster = _write_cluster(directory, nodes, key)
            console.print(f"\nThe life of the database {APP}/{DATABASE}:")
            result.passed = await _run_steps(Walk(console, nodes, client))
        if not once:
            _print_examples(console, nodes, key, cluster)
            console.print("\nThe nodes stay up; Ctrl-C stops them.")
            console.print("If one ends, all do. To try a failover, use `torpor up --nodes 3`.")
            try:
                ended = await first_ended(nodes)
                code = nodes[ended].process.returncode
                console.print(f"[bold red]node {ended + 1} ended by itself, exit code {code}[/]")
                result.passed = False
            except trio.Cancelled:
                console.print("stopping the nodes and their children …")
                raise
        stop_began = time.perf_counter()
    console.print(
        f"\nthe nodes and their children are stopped ({time.perf_counter() - stop_began:.1f} s)"
    )


async def _run_steps(walk: Walk) -> bool:
    """Run all steps of the demo, and return whether they passed. A failure is printed."""
    try:
        await walk.run()
    except (CheckFailed, httpx.HTTPError) as failure:
        cause = str(failure) or type(failure).__name__  # A timeout of httpx has no message.
        walk.console.print(f"[bold red]a check failed:[/] {cause}", soft_wrap=True)
        return False
    return True


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the demo, and return its exit code. That is 2 if rqlited is missing or the directory was
    used before, 0 if every step passed and no node ended by itself, and otherwise 1."""
    parser = argparse.ArgumentParser(
        prog="python -m runtime.cli.demo", description="A walk through a database's life."
    )
    parser.add_argument(
        "--dir", type=Path, help="keep everything in this new directory (default: a temporary one)"
    )
    options = parser.parse_args(arguments)
    console = Console(highlight=False, width=None if sys.stdout.isatty() else _COLUMNS)
    try:
        find_binary()
    except RqlitedMissing as missing:
        console.print(f"torpor: {missing}", soft_wrap=True, markup=False)
        return 2
    directory: Path = (options.dir or Path(tempfile.mkdtemp(prefix="torpor-"))).absolute()
    if lookup.exists(directory / "node1"):
        console.print(
            f"torpor: {directory} was used before; name a new directory",
            soft_wrap=True,
            markup=False,
        )
        return 2
    directory.mkdir(parents=True, exist_ok=True)
    result = Result()
    once = os.environ.get("ONCE", "") not in ("", "0")
    try:
        trio.run(
            until_interrupted,
            lambda: _demo_or_report_failure(console, directory, result, once=once),
        )
    finally:
        if options.dir is None:
            shutil.rmtree(directory, ignore_errors=True)
    return 0 if result.passed else 1


if __name__ == "__main__":
    sys.exit(main())
