"""A failure while serving the control socket never ends the node."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Arguments
from runtime.node.admin.control import Control
from runtime.node.services.audit import AuditLog
from runtime.node.services.service import Service, handles
from tests.node.services.local_node import lone_node
from torpor.cli.rpc import Rejected, request


class _OddStatus(Service):
    @handles(operations.NODE_STATUS)
    def status(self, _given: Arguments) -> object:
        return {"odd": {1, 2}}


@pytest.mark.slow
async def test_R61_response_that_cannot_be_encoded_fails_only_its_request(tmp_path: Path) -> None:
    node = lone_node(tmp_path)
    node.add(_OddStatus())
    control = Control(node, AuditLog(node), lambda *_: None)
    async with trio.open_nursery() as nursery:
        await nursery.start(control.run)
        for _ in range(2):
            with pytest.raises(Rejected, match="see its log"):
                await trio.to_thread.run_sync(request, tmp_path, "status")
        nursery.cancel_scope.cancel()
