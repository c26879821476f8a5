"""Runs a cluster of nodes in subprocesses, formed as an operator would form it: the first node
founds it, and the others get its secret and its address."""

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
            its = sections(place, keys, log=log, block=block)
            for section, values in settings.items():
                its[section] = {**its.get(section, {}), **values}
            if founder is not None:
                join(its, founder)
            config = write_settings(place / "node.yaml", its)
            arguments = () if founder is not None else ("--found",)
            return await stack.enter_async_context(
                spawned(config, *arguments, data=place / "data", stderr=None)
            )

        nodes = [await start(1, None)]
        nodes += [await start(number, nodes[0]) for number in range(2, size + 1)]
        await formed(nodes)
        yield nodes


def join(its: dict[str, dict[str, Any]], founder: SpawnedNode) -> None:
    """Change a node's settings so that it joins the cluster of the founder."""
    its["discovery"] = its.get("discovery", {}) | {"bootstrap_peers": founder.status()["addresses"]}
    its["security"]["cluster_secret_file"] = str(founder.data / DIRECTORY / SECRET)


async def formed(nodes: Sequence[SpawnedNode]) -> None:
    """Wait until every node sees all others as live, knows their names, and has finished syncing
    (P61). Raises :class:`NodeDidNotStart` after :data:`FORMED_WITHIN` seconds."""
    with trio.move_on_after(FORMED_WITHIN):
        names = sorted([_given_name(await node_rpc(node, "status")) for node in nodes])
        for node in nodes:
            while not await _in_step(node, names):  # noqa: ASYNC110 (no callback)
                await trio.sleep(_POLL_INTERVAL)
        return
    raise NodeDidNotStart(f"the nodes do not see each other as live after {FORMED_WITHIN:g} s")


async def _in_step(node: SpawnedNode, names: list[str]) -> bool:
    status = await node_rpc(node, "status")
    seen = sorted(_given_name(peer) for peer in status["peers"] if peer["eligible"])
    return not status["syncing"] and seen == names


def _given_name(described: Mapping[str, Any]) -> str:
    """Return a node's name without the end of its peer id, which only tells namesakes apart."""
    return described["name"].partition("@")[0]


async def node_rpc(node: SpawnedNode, do: str, **arguments: object) -> Any:
    """Send an operator's request to a node's control socket, as the CLI does, and return the
    response."""
    return await threads.run(lambda: request(node.data, do, **arguments))
