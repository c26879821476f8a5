"""Runs a cluster of nodes in subprocesses. The cluster is formed as an operator would form it: the
first node founds it, and the others are given the cluster secret and the first node's address."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

import trio

from runtime.cli.spawned.node import (
    NodeDidNotStart,
    SpawnedNode,
    port_blocks,
    sections,
    spawned,
    write_settings,
)
from runtime.common.machine import threads
from runtime.node.network.identity import DIRECTORY, SECRET
from torpor.cli.rpc import request

FORMED_WITHIN: Final = 60.0
_POLL_INTERVAL: Final = 0.05


@asynccontextmanager
async def spawned_cluster(
    directory: Path,
    size: int,
    keys: Mapping[str, str],
    settings: Mapping[str, Mapping[str, Any]],
) -> AsyncGenerator[list[SpawnedNode]]:
    """Start a cluster, yield its nodes once it has formed, and stop them when the block ends.

    Args:
        directory: Gets ``node1``, ``node2``, …, each with ``node.yaml``, ``node.log`` and ``data``.
        size: The number of nodes.
        keys: The application of each API key, by the key's SHA-256.
        settings: Overrides for :func:`runtime.cli.spawned.node.sections`.

    Raises:
        NodeDidNotStart: A node did not start, or the cluster did not form.
    """
    blocks = port_blocks(size)
    async with AsyncExitStack() as stack:

        async def start(number: int, founder: SpawnedNode | None) -> SpawnedNode:
            place = directory / f"node{number}"
            place.mkdir(parents=True)
            log = place / "node.log"
            block = blocks[number - 1]
            node_settings = sections(place, keys, log=log, block=block)
            for section, values in settings.items():
                node_settings[section] = {**node_settings.get(section, {}), **values}
            if founder is not None:
                join(node_settings, founder)
            config = write_settings(place / "node.yaml", node_settings)
            arguments = () if founder is not None else ("--found",)
            return await stack.enter_async_context(
                spawned(config, *arguments, data=place / "data", stderr=None)
            )

        nodes = [await start(1, None)]
        nodes += [await start(number, nodes[0]) for number in range(2, size + 1)]
        await formed(nodes)
        yield nodes


def join(settings: dict[str, dict[str, Any]], founder: SpawnedNode) -> None:
    """Change a node's settings in place, so that the node joins the cluster of ``founder``."""
    settings["discovery"] = settings.get("discovery", {}) | {
        "bootstrap_peers": founder.status()["addresses"]
    }
    settings["security"]["cluster_secret_file"] = str(founder.data / DIRECTORY / SECRET)


async def formed(nodes: Sequence[SpawnedNode]) -> None:
    """Wait until every node sees all others as live, knows their names, and has finished syncing,
    which means that it has merged the database directories of a majority (P61). Raises
    :class:`NodeDidNotStart` after :data:`FORMED_WITHIN` seconds."""
    with trio.move_on_after(FORMED_WITHIN):
        names = sorted([_configured_name(await node_rpc(node, "status")) for node in nodes])
        for node in nodes:
            while not await _sees_all_nodes(node, names):  # noqa: ASYNC110 (no callback)
                await trio.sleep(_POLL_INTERVAL)
        return
    raise NodeDidNotStart(f"the nodes do not see each other as live after {FORMED_WITHIN:g} s")


async def _sees_all_nodes(node: SpawnedNode, names: list[str]) -> bool:
    """Return whether the node has finished syncing, and sees exactly the nodes with these sorted
    names as eligible. An eligible node is live, has finished syncing, and is in contact with a
    majority of the nodes."""
    status = await node_rpc(node, "status")
    seen = sorted(_configured_name(peer) for peer in status["peers"] if peer["eligible"])
    return not status["syncing"] and seen == names


def _configured_name(node_status: Mapping[str, Any]) -> str:
    """Return a node's name as it is configured. A status appends ``@`` and the end of the peer id
    if several nodes have the same name, and that suffix is removed."""
    return node_status["name"].partition("@")[0]


async def node_rpc(node: SpawnedNode, do: str, **arguments: object) -> Any:
    """Run the operation named ``do`` through a node's control socket, as the ``torpor`` command
    does, and return the decoded response."""
    return await threads.run(lambda: request(node.data, do, **arguments))
