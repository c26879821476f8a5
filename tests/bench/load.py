"""``python -m tests.bench.load``: the client of the benchmarks of queries. It is a
process of its own, so that neither the bench nor a node takes turns with it in one interpreter.
Every side gets its requests from the same code, and an unexpected response ends the
measurement.

On standard input one JSON object ``{"do": "turns" | "rate" | "flood", "sides": {name: Side}, …}``;
on standard output one JSON object:

- ``turns`` (``count``, ``warm``): one request at a time on one kept-alive connection for each side,
  the sides in turns: ``{name: [ms, …]}``
- ``rate`` (``seconds``, ``connections``): one side after the other, as many requests as its
  connections can do, twice in opposite order, so that neither has the warmer machine: ``{name:
  requests/s}``
- ``flood`` (``count``): so many requests at once, each on a connection of its own, to the one side:
  ``{name: [ms, …]}``
"""

from __future__ import annotations

import asyncio
import itertools
import sys
import time
from typing import Any, Final

import msgspec
import orjson
import uvloop
from attrs import define, frozen

from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import Attempt, Broken, NotSent

FRESH: Final = "<fresh>"
"""In a body: another number each time."""
_NUMBERS: Final = itertools.count(2)
_MOST_BYTES: Final = 1 << 20
_TIMEOUT_S: Final = 60.0


class _Wrong(Exception):
    """An answer that was not expected. One line."""


@frozen
class Side:
    """Where to send what; ``expect``: what the answer must hold."""

    url: str
    target: str
    body: str
    headers: str
    expect: str


@define
class _Requester:
    """One user of a client."""

    client: Upstream

    async def send(self, side: Side) -> float:
        """Milliseconds until it was answered."""
        body = side.body.replace(FRESH, str(next(_NUMBERS))).encode()
        began = time.perf_counter()
        response = await self.client.post(
            side.url, side.target, body, _MOST_BYTES, Attempt(), side.headers
        )
        took = (time.perf_counter() - began) * 1e3
        if response.status != 200 or side.expect.encode() not in response.body:
            excerpt = response.body[:300].decode(errors="replace")
            raise _Wrong(f"{side.target}: HTTP {response.status} {excerpt}")
        return took


async def turns(sides: dict[str, Side], count: int, warm: int) -> dict[str, list[float]]:
    requester = _Requester(Upstream(1))
    took: dict[str, list[float]] = {name: [] for name in sides}
    for _ in range(warm + count):
        for name, side in sides.items():
            took[name].append(await requester.send(side))
    return {name: each[warm:] for name, each in took.items()}


async def rate(sides: dict[str, Side], seconds: float, connections: int) -> dict[str, float]:
    done = dict.fromkeys(sides, 0)
    for name in (*sides, *reversed(sides)):
        client = Upstream(connections)
        until = time.perf_counter() + seconds / 2

        async def one(requester: _Requester, name: str = name, until: float = until) -> None:
            while time.perf_counter() < until:
                await requester.send(sides[name])
                done[name] += 1

        async with asyncio.TaskGroup() as tasks:
            for _ in range(connections):
                tasks.create_task(one(_Requester(client)))
    return {name: count / seconds for name, count in done.items()}


async def flood(sides: dict[str, Side], count: int) -> dict[str, list[float]]:
    ((name, side),) = sides.items()
    requester = _Requester(Upstream(count))
    return {name: await asyncio.gather(*(requester.send(side) for _ in range(count)))}


async def main(options: dict[str, Any]) -> int:
    do = {"turns": turns, "rate": rate, "flood": flood}[options.pop("do")]
    sides = msgspec.convert(options.pop("sides"), dict[str, Side])
    found: dict[str, Any] = {}
    failures: list[Exception] = []
    try:
        async with asyncio.timeout(_TIMEOUT_S + options.get("seconds", 0)):
            found = await do(sides, **options)
    except* (_Wrong, NotSent, Broken, TimeoutError) as failed:
        failures += failed.exceptions
    if failures:
        sys.stderr.write(f"{failures[0] or type(failures[0]).__name__}\n")
        return 1
    sys.stdout.buffer.write(orjson.dumps(found))
    return 0


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        sys.exit(runner.run(main(orjson.loads(sys.stdin.buffer.read()))))
