"""Gives each machine a network namespace, with a cable that can be pulled.

A machine without its cable behaves like one without power: its peers see no FIN and no reset. The
cables meet in the caller's namespace, which must be a private one (:func:`unshare`). That needs no
privileges where user namespaces are allowed.
"""

from __future__ import annotations

import os
import shutil
import statistics
import struct
import subprocess
import sys
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Literal

import psutil
from attrs import define

from tests.harness import delay_line

type Namespace = Literal["--net", "--mount"]
type Service = Literal["libp2p", "raft"]

_PORTS: Final[Mapping[Service, int]] = {"libp2p": 4001, "raft": 7000}
_SWITCH: Final = "switch"
_NETWORK: Final = "10.83.0"
ROUTER: Final = f"{_NETWORK}.254"
"""The address at which the machines reach the caller."""
_NOBODY: Final = "02:00:00:00:00:00"
"""A hardware address that no machine has."""
_JUMBO_MTU: Final = "9000"
"""The delay line copies each frame, so fewer of them leave more CPU time to the nodes."""
_ROUND_TRIPS: Final = """
import socket, sys, time
for _ in range(15):
    with socket.socket() as probe:
        probe.settimeout(5)
        began = time.perf_counter()
        probe.connect_ex((sys.argv[1], 1))
        print(time.perf_counter() - began)
"""
"""Connects to a closed port, which the other kernel rejects after one round trip."""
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
    """``number`` counts from 1. ``keeper``: the process that keeps the namespace."""

    number: int
    keeper: int
    network: str = _NETWORK
    delay_line: int | None = None
    """The descriptor of its delay line's input, if it has a delay."""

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

    def set_loss(self, share: float) -> None:
        """Drop this share of the packets to and from the machine, at random."""
        assert self.delay_line is not None, "only a cable with a delay can lose packets"
        os.write(self.delay_line, struct.pack("d", share))

    def lose(self, other: Cable) -> None:
        """Silently drop all that this machine sends to the other one."""
        lost = ("lladdr", _NOBODY, "nud", "permanent", "dev", "eth0")
        _ip("neighbour", "replace", other.host, *lost, inside=self.inside)

    def reach(self, other: Cable) -> None:
        """Undo :meth:`lose`. This is idempotent."""
        forget = [*self.inside, "ip", "neighbour", "del", other.host, "dev", "eth0"]
        subprocess.run(forget, capture_output=True, check=False)

    def round_trip(self, other: Cable) -> float:
        """The median time of a round trip to the other machine, in seconds."""
        probe = [*self.inside, sys.executable, "-I", "-S", "-c", _ROUND_TRIPS, other.host]
        return statistics.median(map(float, subprocess.check_output(probe).split()))

    def processes(self) -> list[psutil.Process]:
        """Return all processes that run on this machine, including orphans."""
        its = Path(f"/proc/{self.keeper}/ns/net").readlink()
        found: list[psutil.Process] = []
        for pid in psutil.pids():
            with suppress(OSError, psutil.NoSuchProcess):
                if pid != self.keeper and Path(f"/proc/{pid}/ns/net").readlink() == its:
                    found.append(psutil.Process(pid))
        return found


@contextmanager
def cable(number: int, network: str = _NETWORK, *, delay: float = 0.0) -> Generator[Cable]:
    """Connect a new machine to the switch, until the block ends. ``delay``: seconds for which each
    packet that it sends is held back."""
    name, program, taps = f"cable{number}", ["sh", "-c", "printf ready; exec cat"], list[int]()
    if delay:
        taps.append(delay_line.open_tap(name))
        program = [sys.executable, "-I", "-S", delay_line.__file__, str(taps[0]), str(delay)]
    # The keeper ends when its input does. Ctrl-C must not take the network from stopping nodes.
    keeper = subprocess.Popen(
        ["unshare", "--net", *program],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        pass_fds=taps,
        start_new_session=True,
    )
    try:
        assert keeper.stdout is not None
        assert keeper.stdout.read(5) == b"ready"
        made = Cable(number, keeper.pid, network)
        if delay:
            assert keeper.stdin is not None
            made.delay_line = keeper.stdin.fileno()
            os.close(taps[0])
            _ip("link", "set", name, "mtu", _JUMBO_MTU)
            _ip("link", "set", "eth0", "mtu", _JUMBO_MTU, inside=made.inside)
        else:
            peer = ("peer", "name", "eth0", "netns", str(keeper.pid))
            _ip("link", "add", name, "type", "veth", *peer)
        _ip("link", "set", name, "master", _SWITCH, "up")
        _ip("link", "set", "lo", "up", inside=made.inside)
        _ip("address", "add", f"{made.host}/24", "dev", "eth0", inside=made.inside)
        _ip("link", "set", "eth0", "up", inside=made.inside)
        _ip("route", "add", "default", "via", f"{network}.254", inside=made.inside)
        yield made
    finally:
        keeper.communicate()


@contextmanager
def cut(service: Service, machine: Cable, others: Iterable[Cable]) -> Generator[None]:
    """Within the block, drop the packets of one service between a machine and each of the others,
    in both directions. Their nodes must have the ports of :func:`settings`."""
    with ExitStack() as rules:
        for other in others:
            for sender, receiver in ((machine, other), (other, machine)):
                for side in ("sport", "dport"):
                    rule = f"to {receiver.host} ipproto tcp {side} {_PORTS[service]} blackhole"
                    _ip("rule", "add", *rule.split(), inside=sender.inside)
                    rules.callback(_ip, "rule", "del", *rule.split(), inside=sender.inside)
        yield


def settings(host: str) -> dict[str, dict[str, object]]:
    """Sections for a node that is alone on its machine."""
    return {
        "node": {
            "listen_addresses": [f"/ip4/{host}/tcp/{_PORTS['libp2p']}"],
            "raft_port": _PORTS["raft"],
        },
        "gateway": {
            "listen": f"{host}:8080",
            "internal_listen": f"{host}:8443",
            "tls_by_proxy": True,  # there is none: only these machines are in the network
        },
    }
