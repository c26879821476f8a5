"""Checks a history for linearizability with porcupine, so that the judge is not our own code
(decision 0033).

``linearizable/`` has the Go program around it, with the model. It is built for each run, and
``go.sum`` pins porcupine by its hash.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import attrs
from attrs import evolve, frozen

from tests.harness.chaos.history import Operation, Read, Write

SOURCES: Final = Path(__file__).with_name("linearizable")
SHRINK_TIMEOUT: Final = 60.0


class CheckerMissing(Exception):
    """The checker cannot be built. The text is one line."""


@frozen
class Checker:
    program: Path

    def verdicts(self, objects: Mapping[str, Sequence[Operation]]) -> dict[str, str]:
        """``Ok``, ``Illegal`` or ``Unknown`` for each object."""
        lines = "\n".join(json.dumps(_plain(one)) for its in objects.values() for one in its)
        done = subprocess.run(
            [self.program], input=lines, stdout=subprocess.PIPE, text=True, check=True
        )
        verdicts = [line.partition("\t") for line in done.stdout.splitlines()]
        return dict.fromkeys(objects, "Ok") | {name: verdict for verdict, _, name in verdicts}

    def shortest(self, operations: Sequence[Operation]) -> list[Operation]:
        """Shrink an illegal history to a small part that is still illegal, within
        :data:`SHRINK_TIMEOUT`."""
        name, until = operations[0].object, time.monotonic() + SHRINK_TIMEOUT
        left, size = list(operations), max(1, len(operations) // 2)
        while True:
            before, at = len(left), 0
            while at < len(left) and time.monotonic() < until:
                fewer = without(left, left[at : at + size])
                if self.verdicts({name: fewer})[name] == "Illegal":
                    left = fewer
                else:
                    at += size
            if (size == 1 and len(left) == before) or time.monotonic() >= until:
                return left
            size = max(1, size // 2)


def without(operations: Sequence[Operation], some: Sequence[Operation]) -> list[Operation]:
    """Remove operations, and their effects from what the others saw. A legal history stays legal."""
    out = {id(one) for one in some}
    writes = [one.did for one in some if isinstance(one.did, Write)]
    return [_unseen(one, writes) for one in operations if id(one) not in out]


def _unseen(operation: Operation, writes: Sequence[Write]) -> Operation:
    did = operation.did
    if isinstance(did, Write):
        earlier = sum(0 < one.position < did.position for one in writes)
        return evolve(operation, did=evolve(did, position=did.position - earlier))
    if did.values is None:
        seen = [one for one in writes if 0 < one.position <= did.count]
    else:
        seen = [one for one in writes if one.value in did.values]
    removed = {one.value for one in seen}
    values = None if did.values is None else tuple(one for one in did.values if one not in removed)
    balances = did.balances
    if balances is not None:
        before = list(balances)
        for one in seen:
            before[one.source] += one.amount
            before[one.target] -= one.amount
        balances = tuple(before)
    return evolve(operation, did=Read(did.count - len(seen), values, balances))


def _plain(operation: Operation) -> dict[str, Any]:
    plain = attrs.asdict(operation)
    return plain | plain.pop("did")


def build(directory: Path) -> Checker:
    """Raises :class:`CheckerMissing`."""
    beside = Path(sys.executable).with_name("go")
    go = str(beside) if beside.exists() else shutil.which("go")
    if go is None:
        raise CheckerMissing("the checker needs Go: make dev installs it")
    program = directory / "linearizable"
    done = subprocess.run(
        [go, "build", "-o", program, "."],
        cwd=SOURCES,
        env=os.environ | {"GOTOOLCHAIN": "local", "GOFLAGS": "-mod=readonly -buildvcs=false"},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise CheckerMissing(f"the checker cannot be built: {' '.join(done.stderr.split())}")
    return Checker(program)
