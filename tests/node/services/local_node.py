"""A :class:`LocalNode` without peers, for tests of one service."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

from runtime.node.network.rpc import Rpc
from runtime.node.services.local_node import LocalNode
from tests.protocol.solo import Solo


class _NoPeers(Rpc):
    def connected(self) -> frozenset[str]:
        return frozenset()


def lone_node(data_dir: Path) -> LocalNode:
    """Return a node with the name ``one``, whose engine has booted and gets no further input."""
    network = cast("Any", _NoPeers())
    node = LocalNode(Solo().node.state, lambda: 0, lambda _: None, network, data_dir)
    node.names.given[node.peer] = "one"
    return node
