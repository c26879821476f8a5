"""The machine of a database's leader loses its power, and no connection ends. Its clients hardly
notice."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
import trio

from tests.harness.network import unshare

pytestmark = [pytest.mark.real, pytest.mark.slow]

UNNOTICED_S = 10.0
"""It takes two or three seconds, and a busy machine some more. An rqlited waits for a leader that is dead for thirty."""


@pytest.mark.long
async def test_F50_the_leader_s_machine_loses_its_power_and_clients_wait_for_seconds() -> None:
    if not await trio.to_thread.run_sync(unshare, "--net"):
        pytest.skip("this machine gives no process a network of its own")
    told = await trio.run_process(
        [sys.executable, "-m", "tests.cluster.power_loss"],
        stdin=subprocess.DEVNULL,
        capture_stdout=True,
    )
    clients = json.loads(told.stdout)
    assert len(clients) == 10
    for name, saw in clients.items():
        assert saw["longest request"] < UNNOTICED_S, (name, clients)
        # A write without a key may be in doubt. All others are answered.
        assert set(saw["failures"]) <= ({"may-have-committed"} if "plain" in name else set()), (
            name,
            clients,
        )
