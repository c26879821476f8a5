"""Rate limiters in which one user's requests never consume another user's share."""

from __future__ import annotations

import heapq
from collections.abc import Hashable
from typing import Final

from attrs import define
from cachetools import LRUCache


@define
class _Bucket:
    tokens: float
    at: float
    """When ``tokens`` was last brought up to date, in seconds."""


class Rates[Key: Hashable]:
    """A token bucket for each key, which gains ``rate`` tokens a second, up to ``burst``. Times are
    in seconds. With more than ``max_keys`` buckets, the least recently used one is evicted, which
    has normally refilled by then."""

    def __init__(self, rate: float, burst: float, max_keys: int) -> None:
        self._rate: Final = rate
        self._burst: Final = burst
        self._buckets = LRUCache[Key, _Bucket](max_keys)

    def take(self, key: Key, now: float) -> bool:
        """Take one token from the key's bucket if it has one, and return whether it had."""
        bucket = self._refilled_bucket(key, now)
        if bucket.tokens < 1.0:
            return False
        bucket.tokens -= 1.0
        return True

    def wait(self, key: Key, now: float) -> float:
        """Return the seconds until a token is available."""
        return max(0.0, (1.0 - self._refilled_bucket(key, now).tokens) / self._rate)

    def owed(self, key: Key, now: float, tokens: float = 1.0) -> float:
        """Take ``tokens`` from the key's bucket, even if that makes its balance negative. Return
        the seconds until the balance is no longer negative."""
        bucket = self._refilled_bucket(key, now)
        bucket.tokens -= tokens
        return max(0.0, -bucket.tokens / self._rate)

    def _refilled_bucket(self, key: Key, now: float) -> _Bucket:
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = _Bucket(self._burst, now)
        else:
            bucket.tokens = min(self._burst, bucket.tokens + (now - bucket.at) * self._rate)
            bucket.at = now
        return bucket


class FairRate:
    """A rate that several users share with max-min fairness: ``rate`` requests a second in total.

    It is a leaky bucket in which each user has a backlog of accepted requests. The bucket drains
    all backlogs at the same speed (generalized processor sharing; Parekh and Gallager, 1993). A
    backlog may not outgrow the free room (dynamic thresholds; Choudhury and Hahne, 1998), so heavy
    users always leave room for a new one. The bucket holds ``2 * rate``: a user who is alone gets
    the whole rate, and a burst of ``rate``."""

    def __init__(self, rate: int, now: float) -> None:
        self.rate: Final = rate
        self._at = now
        self._level = 0.0
        """The sum of all backlogs."""
        self._virtual = 0.0
        """Virtual time: how much each backlog has drained since the bucket was last empty."""
        self._finish: dict[str, float] = {}
        """For each user, the virtual time at which its backlog will have drained."""
        self._heap: list[tuple[float, str]] = []
        """A heap with one (finish time, user) pair for each entry of ``_finish``. A time here may
        be earlier than the one in ``_finish``, and is corrected when it reaches the top."""

    def take(self, key: str, now: float) -> bool:
        """Count one request of the user ``key`` if its share of the rate allows that, and return
        whether the request is accepted."""
        self._drain((now - self._at) * self.rate)
        self._at = now
        free = 2 * self.rate - self._level - 1
        finish = self._finish.get(key, self._virtual) + 1
        if key in self._finish:
            if finish - self._virtual > free:
                return False
        elif free < 0:
            return False
        else:
            heapq.heappush(self._heap, (finish, key))
        self._finish[key] = finish
        self._level += 1
        return True

    def _drain(self, amount: float) -> None:
        """Remove ``amount`` requests from the bucket, in equal parts from all users' backlogs."""
        self._level -= amount
        while self._heap:
            finish, key = self._heap[0]
            if finish != self._finish[key]:
                heapq.heapreplace(self._heap, (self._finish[key], key))
                continue
            needed = (finish - self._virtual) * len(self._heap)
            if needed > amount:
                self._virtual += amount / len(self._heap)
                return
            amount -= needed
            self._virtual = finish
            heapq.heappop(self._heap)
            del self._finish[key]
        self._level = self._virtual = 0.0
