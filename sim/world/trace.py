"""The trace of a run and its digest: two runs are identical exactly when their digests are.

Each line begins with a node and a mark: ``>`` input, ``=`` write, ``!`` action, ``@`` message,
``:`` decision, ``*`` fault. A line with ``?`` is the end of a query. Fields are Python literals,
and messages are their encoded bytes. No line contains an address, a set or a hash, so
PYTHONHASHSEED cannot change it.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import Any, Final, cast

import attrs

from protocol import effects, inputs
from sim.world import wire

BATCH: Final = 512
"""How many lines are collected before they are hashed. Each call of the hash has a fixed cost."""


def _text(kind: type, name: str) -> Callable[[Any], str]:
    """Return a function that gives the canonical text of a value of this class. The function is
    compiled once to a single expression, because it runs for every input and effect of a run."""
    fields = ", ".join(f"{{v.{field.name}!r}}" for field in attrs.fields(kind))
    # ``eval`` is safe here, because all names come from our own classes.
    return cast("Callable[[Any], str]", eval(f"lambda v: f'{name}({fields})'"))


def _texts(kinds: Iterable[type]) -> dict[type, Callable[[Any], str]]:
    return {kind: _text(kind, kind.__name__) for kind in kinds}


INPUTS: Final = _texts(inputs.Input.__args__)
INPUTS[inputs.Received] = lambda v: f"Received({v.now}, {v.sender!r}, {wire.text(v.message)})"
ACTIONS: Final = _texts(effects.Action.__args__)
_write = _text(effects.Write, "")
_decision = _text(effects.Decision, "")


class Trace:
    """A running digest. The lines themselves are kept only on request, because a run has
    millions."""

    def __init__(self, keep: bool = False) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._lines: list[str] = []
        self.note: Callable[[str], None] = self._lines.append
        """Add one line about what the world did."""
        self._kept: list[str] | None = [] if keep else None

    def step(self, node: str, given: inputs.Input, output: effects.Effects) -> None:
        """Add one step of an engine: its input, then its effects in their documented order."""
        add = self.note
        add(f"{node} > {INPUTS[type(given)](given)}")
        if output is not effects.NOTHING:
            for write in output.writes:
                add(f"{node} = {_write(write)}")
            for action in output.actions:
                add(f"{node} ! {ACTIONS[type(action)](action)}")
            for send in output.sends:
                add(f"{node} @ {send.to} {wire.text(send.message)}")
            for message in output.broadcasts:
                add(f"{node} @ * {wire.text(message)}")
            for decision in output.decisions:
                add(f"{node} : {_decision(decision)}")
        if len(self._lines) > BATCH:
            self.flush()

    def flush(self) -> None:
        if self._lines:
            if self._kept is not None:
                self._kept.extend(self._lines)
            self._lines.append("")
            self._hash.update("\n".join(self._lines).encode())
            self._lines.clear()

    def digest(self) -> str:
        """Return the digest of all lines so far, as 32 hex digits."""
        self.flush()
        return self._hash.hexdigest()

    @property
    def lines(self) -> list[str]:
        """Every line so far. Only a trace that keeps its lines has them."""
        assert self._kept is not None, "this trace keeps a digest alone"
        self.flush()
        return self._kept


class NoTrace(Trace):
    """A trace that records nothing. It saves a tenth of the time when only the verdict matters."""

    def step(self, node: str, given: inputs.Input, output: effects.Effects) -> None:
        del node, given, output
        self._lines.clear()

    def digest(self) -> str:
        return ""


def first_divergence(left: Iterable[str], right: Iterable[str], context: int = 3) -> str | None:
    """Return a text that shows where two traces first differ, or None if they are the same. The
    text has the last ``context`` common lines, and then the first different line of each trace."""
    common = deque[str](maxlen=context)
    for number, (own_line, other) in enumerate(zip_longest(left, right), 1):
        if own_line != other:
            shown = [f"  {line}" for line in common]
            ended = "(the trace ends here)"
            first, second = (ended if line is None else line for line in (own_line, other))
            return "\n".join(
                [f"the traces diverge at line {number}:", *shown, f"- {first}", f"+ {second}"]
            )
        assert own_line is not None
        common.append(own_line)
    return None
