"""Answers ``torpor top``: the databases and statements that take the most time.

A request is counted by the node that its client has used, so each row is a sum over all nodes. No
node can send all that it has. So there are two rounds. In the first, each node names its highest
rows. In the second, all nodes send their counts for the highest of those rows. The first round
alone would miss a row's counts on the nodes where it ranks lower.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from runtime.common.channel.tally import NO_STATEMENT, Tally
from runtime.common.operations import statistics as operations
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles
from runtime.node.statistics.store import Key, highest
from runtime.node.statistics.usage import Usage

CANDIDATES: Final = 250
"""A node's response has at most this many databases, and as many statements."""

Rows = list[tuple[Key, Tally]]


class _Question(msgspec.Struct):
    given: operations.ReadTop
    keys: list[Key] | None = None
    """The keys of the rows whose counts the node should return, or None for the node's own highest
    rows."""


class Top(Service):
    """Sums up the statistics of all live nodes."""

    def __init__(self, node: LocalNode, usage: Usage) -> None:
        self._node = node
        self._state = node.state
        self._usage = usage
        self._query = PeerQuery(node.network, node.peer, "top", Rows, self._own_rows)
        self._over_share = PeerQuery(
            node.network, node.peer, "over share", list[operations.OverShare], self._own_over_share
        )

    @handles(operations.TOP)
    async def read(self, arguments: operations.ReadTop) -> dict[str, Any]:
        """Query the live nodes, and return their sums in the shape of
        :class:`runtime.common.operations.statistics.Top`."""
        responses = await self._send(self._node.live(), _Question(arguments))
        candidates = highest(_sums(responses.values()), arguments.sort, CANDIDATES)
        responses = await self._send(responses, _Question(arguments, candidates))
        sums = _sums(responses.values())
        result: dict[str, Any] = {"databases": [], "statements": []}
        for key in highest(sums, arguments.sort, arguments.limit):
            app, name, statement_id = key
            tally = sums[key]
            row = {"app": app, "name": name}
            row |= {figure: getattr(tally, figure) for figure in operations.FIGURES}
            if statement_id == NO_STATEMENT:
                result["databases"].append(row)
            else:
                result["statements"].append(row | {"id": statement_id, "statement": tally.text})
        missing = set(self._state.known) - self._state.retired - responses.keys()
        result["over_share"] = await self._all_over_share(responses, arguments)
        return result | {
            "missing": sorted(self._node.names.shown().get(peer, peer) for peer in missing)
        }

    async def _all_over_share(
        self, peers: Iterable[str], arguments: operations.ReadTop
    ) -> list[dict[str, Any]]:
        pools = defaultdict[tuple[str, str], set[str]](set)
        for rows in (await self._over_share.send(peers, arguments.app)).values():
            for row in rows:
                if arguments.name in ("", row.name):
                    pools[row.app, row.name].update(row.of)
        rows = [{"app": app, "name": name, "of": sorted(of)} for (app, name), of in pools.items()]
        return rows[: arguments.limit]

    def _own_over_share(self, app: str) -> list[operations.OverShare]:
        return [row for row in self._usage.over_share() if app in ("", row.app)][:CANDIDATES]

    async def _send(self, peers: Iterable[str], question: _Question) -> dict[str, Rows]:
        return await self._query.send(peers, msgspec.json.encode(question).decode())

    def _own_rows(self, subject: str) -> Rows:
        question = msgspec.json.decode(subject, type=_Question)
        arguments = question.given
        keys = question.keys
        store = self._usage.statements
        store.keep(self._state.records)
        tallies = dict(store.tallies(arguments.app, arguments.name))
        if keys is None:
            keys = highest(tallies, arguments.sort, CANDIDATES)
        return [(key, tallies[key]) for key in keys if key in tallies]


def _sums(responses: Iterable[Rows]) -> dict[Key, Tally]:
    sums = defaultdict[Key, Tally](Tally)
    for rows in responses:
        for key, tally in rows:
            sums[key].add(tally)
    return sums
