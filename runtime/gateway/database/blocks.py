"""A worker's list of suspended databases. See ``specs/design/writes.md#suspension``."""

from __future__ import annotations

from attrs import define, field

from protocol.workers import Blocked
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import SUSPENDED, ApiError
from runtime.common.requests.shares import Tenant
from runtime.common.sql.messages import Failure


@define
class Blocks:
    """Which databases reject writes, or all requests. The list includes those that hibernate or
    have no replica here, so that a rejected request wakes nothing."""

    _blocked: dict[Tenant, str] = field(factory=dict[Tenant, str])

    def learn(self, frame: Blocked) -> None:
        if frame.blocks:
            self._blocked[frame.app, frame.name] = frame.blocks
        else:
            self._blocked.pop((frame.app, frame.name), None)

    def of(self, app: str, name: str, *, writes: bool) -> Failure | None:
        """Return the error for a client's read or write of this database, or None."""
        blocks = self._blocked.get((app, name))
        if blocks is None or (blocks == "writes" and not writes):
            return None
        return Failure("blocked", SUSPENDED[blocks])

    def failure(self, call: Call, name: str, *, writes: bool) -> Failure | None:
        """As :meth:`of`, but exempt the calls that have no client's credential, such as a migration
        or the search for a lost commit's outcome, and those of an admin key that ignores blocks."""
        if not self._blocked or call.caller.validity is None or call.ignores_blocks:
            return None
        return self.of(call.app, name, writes=writes)

    def check(self, call: Call, name: str, *, writes: bool) -> None:
        """Raise the call's :meth:`failure` as an :class:`ApiError`, if it has one."""
        if failure := self.failure(call, name, writes=writes):
            raise ApiError(failure.type, failure.detail)
