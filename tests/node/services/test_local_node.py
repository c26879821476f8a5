"""What the features of a node share: their handlers, and the choice of a coordinator."""

from __future__ import annotations

from pathlib import Path

import pytest

from protocol.state.node import PeerView
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import OPERATOR, Arguments
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles
from tests.node.services.local_node import lone_node

LONG_AGO = -(10**9)


class _Answers(Service):
    @handles(operations.NAMES)
    def without_request(self, _given: Arguments) -> str:
        return "names"

    @handles(operations.WHOAMI)
    async def with_request(self, _given: Arguments, request: Request) -> str:
        return request.caller.key


def among_others(data_dir: Path, **last_seen: int) -> LocalNode:
    """Return the node p1, which has had the last heartbeat of each peer at this time."""
    node = lone_node(data_dir)
    node.state.known = (node.peer, *last_seen)
    for peer, at in last_seen.items():
        node.state.peers[peer] = PeerView(at, frozenset())
    return node


async def test_handler_gets_the_request_only_if_it_has_a_parameter_for_it(tmp_path: Path) -> None:
    node, request = lone_node(tmp_path), Request(OPERATOR)
    node.add(_Answers())
    assert await node.call(operations.NAMES, Arguments(), request) == "names"
    assert await node.call(operations.WHOAMI, Arguments(), request) == OPERATOR.key


def test_operation_cannot_have_two_handlers(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="two handlers"):
        lone_node(tmp_path).add(_Answers(), _Answers())


def test_live_node_with_the_lowest_peer_id_is_the_coordinator(tmp_path: Path) -> None:
    assert not among_others(tmp_path, p0=0, p2=0).coordinates()
    assert among_others(tmp_path, p0=LONG_AGO, p2=0).coordinates()


def test_coordinator_of_a_database_is_one_of_its_members(tmp_path: Path) -> None:
    node = among_others(tmp_path, p0=0, p2=LONG_AGO)
    assert node.coordinates(["p1", "p2"])
    assert not node.coordinates(["p2"])


def test_syncing_node_coordinates_nothing(tmp_path: Path) -> None:
    """Its directory may be old, so it could drop a fork or migrate a set that has changed."""
    node = lone_node(tmp_path)
    assert node.coordinates()
    node.state.syncing = True
    assert not node.coordinates()
