"""The protocol of an interactive transaction, as generators without I/O, so that both clients share
it."""

from __future__ import annotations

import random
from collections.abc import Generator, Iterable, Iterator
from typing import Any, Final, TypeVar

from attrs import define, field

from torpor import calls
from torpor.calls import Call, Consistency, Statement, Stepped
from torpor.errors import (
    Conflict,
    MayHaveCommitted,
    Problem,
    SQLError,
    TorporError,
    rejected,
)
from torpor.values import Rows, Written

T = TypeVar("T")

TRIES: Final = 10
_FIRST_PAUSE: Final = 0.005
_LONGEST_PAUSE: Final = 0.5

Results = tuple[Rows | Written, ...]
Exchange = Generator[Call[Any], Any, T]
"""Yields calls, and takes the result or the :class:`~torpor.errors.TorporError` of each."""


@define
class Steps:
    """The client's state of one transaction. Exchanges must not overlap."""

    database: str
    consistency: Consistency | None = None
    immediate: bool = False
    """It takes the write lock before its first statement."""
    transaction: str | None = field(default=None, init=False)
    """None: it has not begun, or is over. After a commit that has failed it stays."""
    _number: int = field(default=0, init=False)
    _lost: TorporError | None = field(default=None, init=False)
    """Why it can only be rolled back."""
    _doubt: MayHaveCommitted | None = field(default=None, init=False)
    """A commit may have happened, whatever error a later one meets."""

    def run(self, statements: Iterable[Statement]) -> Exchange[Results]:
        """A first step that fails begins no transaction. But a program may go on because of an
        SQL error, so that one has to fail within the transaction (F313)."""
        given, first = list(statements), self.transaction is None
        try:
            return (yield from self._step(given))
        except SQLError:
            if not first:
                raise
        yield from self._step(["SELECT 1"])
        return (yield from self._step(given))

    def _step(self, statements: list[Statement]) -> Exchange[Results]:
        """If a step gets no answer, nobody knows whether its statements would commit (F313)."""
        if (error := self._doubt or self._lost) is not None:
            raise error
        self._number += 1
        opening = ["BEGIN IMMEDIATE"] if self.immediate and self.transaction is None else []
        call = calls.step(
            self.database, self.transaction, self._number, opening + statements, self.consistency
        )
        if self.transaction is not None:
            self._lost = _aborted("one of its statements has got no answer")
        stepped: Stepped | TorporError = yield call
        if not isinstance(stepped, TorporError):
            self.transaction, self._lost = stepped.transaction, None
            return stepped.results[len(opening) :]
        if rejected(stepped):
            self._lost = None
        elif isinstance(stepped, Conflict):
            self._lost = stepped
        raise stepped

    def rollback(self) -> Exchange[None]:
        given_up = self.transaction
        self.transaction = self._lost = self._doubt = None
        if given_up is not None:
            done = yield calls.rollback(given_up)
            if isinstance(done, TorporError):
                raise done

    def commit(self) -> Exchange[None]:
        """If the answer to the commit is lost, it requests the outcome. After an error it may be
        called again, and then reports the outcome of the same transaction."""
        if self._lost is not None:
            if self.transaction is not None:
                yield calls.rollback(self.transaction)
            raise self._lost
        if self.transaction is None:
            return
        committed = yield calls.commit(self.transaction)
        if isinstance(committed, MayHaveCommitted):
            self._doubt = committed
        if self._doubt is not None and isinstance(committed, TorporError):
            outcome = yield calls.outcome(self.transaction)
            if isinstance(outcome, TorporError):
                raise self._doubt
            if not outcome:
                raise _aborted("its commit did not arrive")
        elif isinstance(committed, TorporError):
            raise committed
        self.transaction = self._doubt = None


def _aborted(because: str) -> Conflict:
    return Conflict(Problem("transaction-gone", f"{because}: run it again"))


def pauses(tries: int) -> Iterator[float | None]:
    """The seconds to wait after each try; None after the last one. They differ, so that two
    conflicting transactions do not collide again."""
    for n in range(tries):
        longest = min(_LONGEST_PAUSE, _FIRST_PAUSE * 2**n)
        yield random.uniform(0, longest) if n + 1 < tries else None
