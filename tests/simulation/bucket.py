"""The bucket, as obstore's client shows it. Other work runs during each request."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, Literal

from tests.simulation.scheduling import block

Fault = Literal["", "down", "slow", "flaky"]
"""A ``flaky`` bucket fails a fifth of the requests, half of them after they have taken effect."""


class Bucket:
    """``now`` returns the true time in Unix seconds, and ``trace`` gets each request."""

    def __init__(
        self, now: Callable[[], float], chance: random.Random, trace: Callable[..., None]
    ) -> None:
        self.objects: dict[str, tuple[bytes, datetime]] = {}
        self.fault: Fault = ""
        self.rejects_segments = False
        self.requests = 0
        self.now = now
        self._chance = chance
        self._trace = trace

    def serve(self, request: str, work: Callable[[], Any]) -> Any:
        """Run a node's request, with the present latency and faults."""
        self.requests += 1
        self._trace("bucket", request)
        block(self._chance.random() * (3 if self.fault == "slow" else 0.004))
        failure = self._chance.random() if self.fault == "flaky" else 1
        if self.fault == "down" or failure < 0.1:
            raise OSError("the bucket does not respond")
        result = work()
        if failure < 0.2:
            raise OSError("the bucket's response is lost")
        return result


class Client:
    """A node's client. That of a check is ``direct``: it takes no time, and has no faults."""

    def __init__(self, bucket: Bucket, *, direct: bool = False) -> None:
        self._bucket = bucket
        self._objects = bucket.objects
        self._serve = (lambda _request, work: work()) if direct else bucket.serve

    def put(self, path: str, data: bytes, **_: object) -> dict[str, None]:
        def store() -> None:
            if self._bucket.rejects_segments and "/db/" in path:
                raise OSError("the bucket rejects this segment")
            self._objects[path] = data, datetime.fromtimestamp(self._bucket.now(), UTC)

        self._serve(f"put {path} {len(data)}", store)
        return {"version": None}

    def get(self, path: str, options: dict[str, tuple[int, int]]) -> SimpleNamespace:
        def read() -> bytes:
            if path not in self._objects:
                raise FileNotFoundError(path)
            return self._objects[path][0][slice(*options["range"])]

        data = self._serve(f"get {path}", read)
        return SimpleNamespace(stream=lambda _size: [data])

    def delete(self, path: str) -> None:
        self._serve(f"delete {path}", lambda: self._objects.pop(path, None))

    def list(self, folder: str, **_: object) -> Iterator[Sequence[dict[str, Any]]]:
        def below() -> list[dict[str, Any]]:
            return [
                {"path": path, "size": len(data), "last_modified": time}
                for path, (data, time) in sorted(self._objects.items())
                if path.startswith(f"{folder}/")
            ]

        yield self._serve(f"list {folder}", below)
