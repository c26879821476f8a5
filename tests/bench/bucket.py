"""``python -m tests.bench bucket``: how long a write takes to reach the bucket, and what idle
databases cost there. Three nodes use SeaweedFS.

The lag is measured from outside: from a write's acknowledgement until a reader of the bucket has
seen it in the journal. So it includes up to one poll."""

from __future__ import annotations

import os
import re
import secrets
import statistics
import time
from pathlib import Path
from typing import Final
from unittest import mock

import trio
from rich.console import Console

from runtime.history import commands
from runtime.history.bucket import backup
from runtime.history.bucket.encryption import Secret
from runtime.history.bucket.objects import Objects
from runtime.history.bucket.prefix import Prefix
from tests.bench.cluster import Measured, eventually, measured, name_of, until
from tests.bench.figures import Figure, Objective
from tests.bucket.seaweed import seaweed

DATABASES: Final = 5
_MARK: Final = re.compile(rb"mark-[0-9a-f]{16}")
_POLL_S: Final = 0.05
_WITHIN: Final = 60.0


async def bucket(directory: Path, seconds: int, console: Console) -> list[Figure]:
    """Write for ``seconds``, and then be idle as long. Raises :class:`BenchFailed`."""
    file, secret = directory / "history.secret", Secret(secrets.token_bytes(32))
    file.touch(0o600)
    file.write_text(secret.key.hex())
    (directory / "s3").mkdir()
    with seaweed(directory / "s3") as server, mock.patch.dict(os.environ, server.environment):
        history = {"url": server.url, "secret_file": str(file)}
        async with measured(
            directory, 3, replicas=3, hibernation_timeout="0", history=history
        ) as ours:
            for number in range(DATABASES):
                await ours.created(number, console)
                await ours.timed(0, "exec", name_of(number), "CREATE TABLE marks (mark)")
            objects = Objects(server.url, "", secret)
            await until(lambda: bool(objects.clusters()), _WITHIN, "the bucket stays empty")
            await _requests(ours)
            with console.status("writing"):
                before = await _requests(ours)
                lags = await _lags(ours, backup.locate(server.url, secret).open(), seconds)
                busy = await _requests(ours) - before
            with console.status("idle"):
                await ours.put_to_sleep(name_of(0), _WITHIN)
                before = await _requests(ours)
                await trio.sleep(seconds)
                idle = await _requests(ours) - before
    p99 = statistics.quantiles(lags, n=100, method="inclusive")[-1]
    return [
        Figure("lag_p50", statistics.median(lags), "s", note=f"{len(lags)} writes"),
        Figure("lag_p99", p99, "s", objective=Objective(most=2)),
        Figure("requests_while_writing", busy / seconds, "/s", note="of all three nodes"),
        Figure("requests_when_idle", idle, "", objective=Objective(most=0, binding=True)),
    ]


async def _requests(ours: Measured) -> int:
    """Those of all nodes so far, once there has been none for two seconds."""
    counts: list[int] = []

    async def settled() -> bool:
        counts.append(sum(one["bucket"]["requests"] for one in await ours.rpc_all("status")))
        return counts[-5:] == [counts[-1]] * 5

    await eventually(settled, _WITHIN, "the nodes do not stop using the bucket", 0.5)
    return counts[-1]


async def _lags(ours: Measured, prefix: Prefix, seconds: int) -> list[float]:
    acknowledged: dict[str, float] = {}
    seen: dict[str, float] = {}
    read = {*prefix.journal()}

    def poll() -> None:
        new = {*prefix.journal()} - read
        read.update(new)
        for _, entry in prefix.batches(new):
            for write in (write for one in entry.ranges for write in one.writes):
                for mark in _MARK.findall(b"".join(commands.request(write.command).statements)):
                    seen.setdefault(mark.decode(), time.monotonic())

    async def watch() -> None:
        while True:
            await trio.to_thread.run_sync(poll)
            await trio.sleep(_POLL_S)

    async def write(number: int) -> None:
        while time.monotonic() < end:
            mark = f"mark-{secrets.token_hex(8)}"
            sql = f"INSERT INTO marks VALUES ('{mark}')"
            await ours.timed(number % 3, "exec", name_of(number), sql)
            acknowledged[mark] = time.monotonic()
            await trio.sleep(_POLL_S)

    end = time.monotonic() + seconds
    async with trio.open_nursery() as watching:
        watching.start_soon(watch)
        async with trio.open_nursery() as writing:
            for number in range(DATABASES):
                writing.start_soon(write, number)
        await until(lambda: seen.keys() >= acknowledged.keys(), _WITHIN, "the bucket lacks writes")
        watching.cancel_scope.cancel()
    return [max(0.0, seen[mark] - at) for mark, at in acknowledged.items()]
