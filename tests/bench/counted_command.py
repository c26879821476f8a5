"""Runs a ``torpor`` command that uses the bucket without a node, for :mod:`tests.bench.scale`.

The arguments are those of the command. The last line of the output is a JSON object with the
command's CPU time and its requests to the bucket, which no node's metrics include."""

from __future__ import annotations

import json
import sys
import time
from typing import Any

from runtime.node.history.bucket.objects import Objects
from torpor.cli.main import main as torpor


def main() -> None:
    clients: list[Objects] = []
    initialize = Objects.__init__

    def remember(self: Objects, *arguments: Any, **options: Any) -> None:
        initialize(self, *arguments, **options)
        clients.append(self)

    Objects.__init__ = remember
    torpor(sys.argv[1:], standalone_mode=False)
    requests = sum(client.requests.total() for client in clients)
    counts = {"cpu_s": time.process_time(), "bucket_requests": requests}
    sys.stdout.write(f"\n{json.dumps(counts)}\n")


if __name__ == "__main__":
    main()
