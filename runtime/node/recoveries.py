"""Keeps clients out of a database while an operator recovers it (F297).

``torpor recover`` drops a database and imports its surviving replica under the same name. In
between, a client could write to an empty database. So the name is closed first, in the gateways of
all nodes, and opened when the rows are back.

Each node announces the names that it has closed, and only it can open them, unless it is retired.
While any name is closed, all nodes store and gossip all announcements, so a node that was down
learns of them even if their origin has died. They are ordered by the origin's wall clock, outside
the engine, which only receives the result."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import msgspec
import trio

from protocol.report.advice import Finding
from protocol.state.node import NodeState
from runtime.monitoring import state_files
from runtime.monitoring.peer_query import PeerQuery
from runtime.node.rpc import Rejected
from runtime.transport.network import Network

FILE: Final = "recoveries.json"
POLL_S: Final = 1.0
FAST_POLL_S: Final = 0.05


class Recovery(msgspec.Struct, frozen=True):
    """Which replica is restored, and the settings that its database had."""

    incarnation: str
    sleep_after: int
    replicas: int
    importing: bool = False
    """The new database was found empty. So whatever it has now has come from the recovery."""


class Announcement(msgspec.Struct, frozen=True):
    """What one node has closed, by APP/NAME. Of two announcements, that with the later ``at``
    counts."""

    at: int
    closed: dict[str, Recovery]


Announcements = dict[str, Announcement]
"""By the peer that announces it."""


def _without(closed: dict[str, Recovery], name: str) -> dict[str, Recovery]:
    return {key: one for key, one in closed.items() if key != name}


class Recoveries:
    """``state`` is only read. ``close`` gives the closed names to the gateway of this node."""

    def __init__(
        self,
        state: NodeState,
        live: Callable[[], set[str]],
        network: Network,
        data_dir: Path,
        close: Callable[[dict[str, str]], None],
    ) -> None:
        self._state = state
        self._me = state.config.peer
        self._live = live
        self._file = state_files.Durable(data_dir / FILE)
        self._close = close
        self._announcements = state_files.read(self._file.path, Announcements)
        self._stored = self._closed()
        self._published: dict[str, str] = {}
        self._exchange = PeerQuery(network, self._me, "closed names", Announcements, self._answer)

    @property
    def own(self) -> dict[str, Recovery]:
        """The recoveries that were begun on this node, and have not ended."""
        return self._closed().get(self._me, {})

    def problems(self) -> list[Finding]:
        return [
            Finding("critical", "recovering", self._why(name, peer), node=peer, databases=1)
            for peer, closed in self._closed().items()
            for name in closed
        ]

    def _why(self, name: str, peer: str) -> str:
        if peer in self._state.retired:
            return (
                f"{name} is closed: the node that recovered it is retired, and had its rows; "
                f"torpor recover {name} --abandon gives it to clients as it is, which may be empty"
            )
        return (
            f"{name} is closed while it is recovered on {peer}; if that command has ended, give it "
            f"there again: torpor recover {name}"
        )

    def of(self, name: str) -> Recovery | None:
        """The one that was begun on this node. Raises :class:`Rejected` if another node has one."""
        for peer, closed in self._closed().items():
            if peer != self._me and name in closed:
                raise Rejected(self._why(name, peer))
        return self.own.get(name)

    async def begin(self, name: str, recovery: Recovery) -> None:
        """Returns when every live node keeps clients out. Raises :class:`Rejected`."""
        new = name not in self.own
        try:
            if unresponsive := await self._announce(self.own | {name: recovery}):
                then = "try again; if it stays so, stop that node until the recovery is over"
                raise Rejected(f"{', '.join(sorted(unresponsive))} does not answer: {then}")
            self.of(name)  # another node may have begun at the same moment
        except Rejected:
            if new:
                await self._announce(_without(self.own, name))
            raise

    async def importing(self, name: str) -> None:
        """Raises :class:`Rejected`."""
        if name not in self.own:
            raise Rejected(f"the recovery of {name} has ended meanwhile")
        await self._announce(
            self.own | {name: msgspec.structs.replace(self.own[name], importing=True)}
        )

    async def end(self, name: str) -> None:
        """Raises :class:`Rejected`."""
        owners = {peer for peer, closed in self._closed().items() if name in closed}
        for peer in owners & self._state.retired:
            announcement = self._announcements[peer]
            self._announcements[peer] = Announcement(
                max(announcement.at + 1, time.time_ns()), _without(announcement.closed, name)
            )
        if name not in self.own and self.of(name) is None and not owners:
            raise Rejected(f"no recovery of {name} is under way")
        await self._announce(_without(self.own, name))

    async def run(self) -> None:
        """Until cancelled. A node that is back is notified at once, before it can create the
        name."""
        notified: set[str] = set()
        due = 0.0
        while True:
            await trio.sleep(FAST_POLL_S if self._closed() else POLL_S)
            live = self._live() if self._closed() else set[str]()
            if trio.current_time() >= due:
                notified, due = set[str](), trio.current_time() + POLL_S
            await self._exchange_with(live - notified)
            notified = live
            await self._store()

    async def _announce(self, closed: dict[str, Recovery]) -> set[str]:
        """Returns the live nodes that have not responded."""
        self._announcements[self._me] = Announcement(0, closed)
        self.publish()
        if because := await self._store():
            raise Rejected(f"{self._file.path} cannot be written: {because}")
        return await self._exchange_with(self._live())

    async def _exchange_with(self, peers: Iterable[str]) -> set[str]:
        others = set(peers) - {self._me}
        answers = await self._exchange.send(others, msgspec.json.encode(self._all()).decode())
        for announcements in answers.values():
            self._take(announcements)
        return others - answers.keys()

    def _answer(self, theirs: str) -> Announcements:
        self._take(msgspec.json.decode(theirs, type=Announcements))
        return self._all()

    def _all(self) -> Announcements:
        return self._announcements | {self._me: Announcement(time.time_ns(), self.own)}

    def _take(self, announcements: Announcements) -> None:
        for peer, announcement in announcements.items():
            if (
                peer != self._me
                and announcement.at > self._announcements.get(peer, Announcement(0, {})).at
            ):
                self._announcements[peer] = announcement
        self.publish()

    def _closed(self) -> dict[str, dict[str, Recovery]]:
        return {
            peer: announcement.closed
            for peer, announcement in self._announcements.items()
            if announcement.closed
        }

    def publish(self) -> None:
        """Pass the closed names on, if they have changed. Call it once after the engine's boot."""
        names = {name: peer for peer, closed in sorted(self._closed().items()) for name in closed}
        if names != self._published:
            self._published = names
            self._close(names)

    async def _store(self) -> str:
        """Write what has changed. Returns why that has failed, or nothing."""
        if (closed := self._closed()) != self._stored:
            self._stored, self._file.changed = closed, True
        return await self._file.store(self._announcements)
