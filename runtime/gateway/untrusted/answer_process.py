"""The processes that write large answers, one after the other (F181).

rqlited's answer is read and written anew, since its rows become objects and its bytes base64. The
client has chosen what is in it.
"""

from __future__ import annotations

import pickle
import socket
import sys
from functools import partial
from typing import Final

import msgspec
import orjson

from runtime.gateway.problems import Refusal
from runtime.gateway.sql.rqlite_requests import Passed
from runtime.gateway.sql.statements import ReadOne, WriteOne, read_answer
from runtime.gateway.sql.transactions import Atomic, ReadAll, Undone
from runtime.gateway.sql.values import Form
from runtime.gateway.untrusted import forking, limits
from runtime.gateway.untrusted.framing import receive, send
from runtime.gateway.upstream.connection import Response

WithRows = ReadOne | WriteOne | ReadAll | Atomic | Passed
"""The questions whose answers can be large."""
SECONDS: Final = 10
"""Processor time for one answer. The largest needs some tenths of a second."""
_PER_BYTE: Final = 64
"""How many bytes of memory an answer takes for each of its own, if it has many short values."""


_BODY, _RESULTS, _UNDONE, _REFUSED = b"b", b"r", b"u", b"-"
"""The first message of an answer says what the second one is."""


def question(asked: WithRows) -> bytes:
    """For the process, before rqlited's answer. Only this way is pickled: it trusts its worker."""
    return pickle.dumps(asked)


def outcome(kind: bytes, said: bytes) -> object:
    """What the question's own ``answer`` would return or raise. Rows stay JSON."""
    if kind == _REFUSED:
        raise Refusal(*msgspec.json.decode(said, type=tuple[str, str, bool]))
    if kind == _RESULTS:
        return [
            {
                name: int(bytes(raw)) if name == "rows_affected" else orjson.Fragment(bytes(raw))
                for name, raw in result.items()
            }
            for result in msgspec.json.decode(said, type=list[dict[str, msgspec.Raw]])
        ]
    return Undone(int(said)) if kind == _UNDONE else said


def _said(asked: WithRows, body: bytes) -> tuple[bytes, bytes]:
    try:
        answer = asked.answer(Response(200, body))
    except Refusal as refusal:
        return _REFUSED, orjson.dumps([refusal.type, refusal.detail, refusal.may_have_committed])
    if isinstance(answer, bytes):
        return _BODY, answer
    return _UNDONE if isinstance(answer, Undone) else _RESULTS, orjson.dumps(answer)


def _serve(channel: socket.socket, result_bytes: int) -> None:
    """Until the worker closes the socket. ``result_bytes``: the largest answer of rqlited."""
    limits.confine(_PER_BYTE * result_bytes)
    while (asked := receive(channel)) and (body := receive(channel)):
        limits.allow_seconds(SECONDS)
        for message in _said(pickle.loads(asked), body):  # noqa: S301 (from the worker)
            send(channel, message)


if __name__ == "__main__":
    read_answer(Response(200, b'{"results":[{}]}'), 1, Form())  # later nothing can be loaded
    sys.exit(forking.main(partial(_serve, result_bytes=int(sys.argv[1]))))
