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
"""How many lines are collected before they are hashed together. That is faster than hashing each
line, because each call of the hash has a fixed cost."""


def _formatter(kind: type, name: str) -> Callable[[Any], str]:
    """Return a function that formats an instance of the attrs class ``kind`` as ``name(field, …)``
    for the trace. It is compiled to a single f-string, because it runs for every input and effect
    of a run."""
    fields = ", ".join(f"{{v.{field.name}!r}}" for field in attrs.fields(kind))
    # ``eval`` is safe here, because all names come from our own classes.
    return cast("Callable[[Any], str]", eval(f"lambda v: f'{name}({fields})'"))


def _formatters(kinds: Iterable[type]) -> dict[type, Callable[[Any], str]]:
    return {kind: _formatter(kind, kind.__name__) for kind in kinds}


INPUTS: Final = _formatters(inputs.Input.__args__)
INPUTS[inputs.Received] = lambda v: f"Received({v.now}, {v.sender!r}, {wire.text(v.message)})"
ACTIONS: Final = _formatters(effects.Action.__args__)
_format_write = _formatter(effects.Write, "")
_format_decision = _formatter(effects.Decision, "")


class Trace:
    """Receives the lines of a run's trace, and computes their digest. The lines themselves are kept
    only with ``keep``, because a run has millions."""

    def __init__(self, keep: bool = False) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._lines: list[str] = []
        self.note: Callable[[str], None] = self._lines.append
        """A function that adds one line to the trace, for an event outside the engines, such as a
        fault or the end of a query."""
        self._kept: list[str] | None = [] if keep else None

    def step(self, node: str, given: inputs.Input, output: effects.Effects) -> None:
        """Add the lines for one step of a node's engine: its input, and then its writes, actions,
        messages and decisions."""
        add = self.note
        add(f"{node} > {INPUTS[type(given)](given)}")
        if output is not effects.NOTHING:
            for write in output.writes:
                add(f"{node} = {_format_write(write)}")
            for action in output.actions:
                add(f"{node} ! {ACTIONS[type(action)](action)}")
            for send in output.sends:
                add(f"{node} @ {send.to} {wire.text(send.message)}")
            for message in output.broadcasts:
                add(f"{node} @ * {wire.text(message)}")
            for decision in output.decisions:
                add(f"{node} : {_format_decision(decision)}")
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
        """All lines of the trace so far. The trace must have been created with ``keep``."""
        assert self._kept is not None, "this trace has only a digest; create it with keep=True"
        self.flush()
        return self._kept


class NoTrace(Trace):
    """A trace that records nothing and has no digest. It saves a tenth of a run's time, if the
    caller only needs to know whether the run passes."""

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
