"""Connection limits, so that neither idle sockets nor one peer can lock others out.

Unauthenticated connections have a pool of their own. An authenticated connection takes a *slot*.
Each peer gets only a few, and most of the node's slots are reserved for known peers. Connections
are opaque handles, so this does not depend on libp2p."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Generator
from contextlib import contextmanager
from typing import Any, Final

from runtime.node.network import bounds

Close = Callable[[], None]


class Rejected(Exception):
    """A connection is not allowed. The text says why."""


class Pending:
    """Limits the number of accepted connections that are not authenticated yet."""

    def __init__(self) -> None:
        self._by_address: dict[str, deque[Close]] = {}
        self._count = 0

    @contextmanager
    def track(self, address: str, evict: Close) -> Generator[None]:
        """Count an unauthenticated connection from ``address`` while the block runs. If there are
        too many, the oldest one from the address that has the most is closed, by a call of its
        ``evict``."""
        while self._count >= bounds.PENDING:
            busiest = max(self._by_address, key=lambda host: len(self._by_address[host]))
            oldest = self._by_address[busiest][0]
            self._leave(busiest, oldest)
            oldest()
        self._by_address.setdefault(address, deque()).append(evict)
        self._count += 1
        try:
            yield
        finally:
            self._leave(address, evict)

    def _leave(self, address: str, close: Close) -> None:
        waiting = self._by_address.get(address)
        if waiting is not None and close in waiting:
            waiting.remove(close)
            self._count -= 1
            if not waiting:
                del self._by_address[address]

    def __len__(self) -> int:
        return self._count


class Slots:
    """Limits the number of authenticated connections to ``limit``. ``known`` returns the ids of the
    known peers, for which most of these slots are reserved."""

    def __init__(self, limit: int, known: Callable[[], Collection[str]]) -> None:
        self._limit: Final = limit
        self._max_unknown: Final = max(1, limit // bounds.UNKNOWN_SHARE)
        self._known = known
        # The connections are kept in the order of their arrival.
        self._held: dict[Any, tuple[str, Close]] = {}

    def enter(self, handle: Any, peer: str, close: Close) -> None:
        """Admit a connection, evicting another if needed. Raises :class:`Rejected`."""
        known = self._known()
        own = [connection for connection, (owner, _) in self._held.items() if owner == peer]
        if len(own) >= bounds.CONNECTIONS_PER_PEER:
            self._evict(own[0])
        elif peer not in known:
            unknown = sum(1 for owner, _ in self._held.values() if owner not in known)
            if unknown >= self._max_unknown or len(self._held) >= self._limit:
                raise Rejected(
                    f"{unknown} connections of unknown peers are open, the other "
                    "slots are kept for known ones"
                )
        elif len(self._held) >= self._limit:
            self._evict(self._choose_to_evict(known))
        self._held[handle] = (peer, close)

    def leave(self, handle: Any) -> None:
        self._held.pop(handle, None)

    def handles(self) -> tuple[Any, ...]:
        return tuple(self._held)

    def _choose_to_evict(self, known: Collection[str]) -> Any:
        """Choose a connection to evict: an unknown peer's, or else a duplicate. A known peer keeps
        its only connection."""
        counts: dict[str, int] = {}
        for owner, _ in self._held.values():
            counts[owner] = counts.get(owner, 0) + 1
        for handle, (owner, _) in self._held.items():
            if owner not in known:
                return handle
        for handle, (owner, _) in self._held.items():
            if counts[owner] > 1:
                return handle
        raise Rejected(f"all {self._limit} connections of node.max_connections are in use")

    def _evict(self, handle: Any) -> None:
        _, close = self._held.pop(handle)
        close()

    def __len__(self) -> int:
        return len(self._held)
