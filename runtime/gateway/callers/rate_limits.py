"""Rate and concurrency limits for each API key and application, in one worker.

A key's limits are checked before any work is done. A rejected request costs other keys nothing, and
gets ``Retry-After``. Tokens with the same database claim count as one key.

An application may also have a rate for all its keys together (R69). Its databases share it fairly,
so a request is charged only once its database name has been validated.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final

from msgspec.structs import replace

from runtime.common.requests.calls import Caller
from runtime.common.requests.problems import ApiError
from runtime.common.requests.rates import FairRate, Rates

KEYS: Final = 10_000
"""The maximum number of keys whose request rate a worker tracks."""

_KeyId = tuple[str, str, str]
"""Identifies a key for its limits: the application, the key's id, and the pattern of databases that
it opens. All tokens have the same id, so the pattern is what keeps one tenant's tokens from using
up the limits of the others."""


class RateLimits:
    """Limits for each key and application.

    Args:
        per_second: Requests a second for each key; 0 means no limit.
        at_once: Concurrent requests for each key; 0 means no limit.
        clock: Monotonic seconds.
        of_app: Returns an application's requests a second, or 0.
    """

    def __init__(
        self,
        per_second: int,
        at_once: int,
        clock: Callable[[], float],
        of_app: Callable[[str], int] = lambda _: 0,
    ) -> None:
        self._of_app = of_app
        self._apps: dict[str, FairRate] = {}
        self._rates: Rates[_KeyId] | None = (
            Rates(per_second, per_second, KEYS) if per_second else None
        )
        self._per_second = per_second
        self._at_once = at_once
        self._clock = clock
        self._running: dict[_KeyId, int] = {}

    def of(self, caller: Caller, path: str = "") -> AbstractContextManager[Caller] | None:
        """Return a context that counts one request against its key, or None if the key has no
        limit. The context yields the caller to use, whose ``charge`` applies the application's
        rate. Entering it may raise :class:`ApiError` (``rate-limited``).

        Forwarded requests were counted by the first gateway, and anonymous ones are not counted.
        """
        rate = self._of_app(caller.app)
        limited = caller.key_id and (self._rates or self._at_once or rate)
        return self._counted(caller, rate, path) if limited else None

    def _charge(self, app: str, rate: int, database: str) -> None:
        now = self._clock()
        if app not in self._apps or self._apps[app].rate != rate:
            self._apps[app] = FairRate(rate, now)
        if not self._apps[app].take(database, now):
            raise _rate_limited(
                f"this application may make {rate} requests a second, which its databases share: "
                "retry later",
                1,
            )

    @contextmanager
    def _counted(self, caller: Caller, app_rate: int, path: str) -> Generator[Caller]:
        key = (caller.app, caller.key_id, caller.databases)
        running = self._running.get(key, 0)
        if self._at_once and running >= self._at_once:
            raise _rate_limited(
                f"this key has {running} requests in flight, and may have "
                f"{self._at_once} at one time: retry later",
                1,
            )
        if self._rates is not None and not self._rates.take(key, self._clock()):
            wait = self._rates.wait(key, self._clock())
            raise _rate_limited(
                f"this key may make {self._per_second} requests a second: retry later", wait
            )
        if app_rate and path.endswith("/list"):
            # A listing names no single database, so it is charged now, to the key's pattern.
            self._charge(caller.app, app_rate, caller.databases)
        elif app_rate:
            caller = replace(caller, charge=partial(self._charge, caller.app, app_rate))
        self._running[key] = running + 1
        try:
            yield caller
        finally:
            self._running[key] -= 1
            if not self._running[key]:
                del self._running[key]


def _rate_limited(detail: str, wait: float) -> ApiError:
    return ApiError(
        "rate-limited", detail, headers=(("retry-after", str(max(1, math.ceil(wait)))),)
    )
