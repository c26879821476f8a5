"""Forwards a call to a member's gateway, when this node cannot serve it.

- A call arrives on a separate port, so it is not forwarded again, except once by a relay (F93).
- A write is never sent twice without an idempotency key, because it may have committed when the
  connection broke (F86). A read is retried once.
- The member receives the time that the call has left (R37).

The client gets the member's response or error unchanged. Both nodes log the same request id.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any, Final

import msgspec
import orjson
from attrs import define, field, frozen

from runtime.gateway.calls import MEMBERS, Call
from runtime.gateway.frames import Hop
from runtime.gateway.problems import PREFIX, ApiError
from runtime.gateway.routing.hops import Hops, Unreached
from runtime.gateway.upstream.connection import Attempt, Broken, Response, TooLarge
from runtime.gateway.worker_config import WorkerConfig

_NOT_ENTERED: Final = ("not-a-member", "not-leading", "stopping")
"""A member's gateway fails with these types only when the call may be sent to another one."""
_MEMBER_IS_HEALTHY: Final = ("may-have-committed", "not-leading", "query-timeout")
_WIDER: Final = 4
"""A response may be this many times larger than its results: a script repeats its last one."""
SHARED: Final = 8
"""This many calls of an application use the shared connections. Further ones get their own, so that
they block no other application (F277)."""
_GRACE_S: Final = 1.0
"""After the query's time, the member has this long to report that it ended the query."""


@frozen
class NotEntered(Exception):
    """The call has passed no gate, or it is safe to repeat: it may be sent to another node."""

    problem: ApiError
    """What the client gets when there is no other node."""


@define
class Forwarding:
    """The calls that one worker sends to other gateways."""

    config: WorkerConfig
    hops: Hops
    in_flight: int = field(default=0, init=False)
    """How many calls are in flight now."""
    _sharing: Counter[str] = field(factory=Counter[str], init=False)

    async def send(self, hops: tuple[Hop, ...], call: Call) -> tuple[Hop, bytes]:
        """Send a call to the first of ``hops`` that serves it. Returns that hop and the JSON body.
        Raises :class:`ApiError`, or :class:`NotEntered` if the call may be sent elsewhere."""
        left = list(hops)
        follower: ApiError | None = None  # the most useful error: it shows that the database is up
        while True:
            try:
                hop, response = await self._post(left, call)
            except NotEntered as error:
                raise NotEntered(follower or error.problem) from None
            if response.status == 200:
                return hop, response.body
            problem = error_of(response, hop, writes=call.writes)
            entered = problem.type not in _NOT_ENTERED
            # A write is usually in doubt because the leader has died, not this member.
            if problem.status >= 500 and problem.type not in _MEMBER_IS_HEALTHY:
                self.hops.avoid(hop)
            if entered:
                raise problem
            call.doubt.exists = call.doubt.exists or problem.may_have_committed
            left.remove(hop)
            if problem.type == "not-leading":
                self.hops.stop_avoiding(hop)  # An avoided member is never asked to relay.
                follower, call = problem, msgspec.structs.replace(call, awake=True)
            if not left:
                raise NotEntered(follower or problem)

    async def _post(self, hops: list[Hop], call: Call) -> tuple[Hop, Response]:
        """POST to the first of ``hops`` that can be reached, and return its response."""
        clock = asyncio.get_running_loop().time
        attempt = Attempt()

        def headers() -> str:
            return call.hop_headers(call.deadline - clock())

        target = MEMBERS + call.endpoint
        self.in_flight += 1
        shared = self._sharing[call.app] < SHARED
        self._sharing[call.app] += shared
        try:
            return await self.hops.post(
                hops,
                target,
                headers,
                call.body,
                _WIDER * self.config.result_bytes,
                attempt,
                call.content_type,
                call.deadline + _GRACE_S,
                "" if shared else call.app,
            )
        except Unreached as error:
            raise NotEntered(
                ApiError("unavailable", f"no member can be reached: {error.causes}")
            ) from None
        except Broken as error:
            if not call.repeatable:
                raise ApiError(
                    "may-have-committed",
                    f"{error}; it may still happen: repeat it only with its key",
                    True,
                ) from None
            call.doubt.exists = call.writes
            raise NotEntered(ApiError("unavailable", str(error))) from None
        except TooLarge:
            raise ApiError(
                "result-too-large", "the response is too large: use LIMIT", call.writes
            ) from None
        except TimeoutError:
            raise ApiError("query-timeout", call.too_late, call.writes and attempt.sent) from None
        finally:
            self.in_flight -= 1
            self._sharing[call.app] -= shared


def error_of(response: Response, hop: Hop, *, writes: bool) -> ApiError:
    """The failure from the member's problem document, unchanged."""
    try:
        document: Any = orjson.loads(response.body)
        kind, detail = str(document["type"]), str(document["detail"])
        doubt, code = document.get("may_have_committed") is True, str(document.get("code", ""))
        return ApiError(kind.removeprefix(PREFIX), detail, doubt, code=code)
    except (ValueError, LookupError, TypeError, AttributeError):
        detail = f"the gateway of {hop.peer} answered with status {response.status} and no reason"
        return ApiError("may-have-committed" if writes else "unavailable", detail, writes)
