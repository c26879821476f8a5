"""A cable of the harness delays and loses packets as it claims to."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from tests.harness import network

pytestmark = [pytest.mark.real, pytest.mark.private_network]

_SENDER = """
import socket
with socket.socket(type=socket.SOCK_DGRAM) as sender:
    for _ in range(200):
        sender.sendto(b"x", ("10.83.0.254", 9000))
"""


def test_cable_delays_packets_and_loses_its_share_of_them() -> None:
    def received(cable: network.Cable) -> int:
        subprocess.run([*cable.inside, sys.executable, "-c", _SENDER], check=True)
        for count in range(200):
            try:
                receiver.recv(1)
            except TimeoutError:
                return count
        return 200

    network.switch()
    with (
        network.cable(1, delay=0.01) as first,
        network.cable(2, delay=0.01) as second,
        socket.socket(type=socket.SOCK_DGRAM) as receiver,
    ):
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        receiver.bind(("", 9000))
        receiver.settimeout(2)
        assert first.round_trip(second) >= 0.02
        assert received(first) == 200
        first.set_loss(0.5)
        assert 50 < received(first) < 150
