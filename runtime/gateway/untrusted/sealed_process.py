"""A process that reads sealed copies for one application.

Each is made by :mod:`runtime.gateway.untrusted.forking`. The kernel limits its memory and processor
time, and it can open nothing. The worker gives it each copy as an open file.
"""

from __future__ import annotations

import os
import socket
import sys
from functools import partial
from typing import Any, Final

import apsw
import cbor2
import orjson
from attrs import astuple, frozen

from runtime.gateway.untrusted import forking, limits
from runtime.gateway.untrusted.framing import receive, send
from runtime.gateway.untrusted.sealed_file import (
    HEAP_BYTES,
    Bounds,
    Copy,
    Stamp,
    TooLarge,
    TooMany,
    Unreadable,
    read,
)

_RESULT: Final = b"+"
"""The first byte of an answer with a result, which follows as JSON."""
_FAILURES: Final = {b"?": Unreadable, b"l": TooLarge, b"m": TooMany}
"""The first byte of the other answers. The reason follows as text."""
VALUES: Final = 100_000
"""The worker itself writes these results. One with more values is left to rqlited (F181)."""
_PER_BYTE: Final = 8
"""How many bytes of memory a result takes for each of its own."""


@frozen
class Question:
    """One read."""

    path: str
    stamp: tuple[int, ...]
    sql: str
    args: list[Any] | dict[str, Any]
    rows: int
    """The most that may be returned."""
    seconds: int
    """The processor time that it may take."""

    def message(self) -> bytes:
        """For the process, after the open file."""
        return cbor2.dumps(astuple(self))


def result_of(answer: bytes) -> dict[str, Any]:
    """The result in an answer, in rqlited's format. Raises :class:`Unreadable`, :class:`TooLarge`,
    :class:`TooMany`."""
    if answer[:1] == _RESULT:
        return orjson.loads(answer[1:])
    raise _FAILURES.get(answer[:1], Unreadable)(answer[1:].decode(errors="replace"))


def _answer(file: int, question: Question, result_bytes: int) -> bytes:
    copy = Copy(file, question.path, Stamp(*question.stamp))
    try:
        found = read(copy, question.sql, question.args, Bounds(question.rows, result_bytes))
        result = orjson.dumps(found)
        if len(result) > result_bytes:
            raise TooLarge(f"more than {result_bytes} bytes: use LIMIT")
        if sum(map(len, found.get("values") or ())) > VALUES:
            raise Unreadable("it has too many values")
    except (Unreadable, TooLarge, TooMany) as error:
        (kind,) = [kind for kind, failure in _FAILURES.items() if type(error) is failure]
        return kind + str(error).encode(errors="replace")
    return _RESULT + result


def _serve(channel: socket.socket, result_bytes: int) -> None:
    """Until the worker closes the socket. ``result_bytes``: the largest result."""
    apsw.hard_heap_limit(HEAP_BYTES)
    limits.confine(HEAP_BYTES + _PER_BYTE * result_bytes, given=1)
    while (files := socket.recv_fds(channel, 1, 1)[1]) and (message := receive(channel)):
        question = Question(*cbor2.loads(message))
        limits.allow_seconds(question.seconds)
        answer = _answer(files[0], question, result_bytes)
        os.close(files[0])
        send(channel, answer)


if __name__ == "__main__":
    sys.exit(forking.main(partial(_serve, result_bytes=int(sys.argv[1]))))
