"""Only valid API keys count towards the limits, on the real engine and the real handlers."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest
from attrs import evolve

from protocol.cluster import keys
from protocol.effects import Answer
from protocol.inputs import Input
from protocol.wire.records import ApiKey
from runtime.common.operations.admin import CreateKey, ListKeys, RevokeKey
from runtime.common.operations.declaration import OPERATOR, Identity, Rejected
from runtime.node.admin.applications import KEYS, KEYS_A_DAY, Applications
from runtime.node.network.rpc import Rpc
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request
from tests.protocol.solo import Solo
from torpor.cli.rpc import all_pages

ADMIN = Identity("ffffffff", "shop", "admin")
NEW = CreateKey(app="shop")


def with_keys(
    directory: Path, count: int, *, expires: int = 0, revoked: bool = False
) -> Applications:
    """Return the service of a node that has stored so many keys of the application ``shop``."""
    solo = Solo()

    def feed(order: Input) -> None:
        for action in solo.node.step(evolve(order, now=solo.now)).actions:
            if isinstance(action, Answer):
                node.answered(action)

    stored = [
        ApiKey(f"{n:08x}", n.to_bytes(32), "shop", "read", expires, "", "aa", revoked)
        for n in range(count)
    ]
    keys.load(solo.node.state, stored)
    node = LocalNode(solo.node.state, lambda: solo.now, feed, cast("Any", Rpc()), directory)
    return Applications(node, b"secret")


@pytest.mark.parametrize("ended", [{"revoked": True}, {"expires": 1}])
async def test_R36_keys_that_have_ended_do_not_count_and_are_all_listed(
    tmp_path: Path, ended: dict[str, Any]
) -> None:
    service = with_keys(tmp_path, KEYS, **ended)
    for caller in (OPERATOR, ADMIN):
        await service.create_key(NEW, Request(caller))

    def send(given: dict[str, Any]) -> tuple[Any, str]:
        page = service.keys(ListKeys(**given))
        return page.rows, page.cursor

    assert len({row["id"] for row in all_pages(send, {})}) == KEYS + 2


async def test_R36_a_revocation_makes_room_for_a_key(tmp_path: Path) -> None:
    service = with_keys(tmp_path, KEYS)
    with pytest.raises(Rejected, match="revoke some"):
        await service.create_key(NEW, Request(OPERATOR))
    await service.revoke_key(RevokeKey(id="00000000"), Request(OPERATOR))
    await service.create_key(NEW, Request(OPERATOR))


@pytest.mark.slow
async def test_R70_an_application_cannot_fill_the_nodes_with_expired_keys(tmp_path: Path) -> None:
    service = with_keys(tmp_path, 0)
    for _ in range(KEYS_A_DAY):
        # Two of so many random ids may be equal, which counts too.
        with suppress(Rejected):
            await service.create_key(CreateKey(app="shop", expires=1), Request(ADMIN))
    with pytest.raises(Rejected, match="keys a day"):
        await service.create_key(NEW, Request(ADMIN))
    await service.create_key(NEW, Request(OPERATOR))
