"""The nodes of a run, all on this machine's loopback."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from runtime.spawned import PortBlock, port_blocks, sections, write_settings
from tests.harness.journal import Journal
from tests.harness.machines import Machine, mount

HIBERNATION = "3s"
QUERY_TIMEOUT = 20.0
"""Seconds. rqlited looks every ten whether a snapshot is due, and a snapshot waits five for its
readers: a report may outlast both."""


def machines(
    directory: Path, size: int, digest: str, app: str, journal: Journal, *, mounts: bool
) -> list[Machine]:
    """The machines, switched off. The first one asks for databases of one replica, the others for
    databases of three; the last one has the small disk. All ports are chosen now, as in a real
    configuration: a node that comes again is found where it was."""
    *blocks, own = port_blocks(size + 1)
    made: list[Machine] = []
    for number, block in enumerate(blocks, 1):
        place = directory / f"node{number}"
        (place / "data").mkdir(parents=True)
        small = mounts and number == size
        if small:
            mount(place / "data")
        config = _configure(place, number, block, own, {digest: app})
        made.append(
            Machine(
                number,
                place,
                f"http://127.0.0.1:{own.http[0] + number}",
                config,
                journal,
                small=small,
            )
        )
    return made


def _configure(
    place: Path, number: int, block: PortBlock, own: PortBlock, keys: dict[str, str]
) -> Path:
    its: dict[str, dict[str, Any]] = sections(
        place, keys, hibernation_timeout=HIBERNATION, log=place / "node.log", block=block
    )
    its["node"]["listen_addresses"] = [f"/ip4/127.0.0.1/tcp/{own.raft[0] + number}"]
    its["database"]["replication_factor"] = 1 if number == 1 else 3
    its["gateway"] |= {
        "listen": f"127.0.0.1:{own.http[0] + number}",
        "query_timeout": f"{QUERY_TIMEOUT:g}s",
    }
    its["discovery"] = {"health_check_interval": "1s", "discovery_interval": "2s"}
    return write_settings(place / "node.yaml", its)
