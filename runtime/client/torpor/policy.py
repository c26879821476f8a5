"""The retry policy: which gateway to try, how often, and until when.

It does no I/O itself, in the manner of h11. :func:`conversation` is a generator. It yields what to
do next (:class:`Send`, :class:`Pause`) and receives the outcome (:class:`Answered`,
:class:`Failed`, :class:`Rested`). Its return value is the result of the call. The two clients
perform these steps, and decide nothing.

A write must not happen twice when it was requested once. So a request is sent again only in
these cases:

- No byte of it was sent, because the connection was not made.
- A gateway answered that it did nothing, for a transient reason (``stopping``, ``busy``,
  ``unavailable``, …).
- It only reads, or it carries an idempotency key.

Every other write that ends without a response raises :class:`~torpor.errors.MayHaveCommitted`.

A call normally goes first to the *usual* gateway, which is the one that last served a call. A
*shortcut* is another gateway that is tried before it, because that gateway's node may lead the
database. A gateway is *silent* if a try there has waited long for a response and got none.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Any, Final

import orjson
from attrs import evolve, frozen

from torpor.backoff import Backoff
from torpor.calls import Call
from torpor.errors import PREFIX, Problem, error_of
from torpor.routes import Name, Routes
from torpor.wire import address_of

_TRANSIENT_PROBLEMS: Final = frozenset(
    {
        "stopping",
        "busy",
        "unavailable",
        "not-a-member",
        "members-unheard",
        "storage-low",
        "rate-limited",
    }
)
"""The problem types with which a gateway reports that it did nothing, for a temporary reason. The
request may succeed at another gateway, or at the same one a little later."""
_PROXY_STATUSES: Final = frozenset({502, 503, 504})
"""HTTP statuses that a proxy between the client and the gateway may also send. If a proxy has sent
one, it is unknown whether the gateway has run the request."""

FIRST_PAUSE: Final = 0.05
LONGEST_PAUSE: Final = 1.0
"""The longest backoff, in seconds, between two rounds of tries through all gateways. The backoff
doubles after each round, and has jitter so that clients do not retry in step."""
AVOIDED: Final = 2.0
"""For this many seconds after a gateway has failed, calls try the healthy gateways before it."""
_SILENT_AFTER_S: Final = 1.0
"""If a try fails without a response after at least this many seconds, or at the call's deadline,
its gateway is marked as silent. Silent gateways are tried last."""
_GATEWAY_PROBLEMS: Final = ("unreachable", "broken", "stopping", "not-a-member")
"""The problem types that concern only one gateway, and say nothing about the database. The least
informative comes first."""
_SHORTCUT_PROBLEMS: Final = ("unauthorized", "not-understood")
"""If a gateway that was tried only as the likely leader fails with one of these problem types, the
call goes on to the usual gateway. The gateway that failed may not know a new API key yet, or its
address may be wrong."""
TRIES: Final = 10
"""The default for the maximum number of attempts that ``atomically`` makes at a transaction."""
_FIRST_CONFLICT_PAUSE: Final = 0.005
_LONGEST_CONFLICT_PAUSE: Final = 0.5


@frozen
class Send:
    """An instruction to the client: send the call to the gateway ``peer``. The response must be
    complete within ``timeout`` seconds."""

    peer: str
    timeout: float
    is_shortcut: bool = False
    """Whether the gateway is tried only because it may lead the database. If so, the transport
    gives up sooner when it accepts no connection, because the usual gateway can serve the call as
    well."""
    has_alternative: bool = False
    """Whether another gateway may respond. If so, the transport leaves this one if it is frozen."""


@frozen
class Pause:
    """An instruction to the client: sleep for ``seconds`` before the next round of tries."""

    seconds: float


@frozen
class Answered:
    """The outcome of a :class:`Send` that got an HTTP response, with any status. ``now`` is the
    monotonic clock's time when the response was complete."""

    now: float
    status: int
    headers: Mapping[bytes, bytes]
    """The response's headers, with their names in lower case."""
    body: bytes


@frozen
class Failed:
    """The outcome of a :class:`Send` that got no complete response. ``why`` is the error's text."""

    now: float
    sent: bool
    """Whether any byte of the request may have reached the gateway."""
    why: str
    late: bool = False
    """Whether the request failed because of its timeout."""


@frozen
class Rested:
    """The outcome of a :class:`Pause`. ``now`` is the monotonic clock's time after the sleep."""

    now: float


type Conversation[T] = Generator[Send | Pause, Answered | Failed | Rested, T]


class Gateways:
    """The gateways of a client, and the order in which to try them.

    The one that answered last comes first, those that have just failed come later, and silent ones
    come last. Threads and tasks share this object, so each change is a single operation.
    """

    def __init__(self, peers: Sequence[str]) -> None:
        if isinstance(peers, str) or not peers:
            raise ValueError(
                "peers must be a list of one or more gateway addresses, such as "
                "['http://127.0.0.1:8080']"
            )
        for peer in peers:
            address_of(peer)
        self._peers = tuple(dict.fromkeys(peer.rstrip("/") for peer in peers))
        self.peer_set: Final = frozenset(self._peers)
        self._first = self._peers[0]
        self._failed: dict[str, float] = {}
        self.silent: set[str] = set()
        """The gateways at which a try has waited long and got no response. A gateway stays in this
        set until it responds. If entries expired, calls would wait for the same dead gateway
        again."""
        self.routes = Routes()

    def order(self, now: float, shortcut: str | None = None) -> list[str]:
        """Return all gateways in the order in which to try them, beginning with ``shortcut``."""
        return sorted(
            self._rotated(), key=lambda peer: (peer != shortcut, self._drawbacks(peer, now))
        )

    def shortcut(self, database: Name, now: float, *, repeatable: bool) -> str | None:
        """Return a gateway that a statement should try before the usual one, because it may lead
        the database, or None.

        Only a ``repeatable`` statement may try a gateway that is not known to be the leader. A
        wrong address, or a proxy in front of a dead node, would leave the outcome of any other
        statement unknown."""
        usable = [peer for peer in self._rotated() if not any(self._drawbacks(peer, now))]
        best = self.routes.best(database, usable, now, search=repeatable)
        return None if best is None or best == usable[0] else best

    def _drawbacks(self, peer: str, now: float) -> tuple[bool, bool]:
        """Return whether a gateway is silent, and whether it has just failed."""
        return peer in self.silent, self._failed.get(peer, now) > now

    def learn(self, peer: str, database: Name | None, outcome: Answered | Failed) -> None:
        """Record what the outcome of a try at ``peer`` shows: whether that gateway responds, and
        which node leads the database."""
        if isinstance(outcome, Failed):
            self.routes.failed(peer, outcome.now)
            return
        self.silent.discard(peer)
        if database is not None:
            self.routes.responded(database, peer, outcome.headers, outcome.now)

    def copy(self) -> Gateways:
        """Return a new object with the same gateways, beginning with the one that is preferred now.
        Later successes and failures change the order of each object separately."""
        copied = Gateways(self._rotated())
        copied.silent = self.silent.copy()
        return copied

    def _rotated(self) -> list[str]:
        """Return the gateways in their configured order, rotated so that the one that last served a
        call comes first."""
        start = self._peers.index(self._first)
        return [*self._peers[start:], *self._peers[:start]]

    def answered(self, peer: str) -> None:
        self._first = peer
        self._failed.pop(peer, None)

    def failed(self, peer: str, now: float) -> None:
        self._failed[peer] = now + AVOIDED


def conversation[T](
    call: Call[T],
    gateways: Gateways,
    *,
    now: float,
    timeout: float,
    retry_timeout: float,
    chance: float,
    app: str | None = None,
) -> Conversation[T]:
    """Decide where to send one call and when to retry it, until it succeeds or finally fails.

    This generator yields instructions, receives their outcomes, and returns the call's result.

    Args:
        call: The request.
        gateways: Where it may be sent.
        now: Seconds of a monotonic clock.
        timeout: Seconds for the whole call.
        retry_timeout: Seconds after which no new round through the gateways begins.
        chance: Jitter from 0 to 1, so that clients which failed together do not retry together.
        app: The application of the call's database.

    Raises:
        TorporError: The call failed. If every gateway had a transient problem, the error is the
            most informative among the last problems of the gateways.
    """
    deadline = now + timeout
    retry_deadline = now + min(retry_timeout, timeout)
    backoff = Backoff(FIRST_PAUSE * (1 + chance), LONGEST_PAUSE)
    doubt = False  # This becomes true once an earlier try may have committed.
    last_problems: dict[str, Problem] = {}
    known_silent = gateways.silent.copy()
    database = None if call.database is None else (app, call.database)
    shortcut = gateways.shortcut(database, now, repeatable=call.repeatable) if database else None
    while True:
        pause = backoff.next()
        problem = None
        for peer in gateways.order(now, shortcut):
            # If another gateway has responded with a transient problem, retrying there is better
            # than waiting for a silent gateway. So skip the silent one until the last round.
            if (
                peer in gateways.silent
                and problem is not None
                and problem.type not in _GATEWAY_PROBLEMS
            ):
                if now + _backoff(pause, problem) <= retry_deadline:
                    continue
            began = now
            outcome = yield Send(
                peer,
                deadline - now,
                is_shortcut=peer == shortcut,
                has_alternative=bool(gateways.peer_set - gateways.silent - {peer}),
            )
            assert not isinstance(outcome, Rested)
            now = outcome.now
            gateways.learn(peer, database, outcome)
            if isinstance(outcome, Answered) and 200 <= outcome.status < 300:
                if peer != shortcut:
                    gateways.answered(peer)
                return _decode_result(call, peer, outcome)
            if isinstance(outcome, Failed) and now >= min(began + _SILENT_AFTER_S, deadline):
                gateways.silent.add(peer)
                if peer not in known_silent:
                    # Restart the retry timeout, because the wait may have used it up, and the other
                    # nodes may still have to elect a leader.
                    known_silent.add(peer)
                    retry_deadline = min(now + retry_timeout, deadline)
            problem, may_retry = _classify_failure(call, peer, outcome)
            if (
                peer == shortcut
                and problem.type in _SHORTCUT_PROBLEMS
                and not problem.may_have_committed
            ):
                problem = None
                continue
            # Once a try may have committed, only `transaction-gone` can remove that doubt, because
            # it reports the outcome of the earlier tries too.
            doubt = problem.may_have_committed or (doubt and problem.type != "transaction-gone")
            if may_retry:
                last_problems[peer] = problem
                problem = max((problem, *last_problems.values()), key=_rank_by_information)
            problem = evolve(
                problem, may_have_committed=doubt, idempotency_key=call.idempotency_key
            )
            if not may_retry:
                if doubt:
                    # Forget this route. A proxy in front of a dead node never names the new leader,
                    # so all later writes would be sent to that proxy too.
                    gateways.routes.failed(peer, now)
                raise error_of(problem)
            gateways.failed(peer, now)
            if now >= deadline:
                raise error_of(
                    problem if problem.type == "unreachable" else evolve(problem, type="timeout")
                )
        assert problem is not None  # There is at least one gateway, so at least one try has failed.
        wait = _backoff(pause, problem)
        if now + wait > retry_deadline:
            raise error_of(problem)
        now = (yield Pause(wait)).now
        shortcut = None


def pauses(tries: int) -> Iterator[float | None]:
    """Yield the seconds to wait after each attempt at a transaction, and None for the last attempt.
    The pauses are random, so that two conflicting transactions do not collide again."""
    backoff = Backoff(_FIRST_CONFLICT_PAUSE, _LONGEST_CONFLICT_PAUSE)
    for n in range(tries):
        yield random.uniform(0, backoff.next()) if n + 1 < tries else None


def _backoff(pause: float, problem: Problem) -> float:
    return max(pause, problem.retry_after or 0.0)


def _rank_by_information(problem: Problem) -> int:
    """Rank a problem by how much it says about the database. A report that one gateway is down
    ranks lowest."""
    return (
        _GATEWAY_PROBLEMS.index(problem.type)
        if problem.type in _GATEWAY_PROBLEMS
        else len(_GATEWAY_PROBLEMS)
    )


def _decode_result[T](call: Call[T], peer: str, answer: Answered) -> T:
    """Decode the call's result from a successful response. A body that cannot be decoded did not
    come from a gateway, and raises an error of the type ``not-understood``."""
    try:
        return call.read(answer.body)
    except ValueError, LookupError, TypeError, AttributeError:
        detail = f"{peer}: the response is not from a Torpor gateway: check the address"
        problem = Problem("not-understood", detail, 502, may_have_committed=call.writes)
        raise error_of(evolve(problem, idempotency_key=call.idempotency_key)) from None


def _classify_failure(
    call: Call[Any], peer: str, outcome: Answered | Failed
) -> tuple[Problem, bool]:
    """Return the problem for a failed outcome, and whether the call may be sent again."""
    if isinstance(outcome, Failed):
        if not outcome.sent:
            return Problem("unreachable", f"{peer}: {outcome.why}"), True
        kind = "timeout" if outcome.late else "broken"
        problem = Problem(kind, f"{peer}: {outcome.why}", may_have_committed=call.writes)
        return problem, call.repeatable and not outcome.late
    problem = problem_of(outcome, is_write=call.writes)
    if problem.may_have_committed:
        return problem, call.repeatable and (problem.status or 0) in _PROXY_STATUSES
    return problem, problem.type in _TRANSIENT_PROBLEMS


def problem_of(answer: Answered, *, is_write: bool) -> Problem:
    """Return the problem that an error response reports.

    A response without a problem document comes from a proxy or from another server, and not from a
    gateway. If its status is 5xx and the call ``is_write``, the write may have committed."""
    try:
        document: Any = orjson.loads(answer.body)
        kind = str(document["type"])
        is_from_gateway = kind.startswith(PREFIX)
        detail = str(document["detail"])
        request_id = document.get("request_id")
        may_have_committed = document.get("may_have_committed") is True
        code = document.get("code")
        limit = document.get("limit")
    except ValueError, LookupError, TypeError, AttributeError:
        is_from_gateway = may_have_committed = False
        kind = detail = request_id = code = limit = None
    if kind is None or detail is None or not is_from_gateway:
        is_transient = answer.status in _PROXY_STATUSES or answer.status == 429
        return Problem(
            "unavailable" if is_transient else "not-understood",
            f"the response, with the HTTP status {answer.status}, is not from a Torpor gateway",
            answer.status,
            may_have_committed=is_write and answer.status >= 500,
        )
    return Problem(
        kind.removeprefix(PREFIX),
        detail,
        answer.status,
        request_id,
        may_have_committed,
        _parse_retry_after(answer.headers.get(b"retry-after", b"")),
        code=code,
        limit=limit,
    )


def _parse_retry_after(text: bytes) -> float | None:
    """Return the seconds in a Retry-After header, or None if it is empty or has a date."""
    return float(text) if text.isdigit() and len(text) < 6 else None
