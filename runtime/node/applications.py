"""Keeps the limits that an operator has set for single applications, alike on all nodes (R69).

Each limit is one value with the time at which it was set, and the later one counts. So a node that
hears nobody can set one too. Whoever learns of a change sends it to each other node, until that one
has confirmed it. A process that has just started gets all of them. Without changes nothing is sent.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args

import msgspec
import trio

from protocol.ids import DatabaseName, InvalidName
from protocol.state.node import NodeState
from runtime.machine.quota import AppLimits
from runtime.monitoring import state_files
from runtime.monitoring.peer_query import PeerQuery
from runtime.node.rpc import Rejected
from runtime.transport.network import Network

FILE: Final = "applications.json"
LOOK_S: Final = 0.5
MOST: Final = 10_000
"""So many applications can have limits of their own. None is ever forgotten, or it could come back
from a node that was away."""
PAGE: Final = 1_000
"""So many applications are sent in one request."""
SECOND_THOUGHTS_NS: Final = 3600 * 10**9
"""For so long after a change of the size, no dropped database is deleted for its sake (F308)."""
ON_THEIR_WAY_S: Final = 0.25
"""Within this time the engine has heard of a creation that was let through."""
DEFAULT: Final = -1
"""No limit of its own: the settings of each node count."""

Limit = Literal["size", "databases", "rate"]
LIMITS: Final[tuple[Limit, ...]] = get_args(Limit)


class Said(NamedTuple):
    """One limit, and the Unix nanoseconds at which it was set. A value of 0 means no limit."""

    at: int
    value: Annotated[int, msgspec.Meta(ge=DEFAULT)]


_UNSAID: Final = Said(0, DEFAULT)

Table = dict[str, dict[Limit, Said]]


class Applications:
    """``state`` is only read. ``size``: the limit of an application that has none of its own.
    ``tell`` gives the limits to the gateway of this node."""

    def __init__(
        self,
        state: NodeState,
        heard: Callable[[], set[str]],
        network: Network,
        data_dir: Path,
        size: int,
        tell: Callable[[AppLimits], None],
    ) -> None:
        self._state = state
        self._heard = heard
        self._size = size
        self._tell = tell
        self._file = state_files.Durable(data_dir / FILE)
        self._table: Table = {}
        self._damaged = False
        self._mended_at = 0
        try:
            self._table = msgspec.json.decode(self._file.path.read_bytes(), type=Table)
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            self._damaged = not isinstance(error, FileNotFoundError)
        self._unsent: dict[str, tuple[str, set[str]]] = {}
        """Peer → its process, and the applications whose limits this one may lack."""
        self._let_through: dict[tuple[str, str], float] = {}
        self._news = PeerQuery(network, state.config.peer, "limits", bool, self._on_news)
        self._tell_gateway()

    # What holds for an application.

    def _said(self, app: str, limit: Limit) -> Said:
        return self._table.get(app, {}).get(limit, _UNSAID)

    def size(self, app: str) -> int:
        """Bytes that its databases may hold together; 0: no limit."""
        own = self._said(app, "size").value
        return self._size if own == DEFAULT else own

    def trash(self, app: str) -> int:
        """Bytes that its dropped databases may hold; 0: no limit. A slip of the operator must not
        delete them before it can be put right, nor must a file that was damaged."""
        changes = self._said(app, "size").at, self._mended_at
        fresh = any(abs(time.time_ns() - at) < SECOND_THOUGHTS_NS for at in changes)
        return 0 if fresh or self._damaged else self.size(app)

    def problems(self) -> list[str]:
        then = "unless another node sends them, give each torpor app set again"
        lost = f"{self._file.path} cannot be read, so no application has its own limits; {then}"
        return [lost] if self._damaged else []

    def may_create(self, app: str, name: str) -> bool:
        """Whether it may have a database of this name. Creations that are under way count too."""
        most = self._said(app, "databases").value
        try:
            if most <= 0 or self._state.living(DatabaseName.internal_of(app, name)):
                return True
        except InvalidName:
            return True  # the engine refuses it, and says why
        now = time.monotonic()
        recent = {key: at for key, at in self._let_through.items() if now < at + ON_THEIR_WAY_S}
        pending = [(one.app, one.name) for one in self._state.pending.values()]
        catalog = self._state.catalog
        coming = {its for whose, its in (*pending, *recent) if whose == app}
        new = {its for its in coming if f"{app}/{its}" not in catalog.names}
        if name not in new and catalog.per_app[app] + len(new) >= most:
            return False
        self._let_through = recent | {(app, name): now}
        return True

    # An operator's requests.

    def listed(self) -> list[dict[str, Any]]:
        """Each application that has databases or limits. A limit that is None is not set."""
        counts = self._state.catalog.per_app
        own = {limit: self._own(limit) for limit in LIMITS}
        return [
            {"app": app, "databases": counts[app]}
            | {f"max_{limit}": own[limit].get(app) for limit in LIMITS}
            for app in sorted(set(counts).union(*own.values()))
        ]

    async def change(self, request: Mapping[str, Any]) -> str:
        """Change the limits that the request names, and say so. Raises :class:`Rejected`."""
        app = str(request.get("app"))
        given: dict[Limit, str] = {
            limit: str(request[limit]) for limit in LIMITS if limit in request
        }
        try:
            DatabaseName(app, "any")
        except InvalidName as invalid:
            raise Rejected(str(invalid)) from None
        if not given or not all(re.fullmatch(r"-1|[0-9]{1,18}", one) for one in given.values()):
            raise Rejected("a limit is a whole number, 0 for none, or -1 for that of the settings")
        if app not in self._table and len(self._table) >= MOST:
            raise Rejected(f"{MOST} applications have had limits: no further one can get any")
        now = time.time_ns()
        said: dict[Limit, Said] = {
            limit: Said(max(now, self._said(app, limit).at + 1), int(value))
            for limit, value in given.items()
        }
        if "size" in said and said["size"].value == self._said(app, "size").value != DEFAULT:
            del said["size"]  # or a script that repeats it would keep the trash without a limit
        self._take({app: said})
        because = await self._file.store(self._table)
        await self.spread()
        if because:
            raise Rejected(f"the limits hold now, but this node could not store them: {because}")
        return f"the limits of {app} are set{self._remarks(app)}"

    def _remarks(self, app: str) -> str:
        others = sorted({*self._state.known} - {self._state.config.peer})
        behind = [one for one in others if app in self._unsent.get(one, ("", {app}))[1]]
        remarks = f"; to learn of them once they answer: {', '.join(behind)}" if behind else ""
        if not self._state.catalog.per_app[app]:
            remarks += "; it has no database yet"
        return remarks

    # Among nodes.

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await trio.sleep(LOOK_S)
            await self._file.store(self._table)
            await self.spread()

    async def spread(self) -> None:
        """Send each node that is heard what it may lack."""
        async with trio.open_nursery() as nursery:
            for peer in self._heard() & self._state.peers.keys() - {self._state.config.peer}:
                process = self._state.peers[peer].process
                if peer not in self._unsent or self._unsent[peer][0] != process:
                    self._unsent[peer] = process, set(self._table)
                nursery.start_soon(self._send, peer, self._unsent[peer][1])

    async def _send(self, peer: str, unsent: set[str]) -> None:
        while page := {app: dict(self._table[app]) for app in islice(unsent, PAGE)}:
            if not await self._news.send([peer], msgspec.json.encode(page).decode()):
                return
            unsent -= {app for app, sent in page.items() if sent == self._table[app]}

    def _on_news(self, page: str) -> bool:
        self._take(msgspec.json.decode(page, type=Table))
        return True

    def _take(self, news: Table) -> None:
        changed = set[str]()
        for app, limits in news.items():
            for limit, said in limits.items():
                if said > self._said(app, limit):
                    self._table.setdefault(app, {})[limit] = said
                    changed.add(app)
        if changed:
            if self._damaged:
                self._damaged, self._mended_at = False, time.time_ns()
            self._file.changed = True
            for _, unsent in self._unsent.values():
                unsent.update(changed)
            self._tell_gateway()

    def _own(self, limit: Limit) -> dict[str, int]:
        values = {app: self._said(app, limit).value for app in self._table}
        return {app: value for app, value in values.items() if value != DEFAULT}

    def _tell_gateway(self) -> None:
        self._tell(AppLimits(self._own("databases"), self._own("rate")))
