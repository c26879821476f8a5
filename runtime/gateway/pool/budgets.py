"""Limits what the sandboxes of one database take together: CPU time, memory and temporary files.

Each sandbox has limits of its own, but a database may have many of them. So the worker watches the
sandboxes that are in use:

- At most one long statement for each core runs at a time. The others are stopped. The next turn
  goes to the application that has lately had the fewest, and there to such a database. A short
  statement therefore never competes with more than one long statement for a core.
- All sandboxes of a database together may have as much memory, and as many temporary files, as a
  single one. Beyond that, the largest is ended. The kernel measures both, so a sandbox cannot lie.
- A long statement is ended when nobody wants its result any more. Nothing of it has been replicated
  at that point.
- The page caches of long statements come from one pool. A statement that finds it empty runs on
  with the cache that it has. A cache does not count as memory of its database, so that it is never
  the reason why a statement fails.

See ``specs/design/overload.md#budgets-of-a-database``.
"""

from __future__ import annotations

import asyncio
import shutil
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import define

from runtime.common.confinement.sql_limits import Limits
from runtime.common.machine import clock, cores
from runtime.common.requests.calls import CLIENT_LEFT, Call
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Report, Shares, Tenant
from runtime.gateway.pool.processes import Confined

LONG_S: Final = 0.1
"""A statement that has run for this long is a long one. This is also the length of its turns."""
_DECAY: Final = 0.997
"""The weight of earlier turns is multiplied by this at each turn, so it halves in 23 seconds."""
_FORGOTTEN: Final = 0.1
REPEATED_WITHIN_S: Final = 2.0
"""How long the step of a session goes on after its client has left, because the client may repeat
it on another connection."""
_BESIDE_ONE: Final = 1 / 16
"""The share of a database's memory that its other sandboxes may have beside one that needs all."""
_REPORTED_S: Final = 1.0
"""A statement that is stopped counts as a use of its share only after it has run for this long."""
MEASURED_S: Final = 0.002
"""A session is measured after its first step, and again after this much CPU time,
because a measurement costs as much as a short statement."""
_LEAST_GROWTH: Final = 1 << 20
"""A page cache grows by at least this many bytes."""


@define(eq=False)
class Account:
    """The use of one sandbox, as long as a request or a session has it."""

    process: Confined
    tenant: Tenant
    calls: Sequence[Call] = ()
    """The calls whose statements it is running."""
    began: float | None = None
    """The monotonic time at which it began them, or None if it is idle."""
    problem: ApiError | None = None
    """The reason why its process was killed here, if it was."""
    memory: int = 0
    files: int = 0
    """The bytes of its memory and of its temporary files, when they were last measured."""
    unmeasured_s: float = MEASURED_S
    """The CPU time that it has taken since then."""
    cache: int = 0
    """The bytes that were granted for its page cache. ``memory`` leaves them out."""
    repeatable: bool = False
    """Whether its present job is a step that the client can repeat."""
    wanted_at: float = 0.0
    """The monotonic time at which that job was last seen to have a client."""

    def end(self, problem: ApiError) -> None:
        """Kill the process. Its present or next job fails with ``problem``."""
        self.problem, self.memory, self.files = self.problem or problem, 0, 0
        self.process.kill()


class Budgets:
    """The accounts of one worker."""

    def __init__(self, limits: Limits, report: Report) -> None:
        self._limits = limits
        self._report = report
        self._cores = cores.usable()
        self.accounts: set[Account] = set()
        self.caches = Shares("page caches", limits.worker_cache_bytes, report, limits.cache_bytes)
        self.timer: asyncio.TimerHandle | None = None
        """Is set while the sandboxes are being watched."""
        self._used: dict[str | Tenant | Account, float] = {}
        """The recent turns of each application, database and long statement."""

    def watch(self) -> None:
        """Watch the sandboxes until none is running a statement. :attr:`timer` must be None."""
        self.timer = asyncio.get_running_loop().call_later(LONG_S, self._sweep)

    def long(self) -> list[Account]:
        """Return the accounts that are running a long statement."""
        before = clock.monotonic() - LONG_S
        return [
            account
            for account in self.accounts
            if account.began is not None and account.began < before and account.problem is None
        ]

    def _sweep(self) -> None:
        self.timer = None
        if any(account.began is not None for account in self.accounts):
            self.watch()
        for account in self.long():
            if (problem := unwanted(account.calls)) is None:
                account.wanted_at = clock.monotonic()
                continue
            may_return = account.repeatable and problem.detail == CLIENT_LEFT
            if not may_return or clock.monotonic() > account.wanted_at + REPEATED_WITHIN_S:
                account.end(problem)
        if long := self._take_turns(self.long()):
            self.measure(long)

    def _take_turns(self, long: list[Account]) -> list[Account]:
        """Let those statements run whose turn it is, and stop the others. Return the statements
        that have run since the last call."""
        ran = [account for account in long if not account.process.stopped]
        waiting = set(long)
        # Use counts only while statements compete, so nobody pays later for an idle machine.
        kept = self._used.items() if len(long) > self._cores else ()
        used = self._used = defaultdict(float, {h: n * _DECAY for h, n in kept if n > _FORGOTTEN})
        for _ in range(min(self._cores, len(long))):
            chosen = min(waiting, key=lambda account: [used[h] for h in _holders(account)])
            for holder in _holders(chosen):
                used[holder] += 1
            waiting.remove(chosen)
            chosen.process.resume()
        for account in waiting:
            account.process.stop()
            if account.began is not None and account.began < clock.monotonic() - _REPORTED_S:
                self._report(account.tenant, "CPU time")
        return ran

    def grow_cache(self, account: Account, wanted: int) -> bool:
        """Raise :attr:`Account.cache` towards ``wanted`` bytes, as far as its database's share
        permits, and return whether it has grown."""
        if account.problem is not None:  # Its process was killed, so the pid may be another's.
            return False
        growth = min(wanted, self._limits.cache_bytes) - account.cache
        while growth >= _LEAST_GROWTH and not self.caches.try_take(account.tenant, growth):
            growth //= 2
        if growth < _LEAST_GROWTH:
            return False
        try:
            account.process.allow_extra(account.cache + growth)
        except OSError:  # The process has ended, or a security policy denies the call.
            self.caches.release(account.tenant, growth)
            return False
        account.cache += growth
        return True

    def release_cache(self, account: Account) -> None:
        """Return a sandbox's page cache to the pool."""
        self.caches.release(account.tenant, account.cache)
        account.cache = 0

    def replied(self, account: Account, cpu_s: float) -> None:
        """Account for a step of a session that has taken so much CPU time. This may end the
        session's sandbox, or another one of its database."""
        account.unmeasured_s += cpu_s
        if account.unmeasured_s >= MEASURED_S:
            self.measure([account])

    def measure(self, accounts: list[Account]) -> None:
        """Measure these accounts, and enforce the budgets of their databases."""
        for account in accounts:
            if account.problem is None:
                memory, account.files = account.process.usage()
                account.memory = max(0, memory - account.cache)
                account.unmeasured_s = 0.0
        for tenant in {account.tenant for account in accounts}:
            own = [account for account in self.accounts if account.tenant == tenant]
            # A statement that has nearly all of the memory runs on to its own limit. Its error then
            # says that it is too large, and not that it may be repeated.
            sizes = [account.memory for account in own]
            if sum(sizes) - max(sizes, default=0) > self._limits.memory_bytes * _BESIDE_ONE:
                self._enforce(own, "memory", self._limits.memory_bytes)
            if self._limits.scratch_bytes:
                self._enforce(own, "files", self._limits.scratch_bytes)
            # Idle sessions keep their files for minutes. They may have only half of the spare disk,
            # because a node that is short of space deletes the history of other databases.
            if idle := [account for account in own if account.files and account.began is None]:
                with suppress(OSError):
                    free = shutil.disk_usage(self._limits.scratch).free
                    self._enforce(idle, "files", max(0, free - self._limits.keep_free))

    def _enforce(self, accounts: list[Account], figure: str, budget: int) -> None:
        """End the largest accounts until their sum of ``figure`` is within ``budget`` bytes."""
        what = "memory" if figure == "memory" else "temporary files"
        while sum(getattr(account, figure) for account in accounts) > budget:
            largest = max(accounts, key=lambda account: getattr(account, figure))
            self._report(largest.tenant, what)
            detail = (
                f"the statements and sessions of this database need more than {budget} bytes of "
                f"{what} together, so the largest was rolled back: run fewer at a time"
            )
            largest.end(ApiError("busy", detail))


def unwanted(calls: Sequence[Call]) -> ApiError | None:
    """Return the error of the last call if all have been cancelled or have lost their credentials,
    and otherwise None."""
    problem = None
    for call in calls:
        try:
            call.check()
        except ApiError as error:
            problem = error
        else:
            return None
    return problem


def _holders(account: Account) -> tuple[str, Tenant, Account]:
    return account.tenant[0], account.tenant, account
