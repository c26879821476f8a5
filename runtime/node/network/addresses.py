"""The addresses at which this node listens, and those that it advertises to others.

Two nodes never share one port without noticing; libp2p would let them, by SO_REUSEPORT. A node only
advertises addresses that others can dial: never a wildcard, never port 0.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Iterable
from typing import Final, NamedTuple

import trio

from runtime.common.machine.ports import free_port, listen_error, probe
from runtime.node.network import bounds

_FORM: Final = re.compile(
    r"/(ip4|ip6|dns|dns4|dns6)/([^/\s]{1,255})/tcp/(\d{1,5})(?:/p2p/([1-9A-HJ-NP-Za-km-z]{40,64}))?"
)
_DNS_FAMILIES: Final = {"dns": socket.AF_UNSPEC, "dns4": socket.AF_INET, "dns6": socket.AF_INET6}
_PRIMARY: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Remote addresses that are used only to find this machine's default route. They are reserved for
documentation (RFC 5737, RFC 3849), and connecting a datagram socket to one sends nothing."""


class CannotListen(Exception):
    """A listen address, or the host that this node is to advertise, cannot be used. The message is
    one line with the cause and what to do (R61)."""


class PeerAddress(NamedTuple):
    """A parsed libp2p address (multiaddr): ``/<family>/<host>/tcp/<port>[/p2p/<peer>]``."""

    family: str
    host: str
    port: int
    peer: str = ""

    def __str__(self) -> str:
        return f"/{self.family}/{self.host}/tcp/{self.port}" + (
            f"/p2p/{self.peer}" if self.peer else ""
        )


def parse(text: str) -> PeerAddress | None:
    """Parse a multiaddr over TCP. Any other text returns None instead of raising, because addresses
    also come from other nodes."""
    match = _FORM.fullmatch(text) if len(text) <= bounds.ADDRESS_LENGTH else None
    if match is None or int(match[3]) > 65535:
        return None
    family = match[1]
    host = match[2]
    if family in ("ip4", "ip6"):
        try:
            if ipaddress.ip_address(host).version != int(family[2]):
                return None
        except ValueError:
            return None
    return PeerAddress(family, host, int(match[3]), match[4] or "")


def dialable(texts: Iterable[str], peer: str) -> tuple[str, ...]:
    """Filter the addresses that ``peer`` reports for itself down to those that can be dialled. They
    are returned without the peer id, and there are at most ``bounds.ADDRESSES_PER_PEER``."""
    usable: list[str] = []
    for text in texts:
        address = parse(text)
        if (
            address is None
            or address.peer not in ("", peer)
            or address.port == 0
            or _wildcard(address.host)
        ):
            continue
        plain = str(address._replace(peer=""))
        if plain not in usable:
            usable.append(plain)
        if len(usable) == bounds.ADDRESSES_PER_PEER:
            break
    return tuple(usable)


async def numeric(text: str) -> list[str]:
    """Resolve the host name in a multiaddr with the system's resolver, and return a multiaddr for
    each IP address. A multiaddr without a name is returned as it is. libp2p's own resolver would
    query only DNS, and miss the names in ``/etc/hosts``. Raises OSError."""
    address = parse(text)
    if address is None or address.family not in _DNS_FAMILIES:
        return [text]
    try:
        resolved = await trio.socket.getaddrinfo(
            address.host, address.port, _DNS_FAMILIES[address.family], socket.SOCK_STREAM
        )
    except ValueError as error:
        raise OSError(f"{address.host} is not a valid host name: {error}") from None
    hosts = dict.fromkeys(str(info[4][0]) for info in resolved[: bounds.ADDRESSES_PER_PEER])
    return [str(address._replace(family=_family(host), host=host)) for host in hosts]


def check_listen(listen: Iterable[str]) -> tuple[PeerAddress, ...]:
    """Check that the node can listen on these multiaddrs, and return them parsed, with a free port
    in place of each port 0. Raises :class:`CannotListen`."""
    checked: list[PeerAddress] = []
    for text in listen:
        address = parse(text)
        assert address is not None, "the settings have checked it"
        try:
            if address.port == 0:
                address = address._replace(port=free_port(address.host))
            else:
                probe(address.host, address.port)
        except OSError as error:
            cause = listen_error(error, address.host, "node.listen_addresses")
            raise CannotListen(f"cannot listen for other nodes on {text}: {cause}") from None
        checked.append(address)
    return tuple(checked)


def check_own(host: str) -> None:
    """Check that ``host``, the setting ``node.advertise_host``, is an address of this machine,
    because the other members of its databases connect to it. Raises :class:`CannotListen`."""
    try:
        probe(host, 0)
    except OSError as error:
        cause = listen_error(error, host, "node.advertise_host")
        raise CannotListen(f"databases cannot listen for each other on {host}: {cause}") from None


def advertised_host(listen: tuple[PeerAddress, ...], setting: str) -> str:
    """Return the host at which other nodes reach this node's Raft port. That is ``setting``
    (``node.advertise_host``) if it is set, or else the host of the first listen address. A wildcard
    is replaced by this machine's address on its default route."""
    if setting:
        return setting
    first = listen[0].host
    return primary(first) if _wildcard(first) else first


def advertised(listen: tuple[PeerAddress, ...], setting: str, peer: str) -> tuple[str, ...]:
    """Return the multiaddrs, with the peer id, at which other nodes can dial this node. ``setting``
    is ``node.advertise_host``, which replaces the host of each listen address if it is set."""
    multiaddrs: list[str] = []
    for address in listen:
        host = setting or (primary(address.host) if _wildcard(address.host) else address.host)
        text = str(PeerAddress(_family(host), host, address.port, peer))
        if text not in multiaddrs:
            multiaddrs.append(text)
    return tuple(multiaddrs[: bounds.ADDRESSES_PER_PEER])


def primary(wildcard: str) -> str:
    """Return this machine's address on its default route, in the IP version of ``wildcard``
    (``0.0.0.0`` or ``::``). Returns the loopback address if there is no such route."""
    family = socket.AF_INET6 if ":" in wildcard else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((_PRIMARY[family], 9))
        except OSError:
            return "::1" if family == socket.AF_INET6 else "127.0.0.1"
        return str(probe.getsockname()[0])


def _wildcard(host: str) -> bool:
    return host in ("0.0.0.0", "::")  # noqa: S104 (compared with, not bound)


def _family(host: str) -> str:
    try:
        return f"ip{ipaddress.ip_address(host).version}"
    except ValueError:
        return "dns"
