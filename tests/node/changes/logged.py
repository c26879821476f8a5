"""A database without a cluster that keeps its log and its past states, so that the product's
sandbox can revert its writes."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import msgspec

from runtime.common.operations.changes import Preview, Reverted
from runtime.common.sql import lexer, reverts
from runtime.common.sql.messages import Effect, Failure, Reply, Request, SandboxJob, Statement
from runtime.node.changes.feed import changes_of
from runtime.sandbox.session.effects import from_json
from tests.common.pages.replica import Replica, Sandbox, replica_with_sandbox, request, rows_of
from torpor import Change


class Rejected(Exception):
    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.detail)
        self.type = failure.type


class Logged:
    """The write with the index ``n`` has the position ``1.n``."""

    def __init__(self, replica: Replica, sandbox: Sandbox) -> None:
        self.replica = replica
        self.sandbox = sandbox
        self.effects: list[Effect] = []
        self.error: Failure | None = None
        """That of the last write."""
        self._states = [replica.db.serialize("main")]

    def select(self, sql: str) -> list[tuple[Any, ...]]:
        return [tuple(map(from_json, row)) for row in rows_of(self.sandbox.read(sql))]

    def write(self, script: str, *, row_limit: int = 0) -> int:
        """Run a script, which ends at its first error. Returns the index of its effect."""
        given = script_request(script)
        given.row_limit = row_limit
        reply = self.sandbox.write(given)
        self.error = reply.outcomes[0].error
        return self._log(reply)

    def dry_run(self, script: str) -> Preview:
        given = script_request(script)
        given.dry_run = True
        reply = self.sandbox.run(SandboxJob("", [given]))
        assert reply.changes is None
        return msgspec.json.decode(reply.outcomes[0].preview, type=Preview)

    def changes(self, index: int = -1) -> list[Change]:
        """Return what the feed shows of a write."""

        def values(row: dict[str, Any] | None) -> dict[str, Any] | None:
            return row and {column: from_json(value) for column, value in row.items()}

        return [
            Change(change.op, change.table, *map(values, (change.key, change.row, change.old)))
            for change in changes_of(self.effects[index])
        ]

    def revert(
        self,
        index: int,
        *,
        skip: bool = False,
        dry_run: bool = False,
        batch: range | None = None,
        rows: int | None = None,
    ) -> Reverted:
        """Take the steps of :mod:`runtime.gateway.api.revert`. The writes in ``batch`` share one
        position with this one, so there are no states between them. Raises :class:`Rejected`."""
        log = [reverts.LoggedRequest(f"1.{n}", 0, it) for n, it in enumerate(self.effects)]
        batch = batch or range(index, index + 1)
        for place, n in enumerate(batch):
            log[n] = reverts.LoggedRequest(f"1.{index}", place, self.effects[n])
        with closing(Sandbox(self.replica)) as session:

            def run(step: reverts.Step, kind: Any, past: tuple[int, ...] = ()) -> tuple[Reply, Any]:
                lock = self.replica.writer_state if isinstance(step, reverts.Apply) else None
                statement = Statement("", lexer.REVERT, [step])
                job = SandboxJob("", [Request([statement], seconds=60)], lock, session="open")
                reply = session.run(job, [*map(self._open_state, past)])
                if (error := reply.outcomes[0].error) is not None:
                    assert reply.changes is None
                    raise Rejected(error)
                return reply, msgspec.json.decode(reply.outcomes[0].results[0].json(), type=kind)

            _, pending = run(
                reverts.Note(log[index].name, log[batch.start :], last=True), reverts.Pending
            )
            while pending.requests:
                at = reverts.order_of(pending.next)[0].index
                around = (batch.start, batch.stop) if at == index else (at, at + 1)
                _, pending = run(reverts.Compare(pending.next), reverts.Pending, around)
            reply, reverted = run(reverts.Apply(skip, dry_run, rows), Reverted)
            assert not (dry_run and reply.changes)
            for statements in session.batches(reply, self.replica.writer_state):
                assert self.replica.apply(statements)
        self._log(reply)
        return reverted

    def _log(self, reply: Reply) -> int:
        self.effects.append(reply.effects[0] if reply.changes else Effect())
        self._states.append(self.replica.db.serialize("main"))
        return len(self.effects) - 1

    def _open_state(self, number: int) -> int:
        with tempfile.TemporaryFile() as file:
            file.write(self._states[number])
            return os.dup(file.fileno())


def script_request(script: str) -> Request:
    return request(*(sql for sql, _ in lexer.split(script, 100)))


@contextmanager
def logged() -> Generator[Logged]:
    with (
        tempfile.TemporaryDirectory() as directory,
        replica_with_sandbox(Path(directory, "db")) as (replica, sandbox),
    ):
        yield Logged(replica, sandbox)


def numbers(count: int) -> str:
    """Return the beginning of a statement, in which ``n (i)`` has the numbers from 1 on."""
    return f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"
