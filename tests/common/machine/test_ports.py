"""Ports are chosen at random within their range, probed by binding, and reserved for one run
(R47)."""

import random
import socket
from pathlib import Path

import pytest

from runtime.common.machine.ports import Ports, PortsExhausted, can_bind, free_port


def listener(host: str = "127.0.0.1", port: int = 0) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host, port))
    sock.listen()
    return sock


def free_run(length: int) -> int:
    """The first of ``length`` neighbouring ports that can all be bound now."""
    rng = random.Random()
    while True:
        first = rng.randint(20000, 30000)
        if all(can_bind("127.0.0.1", port) for port in range(first, first + length)):
            return first


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", "::"])
def test_R47_port_with_a_listener_on_loopback_or_a_wildcard_address_is_not_free(host: str) -> None:
    with listener(host) as taken:
        assert not can_bind("127.0.0.1", taken.getsockname()[1])


def test_R47_port_with_a_connection_in_time_wait_is_free() -> None:
    with listener() as server:
        port = server.getsockname()[1]
        client = socket.create_connection(("127.0.0.1", port))
        accepted, _ = server.accept()
        accepted.close()  # the server's side closes first: TIME_WAIT is on the server's port
        assert client.recv(1) == b""
        client.close()
    assert can_bind("127.0.0.1", port)


def test_R47_free_port_is_below_the_ephemeral_range() -> None:
    """An outgoing connection could take a port of the ephemeral range before the listener binds
    it."""
    lowest = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert all(1024 < free_port("127.0.0.1") < lowest for _ in range(200))


def test_R47_port_choice_is_random_but_stable_for_a_node_and_incarnation() -> None:
    def choice(node: str, incarnation: str) -> tuple[int, int]:
        with Ports((20000, 24999), (25000, 29999), node).reserved(incarnation) as ports:
            return ports

    pairs = {choice(node, incarnation) for node in "ab" for incarnation in "wxyz"}
    assert len(pairs) == 8
    assert all(20000 <= http <= 24999 and 25000 <= raft <= 29999 for http, raft in pairs)
    assert choice("a", "w") == choice("a", "w")


def test_R47_taken_and_reserved_ports_are_skipped_until_the_range_is_exhausted() -> None:
    first = free_run(6)
    ports = Ports((first, first + 2), (first + 3, first + 5), "node")
    with listener(port=first), ports.reserved("a") as one, ports.reserved("b") as other:
        assert {one[0], other[0]} == {first + 1, first + 2}
        assert one[1] != other[1]
        exhausted = pytest.raises(PortsExhausted, match=r"widen database\.port_range_http")
        with exhausted, ports.reserved("c"):
            pass
    with ports.reserved("a"), ports.reserved("b"), ports.reserved("c"):
        pass
