"""A revoked key leaves no successor, whichever node has missed its revocation (P25).

Each part of the rule has an ablation.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from protocol.cluster import keys
from runtime.common.operations.admin import CREATE_KEY, CreateKey
from runtime.common.operations.declaration import OPERATOR
from runtime.node.admin.revocations import KeyState, Revocations
from runtime.node.services.service import Request
from tests.simulation import cluster
from tests.simulation.cluster import APP, MACHINE, Machine
from tests.simulation.life import Life

pytestmark = pytest.mark.slow

SUCCESSOR = "the revoked key has left a successor"
UNCONFIRMED = "no majority has confirmed"


class Scene:
    """The database t0, and an admin key that all nodes know."""

    def __init__(self, life: Life, monkeypatch: pytest.MonkeyPatch) -> None:
        self.life = life
        self.machines = life.cluster.machines
        self.monkeypatch = monkeypatch

    async def begin(self) -> None:
        await self.life._insist(0, "POST database/create", database="t0")
        self.key = (await self.life._insist(0, "POST admin/key/create", scope="admin")).body
        await trio.sleep(1)

    def hide_revocations(self, *machines: Machine) -> None:
        """Lose the messages that would bring keys to these machines."""
        merge = keys.merge

        def merge_elsewhere(turn: Any, sender: str, changed: Any) -> None:
            if MACHINE.get() not in [machine.name for machine in machines]:
                merge(turn, sender, changed)

        self.monkeypatch.setattr(keys, "merge", merge_elsewhere)

    async def revoke(self, node: int) -> str:
        response = await self.life._request(node, "POST admin/key/revoke", id=self.key["id"])
        return response.body["detail"]

    async def problems(self, node: int) -> set[str]:
        """Create a key and a token with the scene's key, and return the problems of that."""
        with self.monkeypatch.context() as patch:
            patch.setattr(cluster, "_KEY", self.key["key"])
            key = await self.life._request(node, "POST admin/key/create", scope="admin")
            token = await self.life._request(node, "POST database/create-token", database="t0")
        return {key.problem, token.problem}


async def node_is_cut_off(scene: Scene) -> None:
    with scene.life.cluster.partition(scene.machines[2]):
        assert await scene.problems(0) == {""}
        assert UNCONFIRMED not in await scene.revoke(0)
        assert await scene.problems(2) == {"unavailable"}, SUCCESSOR


async def node_has_lost_the_message(scene: Scene) -> None:
    scene.hide_revocations(scene.machines[2])
    assert UNCONFIRMED not in await scene.revoke(0)
    with scene.life.cluster.partition(scene.machines[0]):
        assert await scene.problems(2) == {"unauthorized"}, SUCCESSOR


async def majority_has_lost_the_message(scene: Scene) -> None:
    scene.hide_revocations(*scene.machines[1:])
    detail = await scene.revoke(0)
    with scene.life.cluster.partition(scene.machines[0]):
        assert UNCONFIRMED in detail or "" not in await scene.problems(2), SUCCESSOR


async def witness_has_lost_its_disk(scene: Scene) -> None:
    scene.hide_revocations(scene.machines[2])
    assert UNCONFIRMED not in await scene.revoke(0)
    await scene.machines[0].stop()
    await scene.machines[1].stop()
    for path in scene.machines[1].directories.data_dir.glob("torpor.db*"):
        path.unlink()
    await scene.machines[1].start()
    await trio.sleep(1)
    assert await scene.problems(2) == {"unavailable"}, SUCCESSOR


async def _sure_while_syncing(self: Revocations, key_id: str) -> KeyState:
    revoked = [key for key in self._node.state.keys.values() if key.id == key_id and key.revoked]
    return KeyState.REVOKED if revoked else KeyState.NOT_REVOKED


SCENES = {
    node_is_cut_off: ("_is_majority", lambda _, states: bool(states)),
    node_has_lost_the_message: ("check", AsyncMock()),
    majority_has_lost_the_message: ("revoke", Revocations._store),
    witness_has_lost_its_disk: ("_state_of", _sure_while_syncing),
}


def _play(run, monkeypatch, play) -> None:
    async def begin_and_play(life: Life) -> None:
        scene = Scene(life, monkeypatch)
        await scene.begin()
        await play(scene)

    run(begin_and_play)


@pytest.mark.parametrize("play", SCENES)
def test_P25_revoked_key_leaves_no_successor(run, monkeypatch, play) -> None:
    _play(run, monkeypatch, play)


@pytest.mark.parametrize("play", SCENES)
def test_revoked_key_leaves_a_successor_without_the_rule(monkeypatch, request, play) -> None:
    monkeypatch.setattr(Revocations, *SCENES[play])
    with pytest.raises(AssertionError, match=SUCCESSOR):
        _play(request.getfixturevalue("run"), monkeypatch, play)


def test_node_that_is_alone_revokes_and_serves_its_own_commands(run, monkeypatch) -> None:
    async def play(scene: Scene) -> None:
        node = scene.machines[2].parts.node
        with scene.life.cluster.partition(scene.machines[2]):
            assert UNCONFIRMED in await scene.revoke(2)
            assert await scene.problems(2) == {"unauthorized"}
            assert (await node.call(CREATE_KEY, CreateKey(app=APP), Request(OPERATOR))).key
        await trio.sleep(60)
        assert await scene.problems(0) == {"unauthorized"}

    _play(run, monkeypatch, play)
