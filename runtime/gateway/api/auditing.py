"""Sends a worker's entries to its node's audit log (:mod:`runtime.node.services.audit`).

Each change is sent at once. Accesses to data and rejected credentials can come by the thousand, so
they are bounded here, before they cost the node anything. Within one interval:

- The first of equal events is sent at once. Its repetitions become one more entry, with a count.
- A caller gets :data:`DETAILED` different entries for each operation and outcome. Further events
  are counted without their address and arguments. They keep a token's ``iss`` and ``sub``, and
  successful ones their database, so that no flood can hide who has read whose data.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

import msgspec
from attrs import evolve

from runtime.common.channel.frames import Audited, Who
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError

INTERVAL_S: Final = 60.0
DETAILED: Final = 100
_MAX_ARGUMENT_CHARACTERS: Final = 1_000
"""In the audit entry of an access to data, each argument is truncated to this many characters,
because the client chooses its length."""
_NOBODY: Final[Who] = ("", "", "", "*")


class Auditor:
    """Sends the audit log entries of one worker to its node, and merges repeated events into
    counts. ``worker`` is that worker's number."""

    def __init__(self, worker: int, send: Callable[[Audited], None]) -> None:
        self._worker = worker
        self._send = send
        self._unsent = Counter[Audited]()
        """The accesses and rejections of the current interval, each with the number of its
        occurrences that have not been sent to the node yet."""
        self._detailed = Counter[tuple[Who, str, str]]()
        """How many entries were sent in this interval, by caller, operation and outcome."""

    def ended(self, call: Call, problem: ApiError | None) -> None:
        """Send the audit entries of a call that has ended, for the changes that it attempted and
        the data that it accessed. ``problem`` is the call's error, or None if it has succeeded."""
        outcome = "ok"
        if problem is not None:
            outcome = "unknown" if call.failure(problem).may_have_committed else problem.type
        template = Audited(self._worker, "", b"", call.caller.who, "", outcome, call.address)
        origin = {"app": call.app, **dict(call.caller.audited_claims)}
        for operation, arguments in call.changes:
            encoded = msgspec.json.encode(origin | arguments)
            self._send(
                evolve(template, operation=operation, arguments=encoded, request_id=call.request_id)
            )
        for access in call.accesses:
            arguments = {
                name: value[:_MAX_ARGUMENT_CHARACTERS]
                for name, value in access.arguments.items()
                if value
            }
            event = evolve(
                template,
                operation=access.operation,
                arguments=msgspec.json.encode(origin | arguments),
                outcome=access.outcome or outcome,
                is_change=False,
            )
            summary = dict(origin)
            if event.outcome == "ok":
                summary["name"] = arguments.get("name", "")
            self._count(event, call.request_id, msgspec.json.encode(summary))

    def rejected(self, address: str) -> None:
        """Count a request from this address whose credential was missing or invalid."""
        event = Audited(
            self._worker,
            "authenticate",
            b"{}",
            _NOBODY,
            "",
            "unauthorized",
            address,
            is_change=False,
        )
        self._count(event, "", event.arguments)

    def _count(self, event: Audited, request_id: str, summary: bytes) -> None:
        """Send an event if it is the first of its kind in this interval, and otherwise only count
        it. Once its caller has had :data:`DETAILED` entries for this operation and outcome, a new
        event is counted without its address, and with ``summary`` in place of its arguments."""
        if not self._unsent:
            asyncio.get_running_loop().call_later(INTERVAL_S, self.flush)
        kind = event.caller, event.operation, event.outcome
        if event in self._unsent:
            self._unsent[event] += 1
        elif self._detailed[kind] < DETAILED:
            self._detailed[kind] += 1
            self._unsent[event] = 0
            self._send(evolve(event, request_id=request_id))
        else:
            self._unsent[evolve(event, arguments=summary, address="")] += 1

    def flush(self) -> None:
        """Send an entry with a count for each event that has unsent occurrences, and end the
        current interval."""
        for event, count in self._unsent.items():
            if count:
                self._send(evolve(event, count=count))
        self._unsent.clear()
        self._detailed.clear()
