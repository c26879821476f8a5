"""Nodes on machines of their own, as far as the network sees it (:mod:`tests.harness.network`)."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import define

from runtime.gateway.callers.key_ring import new_key
from runtime.machine.directories import ReplicaFiles
from runtime.rqlited import credentials
from runtime.spawned import SpawnedNode, command, port_blocks, sections, spawned, write_settings
from runtime.spawned_cluster import formed
from runtime.transport.identity import DIRECTORY, SECRET
from tests.harness.network import Cable, cable, settings, switch

APP: Final = "shop"
_GET: Final = (
    "import sys, urllib.request as r; url, shown = sys.argv[1:]; "
    "print(r.urlopen(r.Request(url, headers={'Authorization': shown}), timeout=2).read())"
)


@define(eq=False)
class Machine:
    cable: Cable
    node: SpawnedNode
    peer: str

    def leads(self) -> bool:
        """Whether its rqlited leads its group, as it says itself now. The node polls it rarely."""
        for process in self.node.rqliteds():
            (address,) = [
                part.partition("=")[2]
                for part in process.cmdline()
                if part.startswith("-http-addr=")
            ]
            rqlite = Path(process.cmdline()[-1])
            place = ReplicaFiles(APP, rqlite.parent.name, rqlite.parent)
            shown = credentials.authorization(credentials.password_of(place))
            url = f"http://{address}/status?key=store.raft.state"
            ask = [sys.executable, "-c", _GET, url, shown]
            said = subprocess.run([*self.cable.inside, *ask], capture_output=True, check=False)
            return b"Leader" in said.stdout
        return False


@asynccontextmanager
async def machines(
    directory: Path, size: int, **overrides: dict[str, Any]
) -> AsyncGenerator[tuple[list[Machine], str]]:
    """Nodes that are connected, and a key for their gateways. ``overrides``: sections of their
    settings."""
    key, digest = new_key()
    switch()
    (block,) = port_blocks(1)  # the same for all, as with the default settings on real machines
    made: list[Machine] = []
    async with AsyncExitStack() as stack:
        for number in range(1, size + 1):
            its_cable = stack.enter_context(cable(number))
            place = directory / f"node{number}"
            place.mkdir()
            its = sections(place, {digest: APP}, log=place / "node.log", block=block)
            if made:
                founder = made[0].node
                its["discovery"] = {"bootstrap_peers": founder.status()["addresses"]}
                its["security"]["cluster_secret_file"] = str(founder.data / DIRECTORY / SECRET)
            for section, values in [*settings(its_cable.host).items(), *overrides.items()]:
                its[section] = its.get(section, {}) | values
            config = write_settings(place / "node.yaml", its)
            arguments = () if made else ("--found",)
            start = partial(command, inside=its_cable.inside)
            node = await stack.enter_async_context(
                spawned(config, *arguments, data=place / "data", start=start)
            )
            made.append(Machine(its_cable, node, node.status()["node_id"]))
        await formed([machine.node for machine in made])
        yield made, key
