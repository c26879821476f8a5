"""Judges a history with porcupine, a checker for linearizability that others made (decision 0033).

The program around it is in ``linearizable/``. It is built when it is needed: its sources and the
version of porcupine, with its hash, are part of the project.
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

from tests.harness.history import Operation, Read, Write

SOURCES: Final = Path(__file__).with_name("linearizable")
PATIENCE: Final = 60.0
"""Seconds to look for the shortest part of a history that is wrong by itself."""


class CheckerMissing(Exception):
    """The checker cannot be built. The text is one line."""


@frozen
class Checker:
    program: Path

    def verdicts(self, objects: Mapping[str, Sequence[Operation]]) -> dict[str, str]:
        """``Ok``, ``Illegal`` or ``Unknown`` for each object."""
        lines = "\n".join(json.dumps(_plain(one)) for its in objects.values() for one in its)
        said = subprocess.run(
            [self.program], input=lines, stdout=subprocess.PIPE, text=True, check=True
        )
        told = [line.partition("\t") for line in said.stdout.splitlines()]
        return dict.fromkeys(objects, "Ok") | {name: verdict for verdict, _, name in told}

    def shortest(self, operations: Sequence[Operation]) -> list[Operation]:
        """The least of an object's history that is still wrong by itself, as far as it is found in
        :data:`PATIENCE`."""
        name, until = operations[0].object, time.monotonic() + PATIENCE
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
    """The same history as if some of its operations had never been. If it was right, it still is,
    since what a write has done also vanishes from what others saw."""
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
    gone = {one.value for one in seen}
    values = None if did.values is None else tuple(one for one in did.values if one not in gone)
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
