"""Gives each machine a network namespace, with a cable that can be pulled.

A machine without its cable behaves like one without power: its peers see no FIN and no reset. The
cables meet in the caller's namespace, which must be a private one (:func:`unshare`). That needs no
privileges where user namespaces are allowed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Literal, TypeAlias

import psutil
from attrs import define

Namespace: TypeAlias = Literal["--net", "--mount"]

_SWITCH: Final = "switch"
_NETWORK: Final = "10.83.0"
_NOBODY: Final = "02:00:00:00:00:00"
"""A hardware address that no machine has."""
_PROOFS: Final[Mapping[Namespace, Sequence[str]]] = {
    "--net": ("ip", "link", "add", _SWITCH, "type", "bridge"),
    "--mount": ("mount", "-t", "tmpfs", "tmpfs", "/tmp"),
}


def unshare(*kinds: Namespace) -> list[str]:
    """The command prefix that runs a process in private namespaces of these kinds, with the right
    to change them. Empty if this machine does not allow it."""
    for users in ((), ("--user", "--map-root-user")):
        command = ["unshare", *kinds, *users]
        if shutil.which("unshare") and all(_works([*command, *_PROOFS[kind]]) for kind in kinds):
            return command
    return []


def _works(command: Sequence[str]) -> bool:
    with suppress(OSError):
        return not subprocess.run(command, capture_output=True, check=False).returncode
    return False


def _ip(*arguments: str, inside: Sequence[str] = ()) -> None:
    subprocess.run([*inside, "ip", *arguments], check=True)


def switch(network: str = _NETWORK) -> None:
    """Create the bridge that all cables lead to. This process is on it too, as the machines' router.
    ``network``: the first three numbers of their addresses."""
    _ip("link", "set", "lo", "up")
    _ip("link", "add", _SWITCH, "type", "bridge")
    _ip("address", "add", f"{network}.254/24", "dev", _SWITCH)
    _ip("link", "set", _SWITCH, "up")


@define(eq=False)
class Cable:
    """``number`` counts from 1. ``keeper``: a process that only keeps the namespace."""

    number: int
    keeper: int
    network: str = _NETWORK

    @property
    def host(self) -> str:
        return f"{self.network}.{self.number}"

    @property
    def inside(self) -> Sequence[str]:
        """The command that starts a process in this network."""
        return ("nsenter", f"--net=/proc/{self.keeper}/ns/net")

    def pull(self) -> None:
        _ip("link", "set", f"cable{self.number}", "down")

    def plug(self) -> None:
        _ip("link", "set", f"cable{self.number}", "up")

    def lose(self, other: Cable) -> None:
        """Silently drop all that this machine sends to the other one."""
        lost = ("lladdr", _NOBODY, "nud", "permanent", "dev", "eth0")
        _ip("neighbour", "replace", other.host, *lost, inside=self.inside)

    def reach(self, other: Cable) -> None:
        """Undo :meth:`lose`. This is idempotent."""
        forget = [*self.inside, "ip", "neighbour", "del", other.host, "dev", "eth0"]
        subprocess.run(forget, capture_output=True, check=False)

    def processes(self) -> list[psutil.Process]:
        """All that run on this machine, orphans included."""
        its = Path(f"/proc/{self.keeper}/ns/net").readlink()
        found: list[psutil.Process] = []
        for pid in psutil.pids():
            with suppress(OSError, psutil.NoSuchProcess):
                if pid != self.keeper and Path(f"/proc/{pid}/ns/net").readlink() == its:
                    found.append(psutil.Process(pid))
        return found


@contextmanager
def cable(number: int, network: str = _NETWORK) -> Generator[Cable]:
    """Connect a new machine to the switch, until the block ends."""
    # The keeper ends when its pipe does.
    reading, writing = os.pipe()
    keeper = subprocess.Popen(["unshare", "--net", "cat"], stdin=reading, stdout=subprocess.PIPE)
    os.close(reading)
    try:
        os.write(writing, b"ready")
        assert keeper.stdout is not None
        assert keeper.stdout.read(5) == b"ready"
        made = Cable(number, keeper.pid, network)
        name = f"cable{number}"
        _ip("link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", str(keeper.pid))
        _ip("link", "set", name, "master", _SWITCH, "up")
        _ip("link", "set", "lo", "up", inside=made.inside)
        _ip("address", "add", f"{made.host}/24", "dev", "eth0", inside=made.inside)
        _ip("link", "set", "eth0", "up", inside=made.inside)
        _ip("route", "add", "default", "via", f"{network}.254", inside=made.inside)
        yield made
    finally:
        os.close(writing)
        keeper.communicate()


def settings(host: str) -> dict[str, dict[str, object]]:
    """Sections for a node that is alone on its machine."""
    return {
        "node": {"listen_addresses": [f"/ip4/{host}/tcp/4001"]},
        "gateway": {
            "listen": f"{host}:8080",
            "internal_listen": f"{host}:8443",
            "tls_by_proxy": True,  # there is none: only these machines are in the network
        },
    }
