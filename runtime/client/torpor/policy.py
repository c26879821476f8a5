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

Every other write that ends without an answer raises
:class:`~torpor.errors.MayHaveCommitted`.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias, TypeVar

import orjson
from attrs import evolve, frozen

from torpor.backoff import Backoff
from torpor.calls import Call
from torpor.errors import PREFIX, Problem, error_of
from torpor.routes import Name, Routes
from torpor.wire import address_of

T = TypeVar("T")

PASSING: Final = frozenset(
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
"""Transient problems, with which a gateway reports that it did nothing. Another gateway, or
soon the same one, may be able to answer."""
_UNKNOWN: Final = frozenset({502, 503, 504})
"""A proxy between client and gateway may also answer with these statuses. Then nobody knows whether
the gateway did something."""

FIRST_PAUSE: Final = 0.05
LONGEST_PAUSE: Final = 1.0
"""Seconds between two rounds through all gateways. The pause doubles after each round, and a random
part of it keeps clients apart."""
AVOIDED: Final = 2.0
"""A gateway that has failed is tried last for this many seconds."""
_COSTLY_S: Final = 1.0
"""A gateway is silent once a try ends without a response after this long, or at its timeout."""
_VAGUE: Final = ("unreachable", "broken", "stopping", "not-a-member")
"""Problems of one gateway, which say nothing about the database."""
_MISMATCHED: Final = ("unauthorized", "not-understood")
"""With these problems, a shortcut may differ from the usual gateway: a new key has not reached it
yet, or its address is wrong. So the usual gateway decides."""
TRIES: Final = 10
"""How often ``atomically`` runs a transaction by default."""
_FIRST_CONFLICT_PAUSE: Final = 0.005
_LONGEST_CONFLICT_PAUSE: Final = 0.5


@frozen
class Send:
    """Send the call to ``peer``. Its answer must be complete within ``timeout`` seconds."""

    peer: str
    timeout: float
    is_shortcut: bool = False
    """Whether the gateway is tried only because it may lead the database. The transport then gives
    up sooner on a sick one, because the usual gateway can serve the call as well."""


@frozen
class Pause:
    seconds: float


@frozen
class Answered:
    now: float
    status: int
    headers: Mapping[bytes, bytes]
    """Their names are in lower case."""
    body: bytes


@frozen
class Failed:
    """There was no answer."""

    now: float
    sent: bool
    """Whether any byte of the request may have reached the gateway."""
    why: str
    late: bool = False
    """Whether the request failed because of its timeout."""


@frozen
class Rested:
    now: float


Conversation: TypeAlias = Generator[Send | Pause, Answered | Failed | Rested, T]


class Gateways:
    """The gateways of a client, and the order in which to try them.

    The one that answered last comes first, those that have just failed come later, and silent ones
    come last. Threads and tasks share this object, so each change is a single operation.
    """

    def __init__(self, peers: Sequence[str]) -> None:
        if isinstance(peers, str) or not peers:
            raise ValueError(
                "peers are the addresses of gateways, at least one: ['http://127.0.0.1:8080']"
            )
        for peer in peers:
            address_of(peer)
        self._peers = tuple(dict.fromkeys(peer.rstrip("/") for peer in peers))
        self._first = self._peers[0]
        self._failed: dict[str, float] = {}
        self.silent: set[str] = set()
        """A gateway stays here until it responds. After an expiry, calls would wait again."""
        self.routes = Routes()

    def order(self, now: float, shortcut: str | None = None) -> list[str]:
        """Return all gateways in the order in which to try them, beginning with ``shortcut``."""
        return sorted(
            self._rotated(), key=lambda peer: (peer != shortcut, self._drawbacks(peer, now))
        )

    def shortcut(self, database: Name, now: float, *, repeatable: bool) -> str | None:
        """Return a gateway that a statement should try before the usual one, because it may lead
        the database. Only a ``repeatable`` statement searches for the leader, because a wrong
        address, or the proxy of a dead node, would leave any other in doubt."""
        usable = [peer for peer in self._rotated() if not any(self._drawbacks(peer, now))]
        best = self.routes.best(database, usable, now, search=repeatable)
        return None if best is None or best == usable[0] else best

    def _drawbacks(self, peer: str, now: float) -> tuple[bool, bool]:
        """Return whether a gateway is silent, and whether it has just failed."""
        return peer in self.silent, self._failed.get(peer, now) > now

    def learn(self, peer: str, database: Name | None, outcome: Answered | Failed) -> None:
        """Note what a try at this gateway has shown about it, and about the database's leader."""
        if isinstance(outcome, Failed):
            self.routes.failed(peer, outcome.now)
            return
        self.silent.discard(peer)
        if database is not None:
            self.routes.responded(database, peer, outcome.headers, outcome.now)

    def copy(self) -> Gateways:
        """Return the same gateways in the present order, which then changes independently."""
        copied = Gateways(self._rotated())
        copied.silent = self.silent.copy()
        return copied

    def _rotated(self) -> list[str]:
        at = self._peers.index(self._first)
        return [*self._peers[at:], *self._peers[:at]]

    def answered(self, peer: str) -> None:
        self._first = peer
        self._failed.pop(peer, None)

    def failed(self, peer: str, now: float) -> None:
        self._failed[peer] = now + AVOIDED


def conversation(
    call: Call[T],
    gateways: Gateways,
    *,
    now: float,
    timeout: float,
    retry_timeout: float,
    chance: float,
    app: str | None = None,
) -> Conversation[T]:
    """Run one call to completion.

    Args:
        call: The request.
        gateways: Where it may be sent.
        now: Seconds of a monotonic clock.
        timeout: Seconds for the whole call.
        retry_timeout: Seconds after which no new round through the gateways begins.
        chance: Jitter from 0 to 1, so that clients which failed together do not retry together.
        app: The application of the call's database.

    Raises:
        TorporError: The call failed. If every gateway had a transient problem, this is the most
            informative of their last ones.
    """
    deadline = now + timeout
    retry_deadline = now + min(retry_timeout, timeout)
    backoff = Backoff(FIRST_PAUSE * (1 + chance), LONGEST_PAUSE)
    doubt = False  # This becomes true once an earlier try may have committed.
    latest: dict[str, Problem] = {}
    known_silent = gateways.silent.copy()
    database = None if call.database is None else (app, call.database)
    shortcut = gateways.shortcut(database, now, repeatable=call.repeatable) if database else None
    while True:
        pause = backoff.next()
        problem = None
        for peer in gateways.order(now, shortcut):
            # While other gateways ask for a retry, a silent one is left for the last round.
            if peer in gateways.silent and problem is not None and problem.type not in _VAGUE:
                if now + _backoff(pause, problem) <= retry_deadline:
                    continue
            began = now
            outcome = yield Send(peer, deadline - now, is_shortcut=peer == shortcut)
            assert not isinstance(outcome, Rested)
            now = outcome.now
            gateways.learn(peer, database, outcome)
            if isinstance(outcome, Answered) and 200 <= outcome.status < 300:
                if peer != shortcut:
                    gateways.answered(peer)
                return _read(call, peer, outcome)
            if isinstance(outcome, Failed) and now >= min(began + _COSTLY_S, deadline):
                gateways.silent.add(peer)
                if peer not in known_silent:
                    # The other nodes may have to elect a leader, so they get their full time.
                    known_silent.add(peer)
                    retry_deadline = min(now + retry_timeout, deadline)
            problem, again = _judged(call, peer, outcome)
            if peer == shortcut and problem.type in _MISMATCHED and not problem.may_have_committed:
                problem = None
                continue
            # Only `transaction-gone` reports the outcome of the earlier tries too.
            doubt = problem.may_have_committed or (doubt and problem.type != "transaction-gone")
            if again:
                latest[peer] = problem
                problem = max((problem, *latest.values()), key=_information)
            problem = evolve(
                problem, may_have_committed=doubt, idempotency_key=call.idempotency_key
            )
            if not again:
                if doubt:
                    # The proxy of a dead node never names the new leader, so all later writes
                    # would go there too.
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
    """The seconds to wait after each try of a transaction; None after the last one. They differ, so
    that two conflicting transactions do not collide again."""
    backoff = Backoff(_FIRST_CONFLICT_PAUSE, _LONGEST_CONFLICT_PAUSE)
    for n in range(tries):
        yield random.uniform(0, backoff.next()) if n + 1 < tries else None


def _backoff(pause: float, problem: Problem) -> float:
    return max(pause, problem.retry_after or 0.0)


def _information(problem: Problem) -> int:
    """Rank a problem by how much it says about the database. A report that one gateway is down
    ranks lowest."""
    return _VAGUE.index(problem.type) if problem.type in _VAGUE else len(_VAGUE)


def _read(call: Call[T], peer: str, answer: Answered) -> T:
    """Read the result from a successful response. A response that cannot be read did not come from
    a gateway."""
    try:
        return call.read(answer.body)
    except (ValueError, LookupError, TypeError, AttributeError):
        detail = f"{peer}: the answer is none of a gateway"
        problem = Problem("not-understood", detail, 502, may_have_committed=call.writes)
        raise error_of(evolve(problem, idempotency_key=call.idempotency_key)) from None


def _judged(call: Call[Any], peer: str, outcome: Answered | Failed) -> tuple[Problem, bool]:
    """Return the problem for a failed outcome, and whether the call may be sent again."""
    unsure = call.writes
    if isinstance(outcome, Failed):
        if not outcome.sent:
            return Problem("unreachable", f"{peer}: {outcome.why}"), True
        kind = "timeout" if outcome.late else "broken"
        problem = Problem(kind, f"{peer}: {outcome.why}", may_have_committed=unsure)
        return problem, call.repeatable and not outcome.late
    problem = problem_of(outcome, unsure=unsure)
    if problem.may_have_committed:
        return problem, call.repeatable and (problem.status or 0) in _UNKNOWN
    return problem, problem.type in PASSING


def problem_of(answer: Answered, *, unsure: bool) -> Problem:
    """The problem that a failed answer reports. An answer without a problem document does not come
    from a gateway, but from a proxy or from another server."""
    try:
        document: Any = orjson.loads(answer.body)
        kind = str(document["type"])
        known = kind.startswith(PREFIX)
        detail = str(document["detail"])
        request_id = document.get("request_id")
        unknown = document.get("may_have_committed") is True
        code = document.get("code")
        limit = document.get("limit")
    except (ValueError, LookupError, TypeError, AttributeError):
        known = unknown = False
        kind = detail = request_id = code = limit = None
    if kind is None or detail is None or not known:
        passes = answer.status in _UNKNOWN or answer.status == 429
        return Problem(
            "unavailable" if passes else "not-understood",
            f"the answer, of status {answer.status}, is none of a gateway",
            answer.status,
            may_have_committed=unsure and answer.status >= 500,
        )
    return Problem(
        kind.removeprefix(PREFIX),
        detail,
        answer.status,
        request_id,
        unknown,
        _seconds(answer.headers.get(b"retry-after", b"")),
        code=code,
        limit=limit,
    )


def _seconds(text: bytes) -> float | None:
    """Return the seconds in a Retry-After header, or None if it is empty or has a date."""
    return float(text) if text.isdigit() and len(text) < 6 else None
