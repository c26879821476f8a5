"""Faults of a program that uses the client: lost answers, exceptions from signal handlers, forks."""

from __future__ import annotations

import gc
import linecache
import os
import pickle
import signal
import sys
import types
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import torpor
from torpor import Client, MayHaveCommitted, TorporError, dbapi, page_cache
from torpor.calls import Call, session_step
from torpor.errors import Problem

PACKAGE = str(Path(torpor.__file__).parent)
_TESTS = str(Path(__file__).parent)


class Network(Client):
    """A client whose answers can be lost, and whose session can expire at once."""

    lose: TorporError | None = None
    """Raised in place of the next answer."""
    loses_commits = False
    """Whether each COMMIT is lost on its way to the gateway."""
    _last: Any = None

    def request(self, call: Call[Any], timeout: float | None = None) -> Any:
        if self.loses_commits and b'"COMMIT"' in call.body:
            raise MayHaveCommitted(Problem("broken", "", may_have_committed=True))
        answer = super().request(call, timeout)
        self._last = answer
        error, self.lose = self.lose, None
        if error is not None:
            raise error
        return answer

    def expire(self) -> None:
        answer = self._last
        assert answer.session is not None
        given = {"state": answer.state, "session": answer.session, "number": 1 << 50}
        super().request(session_step("users", [], **given, consistency=None, close=True))


@contextmanager
def counted_steps() -> Generator[Mock]:
    """Count the requests of this process's sessions in ``call_count``. They are still sent."""
    with patch("torpor.calls.session_step", wraps=session_step) as steps:
        yield steps


class TimeLimitError(TimeoutError):
    """What the handler of an alarm raises. It is an OSError, as are the failures of sockets."""


def _is_a_point(file: str, line: int) -> bool:
    """Python runs no signal handler on the two lines with which ``call_locked`` releases its lock,
    because no call returns before the release."""
    releasing = ("if held:", "lock.release()")
    return file.startswith(PACKAGE) and linecache.getline(file, line).strip() not in releasing


class Injection:
    """Raises :class:`TimeLimitError` at one point in the client's code, within a ``with`` block.

    The points are all lines, or else the places where Python runs signal handlers: the start of a
    function, and the return of a C function. With ``only``, they are those of one function."""

    def __init__(self, point: int, *, lines: bool, only: str = "") -> None:
        self.place = ""
        self._remaining = point
        self._only = only
        self._events = ("line",) if lines else ("call", "c_return")
        self._install = sys.settrace if lines else sys.setprofile

    def _trace(self, frame: types.FrameType, event: str, _argument: object) -> Any:
        code = frame.f_code
        # A generator expression also gets an event when it is freed, where no handler runs.
        if code.co_filename.startswith(_TESTS) or code.co_name == "<genexpr>":
            return None
        if event in self._events and self._only in ("", code.co_name):
            if event != "line" or _is_a_point(code.co_filename, frame.f_lineno):
                self._remaining -= 1
                if self._remaining < 0:
                    self.place = f"{code.co_qualname}, line {frame.f_lineno}"
                    raise TimeLimitError
        return self._trace

    def __enter__(self) -> None:
        gc.disable()  # The finalizers of other objects would swallow the exception.
        self._install(self._trace)

    def __exit__(self, kind: type[BaseException] | None, *_exception: object) -> bool:
        self._install(None)
        gc.enable()
        assert kind is (TimeLimitError if self.place else None), self.place
        assert "unlocked" in repr(page_cache._process.lock), self.place
        return True


def in_child(*actions: Callable[[], Any]) -> list[Any]:
    """Fork, and return the result of each action in the child, or the text of its exception."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(30)
            outcomes = []
            for action in actions:
                try:
                    outcomes.append(action())
                except (dbapi.Error, TorporError) as error:
                    outcomes.append(str(error))
            os.write(writing, pickle.dumps(outcomes))
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        report = pipe.read()
    assert os.waitpid(child, 0)[1] == 0, "the child hangs"
    return pickle.loads(report)
