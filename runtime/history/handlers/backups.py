"""Reports whether the cluster has a backup, and how current it is.

A node without a bucket is a problem until an operator waives the backup. The waiver is a register
among the limits, so every node stores it, and one that joins learns it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import msgspec
import trio

from protocol.effects import Answer
from protocol.inputs import Input, SetLimits
from protocol.report.advice import Finding
from protocol.state.node import NodeState
from protocol.wire.records import UNSET, AppLimit
from runtime.network.network import Network
from runtime.network.peer_query import PeerQuery
from runtime.operations import Backup, NodeBackup, Rejected, WaiveBackup
from runtime.sql.sets import SYSTEM_APP

MISSING: Final = "no-backup"
SUPERSEDED: Final = "superseded"
"""The kinds of findings that every node of a cluster makes alike."""
WAIVER: Final = AppLimit(SYSTEM_APP, "backup-waived", 1, "", 1)
"""The register of a cluster that is founded without the need for a backup."""
_POLL_S: Final = 1.0


class Backups:
    """A node's part in it.

    Args:
        state: The engine's. It is only read.
        about: The figures of this node's bucket. None: it has no bucket.
        operate: Gives the engine an operator's input, and returns its answer.
        shown: The names of the known nodes.
    """

    def __init__(
        self,
        state: NodeState,
        about: Callable[[], Mapping[str, Any]] | None,
        operate: Callable[[Callable[[int], Input]], Awaitable[Answer]],
        network: Network,
        live: Callable[[], set[str]],
        shown: Callable[[], dict[str, str]],
    ) -> None:
        self._state, self._about, self._operate = state, about, operate
        self._live, self._shown = live, shown
        self._reports = PeerQuery(network, state.config.peer, "backup", NodeBackup, self._report)

    @property
    def _waived(self) -> bool:
        register = self._state.quotas.get(WAIVER.key)
        return register is not None and register.value != UNSET

    def problems(self) -> list[Finding]:
        # A node that is syncing may not have learned of the waiver yet.
        if self._about is not None or self._waived or self._state.syncing:
            return []
        summary = "There is no backup, because history.url is not set"
        detail = (
            "If the machines are lost, so is all data. Set up a bucket, or accept that with: "
            "torpor backup waive"
        )
        return [Finding("warning", MISSING, summary, detail)]

    async def run(self) -> None:
        """On a node that has a bucket, withdraw any waiver until cancelled, so that a node without
        a bucket is reported."""
        while self._about is not None:
            await trio.sleep(_POLL_S)
            if self._waived:
                await self._set(waived=False)

    async def status(self) -> Backup:
        """What each known node reports."""
        reports, names = await self._reports.send(self._live()), self._shown()
        nodes = [
            msgspec.structs.replace(reports.get(peer, NodeBackup()), name=names[peer])
            for peer in self._state.known
            if peer in names
        ]
        return Backup(self._waived, sorted(nodes, key=lambda node: node.name))

    async def waive(self, given: WaiveBackup) -> dict[str, str]:
        """Waive the backup, or withdraw the waiver. Raises :class:`Rejected`, for example if a node
        has a bucket."""
        with_bucket = [node.name for node in (await self.status()).nodes if node.url]
        if with_bucket and not given.undo:
            detail = f"{with_bucket[0]} has a bucket: give all nodes the same history.url, or none"
            raise Rejected(detail, "conflict")
        answer = await self._set(waived=not given.undo)
        if answer.problem is not None:
            raise Rejected(answer.detail, answer.problem)
        if given.undo:
            return {"detail": "a missing backup is reported again"}
        return {"detail": "this cluster runs without a backup, and no longer reports that"}

    async def _set(self, *, waived: bool) -> Answer:
        value = WAIVER.value if waived else UNSET
        return await self._operate(lambda n: SetLimits(0, n, WAIVER.app, ((WAIVER.kind, value),)))

    def _report(self, _subject: str) -> NodeBackup:
        if self._about is None:
            return NodeBackup(responds=True)
        return msgspec.convert({**self._about(), "responds": True}, NodeBackup)
