"""Clients with sessions that take turns on one sandbox, without a cluster."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from runtime.common.sql import lexer
from runtime.common.sql.messages import Reply, SandboxJob, State
from tests.common.pages.replica import Replica, Sandbox, request, stored


class SharedSandbox:
    """A replica that ``script`` has filled, with a connection that is reused as a worker's is."""

    def __init__(self, path: Path, script: str) -> None:
        self._replica = Replica(stored(path, *(sql for sql, _ in lexer.split(script, 100))))
        self._sandbox = Sandbox(self._replica)
        self._has_session = False

    def close(self) -> None:
        self._sandbox.close()
        self._replica.close()

    def step(self, sql: str, state: State) -> Reply:
        """Run a statement under the write lock, and replicate what it has committed."""
        step = request(sql)
        step.state = state
        writer_state = self._replica.writer_state
        session = "resume" if self._has_session else "open"
        reply = self._sandbox.run(SandboxJob("", [step], writer_state, session=session))
        if reply.changes is not None:
            for statements in self._sandbox.batches(reply, writer_state):
                assert self._replica.apply(statements)
        self._has_session = reply.in_transaction
        if not self._has_session:
            self._sandbox.runner.reset()
        if self._sandbox.runner.broken:
            self._sandbox.close()
            self._sandbox = Sandbox(self._replica)
        return reply


class Client:
    """Carries its pragmas from one statement to the next. No other client may run while it has a
    transaction."""

    def __init__(self, shared: SharedSandbox) -> None:
        self._shared = shared
        self._state = State()

    def run(self, sql: str) -> list[tuple[Any, ...]] | str:
        """Return the rows of a statement, or SQLite's code for its error."""
        (outcome,) = self._shared.step(sql, self._state).outcomes
        self._state = outcome.state or self._state
        if outcome.error is not None:
            return outcome.error.code
        return [*map(tuple, json.loads(outcome.results[0].json()).get("rows", []))]
