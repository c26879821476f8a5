"""``torpor up``: nodes on this machine that keep their data.

The first start makes a directory with the settings, the ports and the API key. Later ones use them
again. So addresses and the key stay, and the settings can be changed there:

    key       the API key; nobody else may read it
    node1/    node.yaml, node.log and data/; with three nodes also node2/ and node3/
"""

from __future__ import annotations

import json
import shlex
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio
from attrs import field, frozen

from protocol.limits import REPLICA_COUNTS
from runtime.cli.spawned.cluster import formed, join, node_rpc
from runtime.cli.spawned.node import (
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
from runtime.common.machine import cores
from runtime.common.machine.directories import make_directory, write_atomic
from runtime.common.machine.ports import can_bind
from runtime.common.settings.load import SettingsError, load
from runtime.common.settings.security import API_KEYS, ApiKey
from runtime.common.trust.key_ring import digest_of, new_key
from runtime.node import command, store
from runtime.node.network.identity import DIRECTORY, SECRET
from torpor.cli.rpc import Rejected, Unreachable

APP: Final = "app"
"""The application of the key. ``torpor key create`` makes keys for others."""
GATEWAY: Final = 8080
METRICS: Final = 8081
"""The ports of the first node, if nobody else has them."""
_COPIES_PER_CORE: Final = 20
_PORTS: Final = 130
"""The size of both port ranges of each node. The node itself takes up to three from each."""


@frozen
class Options:
    """What the user has chosen for one run. Only the number of nodes is stored."""

    nodes: int | None = None
    """With None, the directory keeps the number that it has, and a new one gets one node."""
    listen: str | None = None
    """``host:port`` of the first node's gateway, in place of that in its settings."""
    key: str = field(default="", repr=False)
    """A key that the nodes accept besides the directory's own."""
    as_json: bool = False


def run(directory: Path | None, options: Options, say: Callable[[str], None]) -> None:
    """Run the nodes until Ctrl-C. If ``directory`` is None, a temporary one is used and deleted at
    the end. Raises :class:`~runtime.cli.spawned.node.NodeDidNotStart`."""
    place = directory or Path(tempfile.mkdtemp(prefix="torpor-"))
    failed: list[NodeDidNotStart] = []

    async def serve() -> None:
        try:
            await _serve(place, options, say, stays=directory is not None)
        except NodeDidNotStart as error:
            failed.append(error)
        except (OSError, SettingsError, store.StoreUnusable, Rejected, Unreachable) as error:
            failed.append(NodeDidNotStart(str(error)))

    try:
        trio.run(until_interrupted, serve)
    finally:
        if directory is None:
            shutil.rmtree(place, ignore_errors=True)
    if failed:
        raise failed[0]


def _check_owner(directory: Path) -> None:
    """Check each directory that gets a key, settings or a log before its node starts."""
    store.check_owner(directory)
    for place in directory.glob("node[1-9]"):
        store.check_owner(place)
        store.check_owner(place / "data")


def _count(directory: Path, wanted: int | None) -> int:
    there = max((int(place.name[-1]) for place in directory.glob("node[1-9]")), default=0)
    if there and wanted not in (None, there):
        raise NodeDidNotStart(f"{directory} has {there} nodes, not {wanted}: name another --dir")
    return there or wanted or 1


async def _serve(
    directory: Path, options: Options, say: Callable[[str], None], *, stays: bool
) -> None:
    _check_owner(directory)
    count = _count(directory, options.nodes)
    # The last node comes first, so that an interrupted start leaves the right count.
    for number in range(count, 0, -1):
        make_directory(directory / f"node{number}", 0o700)
    key = _key(directory)
    async with AsyncExitStack() as stack:
        nodes: list[SpawnedNode] = []
        restarts: dict[Path, str] = {}
        for number, block in enumerate(_blocks(directory, count, options.listen), 1):
            place = directory / f"node{number}"
            if block is not None:
                _write(place, block, key, nodes, count)
            _check_place(place)
            founds = not nodes and _needs_founding(place / "data")
            arguments = [f"--set={change}" for change in _changes(place, options, first=not nodes)]
            config = str(place / "node.yaml")
            restarts[place] = shlex.join(["torpor", "start", "--config", config, *arguments])
            arguments += ["--found"] if founds else []
            start = partial(spawned, place / "node.yaml", *arguments)
            nodes.append(await stack.enter_async_context(start(data=place / "data", stderr=None)))
        await formed(nodes)
        access = await node_rpc(nodes[0], "gateway")
        key = options.key or key
        if options.as_json:
            facts = {"url": access["url"], "key": key, "app": APP, "directory": str(directory)}
            say(json.dumps(facts))
        else:
            _greet(directory, len(nodes), access, key, say, stays=stays)
        await _until_all_ended(nodes, restarts, say)


def _needs_founding(data_dir: Path) -> bool:
    """Return whether the first node is new, or its founding was interrupted. A node that has lost
    its store must not found its cluster again."""
    if not (data_dir / DIRECTORY / SECRET).exists():
        return True
    # The node reports these errors itself when it starts.
    with suppress(*command.WILL_NOT_START), command.locked(data_dir):
        return (data_dir / store.FILE).exists() and not command.has_cluster(data_dir)
    return False


def _changes(place: Path, options: Options, *, first: bool) -> list[str]:
    """Return the settings that the options change for this run, in the syntax of ``--set``."""
    changes: list[str] = []
    if options.listen and first:
        # Without the second setting, a gateway that other machines can reach would use TLS.
        changes += [f"gateway.listen={options.listen}", "gateway.tls_by_proxy=true"]
    keys = load(place / "node.yaml").security.api_keys
    if options.key and (digest := digest_of(options.key)) not in (key.sha256 for key in keys):
        changes.append(f"security.api_keys={API_KEYS.write((*keys, ApiKey(APP, digest)))}")
    return changes


async def _until_all_ended(
    nodes: list[SpawnedNode], restarts: dict[Path, str], say: Callable[[str], None]
) -> None:
    """Report each node that exits, and raise :class:`NodeDidNotStart` after the last. The others
    keep running, because a user who kills a node wants to see a failover. ``restarts`` has, for
    each node's directory, the command that starts it with the address and the key of this run."""
    while True:
        node = nodes.pop(await first_ended(nodes))
        place = node.data.parent
        code = node.process.returncode
        ended = f"{place.name} has ended, exit code {code}; see {place / 'node.log'}"
        if not nodes:
            raise NodeDidNotStart(ended)
        say(f"\n{ended}\nThe others go on: {' '.join(other.gateway for other in nodes)}")
        say(f"To bring it back: {restarts[place]}")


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
        write_atomic(place, f"{key}\n".encode(), private=True)
    return key


def _blocks(directory: Path, count: int, listen: str | None) -> Sequence[PortBlock | None]:
    """Return the ports for each node, or None for one that has its settings already. The port of
    the address ``listen`` is left for the gateway."""
    port = (listen or "").rpartition(":")[2]
    reserved = int(port) if port.isdecimal() else 0  # The node reports a malformed address.
    places = [directory / f"node{number}" / "node.yaml" for number in range(1, count + 1)]
    missing = sum(not place.exists() for place in places)
    new = iter(port_blocks(missing, _PORTS, _PORTS, reserved=reserved))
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


def _greet(
    directory: Path,
    count: int,
    access: dict[str, str],
    key: str,
    say: Callable[[str], None],
    *,
    stays: bool,
) -> None:
    """``access`` is the first node's response to the operation ``gateway``."""
    many = "One node runs" if count == 1 else f"{count} nodes run"
    say(f"{many}. The data is in {directory}{'' if stays else ', until this ends'}.")
    url = access["url"]
    say("\nFor programs, and for `torpor sql` in another terminal:")
    say(f"  export TORPOR_URL={url} TORPOR_KEY={key or '(make one: torpor key create)'}")
    say(f"  torpor sql {APP}/first")
    say(f"\nTry each request in a browser: {url}/docs")
    say(f"Browse your databases:         {url}/console/#key={access['key']}")
    afterwards = " The next `torpor up` goes on with the same data." if stays else ""
    say(f"Ctrl-C ends it.{afterwards}")
