"""A failure while serving the control socket never ends the node."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from runtime.admin.control import Control
from runtime.admin.health import Consumption
from runtime.admin.monitor import Monitor
from runtime.admin.rpc import Rejected, request
from runtime.audit import AuditLog
from runtime.channel.worker_config import WorkerConfig
from runtime.gateway.node_side.workers import GatewayHost
from runtime.history.handlers.past import Past
from runtime.network.rpc import Rpc
from tests.protocol.solo import Solo


async def test_R61_response_that_cannot_be_encoded_fails_only_its_request(tmp_path: Path) -> None:

    node = Solo().node
    about = {
        "stalled": [],
        "full": [],
        "shortage": "",
        "tls": None,
        "unconfined": "",
        "odd": {1, 2},
    }
    monitor = Monitor("one", node, lambda: 0, Rpc(), {}, Consumption(tmp_path, dict), lambda: about)
    unused = cast("Any", None)
    audit = AuditLog(tmp_path, Rpc(), "one", monitor.names.shown, monitor.live)
    control = Control(
        node,
        lambda _: None,
        lambda: 0,
        lambda: about,
        GatewayHost("", 0, WorkerConfig({}), lambda _: None),
        monitor,
        unused,
        unused,
        unused,
        unused,
        unused,
        unused,
        unused,
        None,
        audit,
        partial(Past, node.state, unused, Rpc(), monitor.live, audit, tmp_path, unused),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(control.run, tmp_path)
        for _ in range(2):
            with pytest.raises(Rejected, match="see its log"):
                await trio.to_thread.run_sync(request, tmp_path, "status")
        nursery.cancel_scope.cancel()
