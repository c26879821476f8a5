"""Reports whether the cluster has a backup, and how current it is.

A node without a bucket is a problem until an operator waives the backup. The waiver is a register
among the limits, so every node stores it, and one that joins learns it.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
import trio

from protocol.effects import Answer
from protocol.inputs import SetLimits
from protocol.report.advice import Finding
from protocol.wire.records import UNSET, AppLimit
from runtime.common.operations import history as operations
from runtime.common.operations.admin import Backup, NodeBackup
from runtime.common.operations.declaration import Rejected
from runtime.common.operations.history import WaiveBackup
from runtime.common.sql.sets import SYSTEM_APP
from runtime.node.history.bucket.service import Bucket
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles

MISSING: Final = "no-backup"
SUPERSEDED: Final = "superseded"
"""The kinds of findings that every node of a cluster makes alike."""
WAIVER: Final = AppLimit(SYSTEM_APP, "backup-waived", 1, "", 1)
"""The register of a cluster that is founded without the need for a backup."""
_FIGURES: Final = ("lag_seconds", "faults", "requests", "restore_tests")
_POLL_S: Final = 1.0


class Backups(Service):
    """Reports the state of the backup. ``bucket`` is None if this node has none."""

    def __init__(self, node: LocalNode, bucket: Bucket | None) -> None:
        self._node = node
        self._state = node.state
        self._bucket = bucket
        self._reports = PeerQuery(node.network, node.peer, "backup", NodeBackup, self._report)

    @property
    def _waived(self) -> bool:
        register = self._state.quotas.get(WAIVER.key)
        return register is not None and register.value != UNSET

    def problems(self) -> list[Finding]:
        # A node that is syncing may not have learned of the waiver yet.
        if self._bucket is not None or self._waived or self._state.syncing:
            return []
        summary = "There is no backup, because history.url is not set"
        detail = (
            "If the machines are lost, so is all data. Set up a bucket, or accept that with: "
            "torpor backup waive"
        )
        return [Finding("warning", MISSING, summary, detail)]

    def status_fields(self) -> dict[str, Any]:
        return {"bucket": self._bucket and self._bucket.about()}

    def metrics(self) -> dict[str, Any]:
        about = {} if self._bucket is None else self._bucket.about()
        figures = {f"bucket_{name}": about.get(name) for name in _FIGURES}
        return figures | {"backup_missing": len(self.problems())}

    async def run(self) -> None:
        """On a node that has a bucket, withdraw any waiver until cancelled, so that a node without
        a bucket is reported."""
        while self._bucket is not None:
            await trio.sleep(_POLL_S)
            if self._waived:
                await self._set(waived=False)

    async def cluster_status_fields(self) -> dict[str, Any]:
        return {"backup": msgspec.to_builtins(await self._of_all_nodes())}

    async def _of_all_nodes(self) -> Backup:
        """What each known node reports."""
        reports = await self._reports.send(self._node.live())
        names = self._node.names.shown()
        nodes = [
            msgspec.structs.replace(reports.get(peer, NodeBackup()), name=names[peer])
            for peer in self._state.known
            if peer in names
        ]
        return Backup(self._waived, sorted(nodes, key=lambda node: node.name))

    @handles(operations.WAIVE_BACKUP)
    async def waive(self, given: WaiveBackup) -> dict[str, str]:
        """Waive the backup, or withdraw the waiver. Raises :class:`Rejected`, for example if a node
        has a bucket."""
        with_bucket = [node.name for node in (await self._of_all_nodes()).nodes if node.url]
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
        return await self._node.operate(
            lambda n: SetLimits(0, n, WAIVER.app, ((WAIVER.kind, value),))
        )

    def _report(self, _subject: str) -> NodeBackup:
        if self._bucket is None:
            return NodeBackup(responds=True)
        return msgspec.convert({**self._bucket.about(), "responds": True}, NodeBackup)
