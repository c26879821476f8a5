"""Reports whether the cluster has a backup, and how current it is.

The status warns about a node without a bucket until an operator waives the backup. The waiver is
stored like an application's limit, so every node has it, and one that joins learns it.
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
"""The kind of the status finding that a node has no bucket."""
SUPERSEDED: Final = "superseded"
"""The kind of the status finding that another cluster was restored from this one's backup. Like
:data:`MISSING`, it concerns the whole cluster, so all nodes report the same finding."""
WAIVER: Final = AppLimit(SYSTEM_APP, "backup-waived", 1, "", 1)
"""The entry among the cluster's limits which records that the operator accepts running without a
backup. A cluster can be founded with it."""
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
        """If this node has a bucket, keep withdrawing any waiver of the backup until cancelled. A
        cluster in which only some nodes have a bucket is then warned about the others."""
        while self._bucket is not None:
            await trio.sleep(_POLL_S)
            if self._waived:
                await self._set(waived=False)

    async def cluster_status_fields(self) -> dict[str, Any]:
        return {"backup": msgspec.to_builtins(await self._of_all_nodes())}

    async def _of_all_nodes(self) -> Backup:
        """Collect the state of the backup from every known node. One that does not respond gets an
        empty report."""
        reports = await self._reports.send(self._node.live())
        names = self._node.names.shown()
        nodes = [
            msgspec.structs.replace(reports.get(peer, NodeBackup()), name=names[peer])
            for peer in self._state.known
            if peer in names
        ]
        return Backup(self._waived, sorted(nodes, key=lambda node: node.name))

    @handles(operations.WAIVE_BACKUP)
    async def waive(self, arguments: WaiveBackup) -> dict[str, str]:
        """Record that the operator accepts running without a backup, which ends the warning, or
        with ``undo`` withdraw that. Raises :class:`Rejected`, for example if a node has a
        bucket."""
        with_bucket = [node.name for node in (await self._of_all_nodes()).nodes if node.url]
        if with_bucket and not arguments.undo:
            detail = f"{with_bucket[0]} has a bucket: give all nodes the same history.url, or none"
            raise Rejected(detail, "conflict")
        answer = await self._set(waived=not arguments.undo)
        if answer.problem is not None:
            raise Rejected(answer.detail, answer.problem)
        if arguments.undo:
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
