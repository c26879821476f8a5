"""``torpor up``: runs one or more nodes on this machine, and keeps their data between runs.

The first start makes a directory with the settings, the ports and the API key. Later starts reuse
them, so the addresses and the key stay the same. The user may edit the settings there:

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
from runtime.cli.spawned import node as spawned_node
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
from runtime.common.confinement import unconfined
from runtime.common.machine import cores, lookup
from runtime.common.machine.directories import make_directory, write_atomic
from runtime.common.machine.ports import can_bind
from runtime.common.settings.load import SettingsError, load
from runtime.common.settings.security import API_KEYS, ApiKey
from runtime.common.trust.key_ring import digest_of, new_key
from runtime.node import command, store
from runtime.node.network.identity import DIRECTORY, SECRET
from torpor import texts
from torpor.cli.rpc import Rejected, Unreachable

APP: Final = "myapp"
"""The application to which the API key of a new directory belongs, which is also the one of the
guide. ``torpor key create`` makes keys for other applications."""
GATEWAY: Final = 8080
METRICS: Final = 8081
"""The first node uses :data:`GATEWAY` for its gateway and this port for its metrics, each only if
it is free."""
_REPLICAS_PER_CORE: Final = 20
_PORTS: Final = 130
"""The number of ports in each of a node's two ranges, for HTTP and for Raft. The node itself takes
up to three from each, and the rest are for its databases."""


@frozen
class Options:
    """The options of one run of ``torpor up``. Only the number of nodes carries over to later
    runs."""

    nodes: int | None = None
    """The number of nodes. With None, an existing directory keeps its number, and a new directory
    gets one node."""
    listen: str | None = None
    """``host:port`` for the first node's gateway, which overrides the address in that node's
    settings."""
    key: str = field(default="", repr=False)
    """An API key that the nodes accept in this run, in addition to the one that is stored in the
    directory."""
    as_json: bool = False
    unconfined: bool = False
    """Whether the nodes run without seccomp and Landlock."""


def run(directory: Path | None, options: Options, say: Callable[[str], None]) -> None:
    """Run the nodes until Ctrl-C. If ``directory`` is None, a temporary one is used and deleted at
    the end. Raises :class:`~runtime.cli.spawned.node.NodeDidNotStart` if the nodes cannot be
    started, or if all of them exit later."""
    place = directory or Path(tempfile.mkdtemp(prefix="torpor-"))
    failed: list[NodeDidNotStart] = []

    async def serve() -> None:
        try:
            await _serve(place, options, say, keeps_data=directory is not None)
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
    """Raise ``StoreUnusable`` if ``directory`` or a node's directory belongs to another user. The
    nodes' own check would come too late, because the key, the settings and the logs are written
    there before it."""
    store.check_owner(directory)
    for place in lookup.matching(directory, "node[1-9]"):
        store.check_owner(place)
        store.check_owner(place / "data")


def _node_count(directory: Path, wanted: int | None) -> int:
    """Return the number of nodes to run. Raises :class:`NodeDidNotStart` if ``wanted`` differs from
    the number that the directory already has."""
    existing = max(
        (int(place.name[-1]) for place in lookup.matching(directory, "node[1-9]")), default=0
    )
    if existing and wanted not in (None, existing):
        raise NodeDidNotStart(f"{directory} has {existing} nodes, not {wanted}: name another --dir")
    return existing or wanted or 1


async def _serve(
    directory: Path, options: Options, say: Callable[[str], None], *, keeps_data: bool
) -> None:
    _check_owner(directory)
    count = _node_count(directory, options.nodes)
    # Create the last node's directory first, because the highest number gives the count of nodes
    # after an interrupted start.
    for number in range(count, 0, -1):
        make_directory(directory / f"node{number}", 0o700)
    key = _api_key(directory)
    app = _application(directory, key)
    python_options = [unconfined.OPTION] if options.unconfined else []
    start = partial(spawned_node.command, python_options=python_options)
    async with AsyncExitStack() as stack:
        nodes: list[SpawnedNode] = []
        restarts: dict[Path, str] = {}
        for number, block in enumerate(_new_port_blocks(directory, count, options.listen), 1):
            place = directory / f"node{number}"
            if block is not None:
                _write_node_settings(
                    place, block, {digest_of(key): app} if key else {}, nodes, count
                )
            _check_data_dir(place)
            founds = not nodes and _needs_founding(place / "data")
            changes = _changes(place, app, options, first=not nodes)
            arguments = [f"--set={change}" for change in changes]
            config = str(place / "node.yaml")
            restarts[place] = shlex.join(["torpor", "start", "--config", config, *arguments])
            if options.unconfined:  # `torpor start` would confine the node.
                restarts[place] = "press Ctrl-C, and run `torpor up --unconfined` again"
            arguments += ["--found"] if founds else []
            node = spawned(Path(config), *arguments, data=place / "data", stderr=None, start=start)
            nodes.append(await stack.enter_async_context(node))
        await formed(nodes)
        access = await node_rpc(nodes[0], "gateway")
        key = options.key or key
        if options.as_json:
            facts = {"url": access["url"], "key": key, "app": app, "directory": str(directory)}
            say(json.dumps(facts))
        else:
            _print_access(directory, len(nodes), access, app, key, say, keeps_data=keeps_data)
        await _until_all_ended(nodes, restarts, say)


def _needs_founding(data_dir: Path) -> bool:
    """Return whether the node in ``data_dir`` has to found the cluster, because it is new or its
    founding was interrupted. The result is false for a node that has lost its store, which must not
    found its cluster again."""
    if not lookup.exists(data_dir / DIRECTORY / SECRET):
        return True
    # The node reports these errors itself when it starts.
    with suppress(*command.WILL_NOT_START), command.locked(data_dir):
        return lookup.exists(data_dir / store.FILE) and not command.has_cluster(data_dir)
    return False


def _changes(place: Path, app: str, options: Options, *, first: bool) -> list[str]:
    """Return the settings that the options change for this run, in the syntax of ``--set``."""
    changes: list[str] = []
    if options.listen and first:
        # Without the second setting, a gateway that other machines can reach would use TLS.
        changes += [f"gateway.listen={options.listen}", "gateway.tls_by_proxy=true"]
    keys = load(place / "node.yaml").security.api_keys
    if options.key and (digest := digest_of(options.key)) not in (key.sha256 for key in keys):
        changes.append(f"security.api_keys={API_KEYS.write((*keys, ApiKey(app, digest)))}")
    return changes


async def _until_all_ended(
    nodes: list[SpawnedNode], restarts: dict[Path, str], say: Callable[[str], None]
) -> None:
    """Report each node that exits, and raise :class:`NodeDidNotStart` after the last. The others
    keep running, because a user who kills a node wants to see a failover. ``restarts`` maps each
    node's directory to the command that starts the node again."""
    while True:
        node = nodes.pop(await first_ended(nodes))
        place = node.data.parent
        code = node.process.returncode
        ended = f"{place.name} has ended, exit code {code}; see {place / 'node.log'}"
        if not nodes:
            raise NodeDidNotStart(ended)
        say(f"\n{ended}\nThe others go on: {' '.join(other.gateway for other in nodes)}")
        say(f"To bring it back: {restarts[place]}")


def _check_data_dir(place: Path) -> None:
    """Raise :class:`NodeDidNotStart` if a node's settings name a data directory other than its own.
    The settings in a copied directory would still lead to the original's data."""
    configured = load(place / "node.yaml").node.data_dir
    if configured.resolve() != (place / "data").resolve():
        raise NodeDidNotStart(
            f"{place / 'node.yaml'} names {configured}, not {place / 'data'}: if the directory was "
            "moved or copied, change the paths in each node.yaml"
        )


def _api_key(directory: Path) -> str:
    """Return the API key, and create it at the first start. The result is empty if the key's file
    was deleted later."""
    key_file = directory / "key"
    try:
        key = texts.decode(key_file.read_bytes()).strip() if lookup.exists(key_file) else ""
    except texts.NotText as error:
        raise NodeDidNotStart(f"{key_file}: {error}") from None
    if not key and not lookup.exists(directory / "node1" / "node.yaml"):
        key, _digest = new_key()
        write_atomic(key_file, f"{key}\n".encode(), private=True)
    return key


def _application(directory: Path, key: str) -> str:
    """Return the application to which the directory's ``key`` belongs, or the first key in its
    settings if that one is gone. Up to version 0.6, a new directory got the application ``app``."""
    settings = directory / "node1" / "node.yaml"
    keys = load(settings).security.api_keys if lookup.exists(settings) else ()
    applications = {api_key.sha256: api_key.application for api_key in keys}
    return applications.get(digest_of(key)) or next(iter(applications.values()), APP)


def _new_port_blocks(directory: Path, count: int, listen: str | None) -> Sequence[PortBlock | None]:
    """Return new port ranges for each node, or None for a node that already has its settings file.
    No range contains the port of the address ``listen``, which the gateway needs."""
    port = (listen or "").rpartition(":")[2]
    reserved = int(port) if port.isdecimal() else 0  # The node reports a malformed address.
    settings_files = [directory / f"node{number}" / "node.yaml" for number in range(1, count + 1)]
    missing = sum(not lookup.exists(place) for place in settings_files)
    new = iter(port_blocks(missing, _PORTS, _PORTS, reserved=reserved))
    return [None if lookup.exists(place) else next(new) for place in settings_files]


def _write_node_settings(
    place: Path, block: PortBlock, keys: dict[str, str], nodes: Sequence[SpawnedNode], count: int
) -> None:
    """Write ``node.yaml`` for a new node. The node will join the first of ``nodes``, which are
    already running, or found the cluster if there are none. ``count`` is the final number of
    nodes, and ``keys`` has the application of each API key, by the key's digest."""
    peer_port, last = block.http
    gateway = GATEWAY if not nodes and can_bind("127.0.0.1", GATEWAY) else peer_port + 1
    metrics = METRICS if not nodes and can_bind("127.0.0.1", METRICS) else peer_port + 2
    database_ports = PortBlock((peer_port + 3, last), block.raft)
    settings: dict[str, dict[str, Any]] = sections(
        place, keys, log=place / "node.log", block=database_ports
    )
    settings["node"]["listen_addresses"] = [f"/ip4/127.0.0.1/tcp/{peer_port}"]
    settings["gateway"]["listen"] = f"127.0.0.1:{gateway}"
    settings["metrics"]["listen"] = f"127.0.0.1:{metrics}"
    settings["database"]["replication_factor"] = max(
        replicas for replicas in REPLICA_COUNTS if replicas <= count
    )
    settings["database"]["max_databases"] = _max_awake_databases(count)
    if nodes:
        join(settings, nodes[0])
    write_settings(place / "node.yaml", settings)


def _max_awake_databases(nodes: int) -> int:
    """Return how many databases may be awake at once with this number of nodes. The limit depends
    on the CPU cores, because all replicas run on this machine, and even an idle replica uses some
    CPU."""
    return min(100, max(8, _REPLICAS_PER_CORE * cores.usable() // nodes))


def _print_access(
    directory: Path,
    count: int,
    access: dict[str, str],
    app: str,
    key: str,
    say: Callable[[str], None],
    *,
    keeps_data: bool,
) -> None:
    """Print where the data is, and how to reach the cluster. ``access`` is the first node's
    response to the operation ``gateway``, and has the gateway's URL and an operator key.
    ``keeps_data`` is false for a temporary directory."""
    nodes_run = "One node runs" if count == 1 else f"{count} nodes run"
    deletion = "" if keeps_data else ", and is deleted on exit"
    say(f"{nodes_run}. The data is in {directory}{deletion}.")
    url = access["url"]
    say("\nFor programs, and for `torpor sql` in another terminal:")
    say(f"  export TORPOR_URL={url} TORPOR_KEY={key or '(make one: torpor key create)'}")
    say(f"  torpor sql {app}/first")
    say(f"\nTry each request in a browser: {url}/docs")
    say(f"Browse your databases:         {url}/console/#key={access['key']}")
    afterwards = " The next `torpor up` continues with the same data." if keeps_data else ""
    say(f"Ctrl-C ends it.{afterwards}")
