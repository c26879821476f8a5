"""Marks a data directory that was rolled back to an older state, as by the restore of a disk
snapshot, and tells the operator what to do (P71).

The marker is needed because a service manager restarts the node, and at a later start neither a
peer nor the bucket may be reachable to reveal the rollback again. Nothing else in the directory is
changed.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Final

from runtime.common.machine import lookup
from runtime.common.machine.directories import write_atomic
from runtime.common.settings.load import Settings

FILE: Final = "rolled-back"
"""The name of the marker file in the data directory. It says how the rollback was detected."""


def mark(data_dir: Path, because: str) -> None:
    """Write the marker file, with the reason ``because``. An error of the disk is ignored, since a
    peer or the bucket can reveal the rollback again at the next start."""
    with suppress(OSError):
        write_atomic(data_dir / FILE, f"{because}\n".encode())


def evidence(data_dir: Path) -> str | None:
    """Return the reason for which the data directory was marked as rolled back, or None if it has
    no marker."""
    marker = data_dir / FILE
    return marker.read_text(errors="replace").strip() if lookup.exists(marker) else None


def message(settings: Settings, config: Path | None, cluster: str, peer: str, because: str) -> str:
    """Return one line that says what has happened, and gives the commands of the remedy.
    ``config`` is the file of settings with which the node was started, if any."""
    data_dir = settings.node.data_dir.expanduser().absolute()
    moved_dir = data_dir.with_name(f"{data_dir.name}.{peer[-8:]}")
    text = (
        f"the data directory {data_dir} has gone back in time, as after the restore of a snapshot: "
        f"{because}. No node runs on it again. Keep its files: "
        f"`mv {quote(str(data_dir))} {quote(str(moved_dir))}`. "
        f"Then, on a node that still runs: `torpor node retire {peer}`, and `torpor node token`, "
        "which prints the command that joins this machine again. Once all machines have joined, "
        "`torpor recover --all` restores the databases that have lost most of their replicas."
    )
    if settings.history.url and (secret := settings.history.secret_file) is not None:
        if (secret := secret.absolute()).is_relative_to(data_dir):
            secret = moved_dir / secret.relative_to(data_dir)
        options = f"--data-dir {quote(str(data_dir))}"
        if config is not None:
            options += f" --config {quote(str(config.absolute()))}"
        source = f"{settings.history.url}/{cluster}"
        text += (
            " If no node runs any more, restore the cluster from its backup on one machine, and "
            f"join the others: `torpor {options} init --from {quote(source)} "
            f"--secret-file {quote(str(secret))}`."
        )
    return text + (
        " If this node has served clients since it went back, databases may lack acknowledged "
        'writes: see "A data directory was put back" in the troubleshooting guide'
    )
