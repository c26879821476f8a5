"""``torpor up``: nodes on this machine that keep their data.

The first start makes a directory with the settings, the ports and the API key. Later ones use them
again. So addresses and the key stay, and the settings can be changed there:

    key       the API key; nobody else may read it
    node1/    node.yaml, node.log and data/; with three nodes also node2/ and node3/
"""

from __future__ import annotations

import shlex
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from protocol.limits import REPLICA_COUNTS
from runtime.admin.rpc import Rejected, Unreachable
from runtime.gateway.callers.key_ring import digest_of, new_key
from runtime.machine import cores
from runtime.machine.directories import write_atomic
from runtime.machine.ports import can_bind
from runtime.network.identity import DIRECTORY, SECRET
from runtime.settings.load import SettingsError, load
from runtime.spawned.cluster import formed, join, node_rpc
from runtime.spawned.node import (
    NodeDidNotStart,
    PortBlock,
    SpawnedNode,
    first_ended,
    port_blocks,
    sections,
    spawned,
    until_interrupted,
    write_settings,
)

APP: Final = "app"
"""The application of the key. ``torpor key create`` makes keys for others."""
GATEWAY: Final = 8080
METRICS: Final = 8081
"""The ports of the first node, if nobody else has them."""
_COPIES_PER_CORE: Final = 20
_PORTS: Final = 130
"""The size of both port ranges of each node. The node itself takes up to three from each."""


def run(directory: Path | None, nodes: int | None, say: Callable[[str], None]) -> None:
    """Run the nodes until Ctrl-C. If ``directory`` is None, a temporary one is used and deleted at
    the end. If ``nodes`` is None, the directory keeps the number of nodes that it has, and a new
    one gets one node. Raises :class:`~runtime.spawned.node.NodeDidNotStart`."""
    place = directory or Path(tempfile.mkdtemp(prefix="torpor-"))
    failed: list[NodeDidNotStart] = []

    async def serve() -> None:
        try:
            await _serve(place, _count(place, nodes), say, stays=directory is not None)
        except NodeDidNotStart as error:
            failed.append(error)
        except (OSError, SettingsError, Rejected, Unreachable) as error:
            failed.append(NodeDidNotStart(str(error)))

    try:
        trio.run(until_interrupted, serve)
    finally:
        if directory is None:
            shutil.rmtree(place, ignore_errors=True)
    if failed:
        raise failed[0]


def _count(directory: Path, wanted: int | None) -> int:
    there = len(list(directory.glob("node[1-9]")))
    if there and wanted not in (None, there):
        raise NodeDidNotStart(f"{directory} has {there} nodes, not {wanted}: name another --dir")
    return there or wanted or 1


async def _serve(directory: Path, count: int, say: Callable[[str], None], *, stays: bool) -> None:
    for number in range(1, count + 1):
        (directory / f"node{number}").mkdir(mode=0o700, parents=True, exist_ok=True)
    key = _key(directory)
    async with AsyncExitStack() as stack:
        nodes: list[SpawnedNode] = []
        for number, block in enumerate(_blocks(directory, count), 1):
            place = directory / f"node{number}"
            if block is not None:
                _write(place, block, key, nodes, count)
            _check_place(place)
            founds = not nodes and not (place / "data" / DIRECTORY / SECRET).exists()
            start = partial(spawned, place / "node.yaml", *(["--found"] if founds else []))
            nodes.append(await stack.enter_async_context(start(data=place / "data", stderr=None)))
        await formed(nodes)
        await _greet(directory, nodes, key, say, stays=stays)
        await _until_all_ended(nodes, say)


async def _until_all_ended(nodes: list[SpawnedNode], say: Callable[[str], None]) -> None:
    """Report each node that exits, and raise :class:`NodeDidNotStart` after the last. The others
    keep running, because a user who kills a node wants to see a failover."""
    while True:
        node = nodes.pop(await first_ended(nodes))
        place, code = node.data.parent, node.process.returncode
        ended = f"{place.name} has ended, exit code {code}; see {place / 'node.log'}"
        if not nodes:
            raise NodeDidNotStart(ended)
        say(f"\n{ended}\nThe others go on: {' '.join(other.gateway for other in nodes)}")
        say(f"To bring it back: torpor start --config {shlex.quote(str(place / 'node.yaml'))}")


def _check_place(place: Path) -> None:
    """Raise :class:`NodeDidNotStart` if a node's settings name a data directory other than its own.
    The settings in a copied directory would still lead to the original's data."""
    named = load(place / "node.yaml").node.data_dir
    if named.resolve() != (place / "data").resolve():
        raise NodeDidNotStart(
            f"{place / 'node.yaml'} names {named}, not {place / 'data'}: if the directory was "
            "moved or copied, change the paths in each node.yaml"
        )


def _key(directory: Path) -> str:
    """Return the API key, and create it at the first start. The result is empty if the key's file
    was deleted later."""
    place = directory / "key"
    key = place.read_text("ascii").strip() if place.exists() else ""
    if not key and not (directory / "node1" / "node.yaml").exists():
        key, _digest = new_key()
        write_atomic(place, f"{key}\n".encode(), durable=True, private=True)
    return key


def _blocks(directory: Path, count: int) -> Sequence[PortBlock | None]:
    """Ports for each node, or None for one that has its settings already."""
    places = [directory / f"node{number}" / "node.yaml" for number in range(1, count + 1)]
    new = iter(port_blocks(sum(not place.exists() for place in places), _PORTS, _PORTS))
    return [None if place.exists() else next(new) for place in places]


def _write(
    place: Path, block: PortBlock, key: str, nodes: Sequence[SpawnedNode], count: int
) -> None:
    """Write the settings of a new node. It joins the first of ``nodes``, or founds the cluster if
    there are none."""
    peers, last = block.http
    gateway = GATEWAY if not nodes and can_bind("127.0.0.1", GATEWAY) else peers + 1
    metrics = METRICS if not nodes and can_bind("127.0.0.1", METRICS) else peers + 2
    rest = PortBlock((peers + 3, last), block.raft)
    its: dict[str, dict[str, Any]] = sections(
        place, {digest_of(key): APP} if key else {}, log=place / "node.log", block=rest
    )
    its["node"]["listen_addresses"] = [f"/ip4/127.0.0.1/tcp/{peers}"]
    its["gateway"]["listen"] = f"127.0.0.1:{gateway}"
    its["metrics"]["listen"] = f"127.0.0.1:{metrics}"
    its["database"]["replication_factor"] = max(
        replicas for replicas in REPLICA_COUNTS if replicas <= count
    )
    its["database"]["max_databases"] = _awake(count)
    if nodes:
        join(its, nodes[0])
    write_settings(place / "node.yaml", its)


def _awake(nodes: int) -> int:
    """How many databases may be awake. All their replicas share this machine's CPU, and each
    takes some of it even when nobody uses it."""
    return min(100, max(8, _COPIES_PER_CORE * cores.usable() // nodes))


async def _greet(
    directory: Path,
    nodes: Sequence[SpawnedNode],
    key: str,
    say: Callable[[str], None],
    *,
    stays: bool,
) -> None:
    many = "One node runs" if len(nodes) == 1 else f"{len(nodes)} nodes run"
    say(f"{many}. The data is in {directory}{'' if stays else ', until this ends'}.")
    url = nodes[0].gateway
    say("\nFor programs, and for `torpor sql` in another terminal:")
    say(f"  export TORPOR_URL={url} TORPOR_KEY={key or '(make one: torpor key create)'}")
    say(f"  torpor sql {APP}/first")
    say(f"\nTry each request in a browser: {url}/docs")
    local = await node_rpc(nodes[0], "gateway")
    say(f"Browse your databases:         {local['url']}/console/#key={local['key']}")
    afterwards = " The next `torpor up` goes on with the same data." if stays else ""
    say(f"Ctrl-C ends it.{afterwards}")
