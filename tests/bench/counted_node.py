"""Runs a node that counts its own work, for :mod:`tests.bench.ledger`.

The arguments are the command line of an ordinary node. At each SIGUSR2, the node appends its counts
so far to :data:`FILE` beside its configuration file, as one line of JSON."""

from __future__ import annotations

import json
import runpy
import signal
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from runtime.common.machine.loading import lean

FILE: Final = "counts.jsonl"
COUNTED: Final = ("steps", "messages", "commits", "HTTP requests", "thread hops", "iterations")

_counts: Final = Counter[str]()


class _Iterations(trio.abc.Instrument):
    def before_io_wait(self, timeout: float) -> None:
        _counts["iterations"] += 1


def _count_calls(owner: Any, method: str, name: str) -> None:
    original = getattr(owner, method)

    def counted(*arguments: Any, **options: Any) -> Any:
        _counts[name] += 1
        return original(*arguments, **options)

    setattr(owner, method, counted)


def main() -> None:
    with lean():
        from protocol.node import Node
        from runtime.common.machine import threads
        from runtime.node.network.inbox import Inbox
        from runtime.node.rqlited.http import RqliteHttp
        from runtime.node.store import Store

    _count_calls(Node, "step", "steps")
    _count_calls(Inbox, "message", "messages")
    _count_calls(Store, "commit", "commits")
    _count_calls(RqliteHttp, "request", "HTTP requests")
    _count_calls(threads, "run", "thread hops")
    trio.run = partial(trio.run, instruments=[_Iterations()])

    sys.argv = sys.argv[sys.argv.index("runtime.node") :]
    path = Path(sys.argv[sys.argv.index("--config") + 1]).with_name(FILE)

    def report(*_signal: object) -> None:
        with path.open("a") as file:
            file.write(json.dumps(_counts) + "\n")

    signal.signal(signal.SIGUSR2, report)
    runpy.run_module("runtime.node", run_name="__main__")


if __name__ == "__main__":
    main()
