"""The address book, stored so that a node can rejoin without its bootstrap peers.

A peer is trusted only about its own addresses, and the size is bounded. ``peers.json`` is
synced, because the bootstrap peers may be gone when all nodes return from a power cut."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, cast

import structlog

from runtime.common.machine.directories import write_atomic
from runtime.node.network import bounds
from runtime.node.network.addresses import dialable, parse

FILE: Final = "peers.json"

log = structlog.stdlib.get_logger("transport")


class AddressBook:
    """The multiaddrs of each peer by its id, cached in the file ``path``. The ``bootstrap``
    addresses from the settings are kept whatever a peer reports."""

    def __init__(self, path: Path, me: str, bootstrap: Iterable[str] = ()) -> None:
        self._path: Final = path
        self._me: Final = me
        self._reported: dict[str, tuple[str, ...]] = {}
        self._configured: dict[str, tuple[str, ...]] = {}
        self.unsaved = False
        """Whether the book has changed since :meth:`save`."""
        for text in bootstrap:
            address = parse(text)
            assert address is not None, "the settings have checked it"
            if address.peer != me:
                plain = str(address._replace(peer=""))
                self._configured[address.peer] = (*self._configured.get(address.peer, ()), plain)
        self._load()

    def _load(self) -> None:
        try:
            content: Any = json.loads(self._path.read_bytes())
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            log.warning("address book not read", because=str(error))
            return
        if not isinstance(content, dict):
            log.warning("address book not read", because=f"{self._path} is not a JSON object")
            return
        for peer, addresses in cast("dict[str, Any]", content).items():
            if isinstance(addresses, list):
                self.learn(
                    peer,
                    [
                        address
                        for address in cast("list[Any]", addresses)
                        if isinstance(address, str)
                    ],
                )
        self.unsaved = False

    @property
    def bootstrap(self) -> frozenset[str]:
        """Peer ids of the bootstrap peers."""
        return frozenset(self._configured)

    def peers(self) -> tuple[str, ...]:
        """All peers that have an address, bootstrap peers first."""
        return (
            *self._configured,
            *(peer for peer in self._reported if peer not in self._configured),
        )

    def addresses(self, peer: str) -> tuple[str, ...]:
        """Return the multiaddrs at which to dial ``peer``: first those that it has reported, then
        those from the settings."""
        reported = self._reported.get(peer, ())
        return (
            *reported,
            *(address for address in self._configured.get(peer, ()) if address not in reported),
        )

    def learn(self, peer: str, addresses: Iterable[str]) -> bool:
        """Replace the addresses of ``peer`` by those that it reports for itself, and return whether
        the book has changed. A list without any address that can be dialled is ignored."""
        usable = dialable(addresses, peer)
        if peer == self._me or not usable or self._reported.get(peer) == usable:
            return False
        if peer not in self._reported and len(self._reported) >= bounds.PEERS:
            return False
        self._reported[peer] = usable
        self.unsaved = True
        return True

    def save(self) -> None:
        """Write the addresses to the file. This blocks. An error is only logged, because a failing
        disk is reported by the node's store anyway."""
        self.unsaved = False
        try:
            write_atomic(self._path, json.dumps(self._reported, indent=1).encode())
        except OSError as error:
            log.warning("address book not written", because=str(error))
