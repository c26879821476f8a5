"""``python -m tests.bench bucket``: the recovery from a disaster, through a distant bucket.

The bucket is SeaweedFS behind :mod:`tests.node.history.bucket.cloud`. A *far* one answers after
100 ms, and one request in twenty with 503. A *slow* one is also behind a link of 20 Mbit/s in each
direction. Small tenants are clones (:mod:`tests.bench.clones`), and the journal is filled with
copies of the objects that real nodes have written."""

from __future__ import annotations

import itertools
import os
import sqlite3
import sys
import time
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import trio
from attrs import frozen
from obstore.store import S3Store

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.history.bucket.overlap import AT_ONCE
from tests.bench import clones
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import eventually, run_torpor
from tests.launcher import APP, Node, cluster, is_live, joining, merged, single_node
from tests.node.history.bucket import backups
from tests.node.history.bucket.seaweed import Seaweed, seaweed

CASES: Final = ("restore", "recover", "large", "killed")
_TENANTS: Final = {"restore": 1_000, "recover": 200}
_JOURNAL_OBJECTS: Final = 2_000
_LINK_RATE: Final = 20e6 / 8
_LINK_TIME: Final = Objective(most=1.3, of="ratio")
_WITHIN_S: Final = 600.0


@frozen
class _Bench:
    directory: Path
    server: Seaweed

    def _set_cloud(self, *, far: bool, slow: bool = False) -> None:
        cloud = self.server.cloud
        cloud.reset(latency=0.1 * far, throttled=0.05 * far)
        cloud.up.rate = cloud.down.rate = _LINK_RATE * slow

    def _store(self, name: str) -> S3Store:
        return S3Store.from_url(self._url(name), client_options={"allow_http": True})

    def _url(self, name: str) -> str:
        return f"{self.server.url}/{name}"

    def _objects(self, name: str) -> dict[str, int]:
        """Return the size of each object, by its path."""
        listing = self._store(name).list().collect()  # pyright: ignore[reportUnknownMemberType]
        return {listed["path"]: listed["size"] for listed in listing}

    def _size(self, name: str) -> int:
        return sum(self._objects(name).values())

    def _download(self, name: str) -> float:
        """Return the seconds in which plain parallel requests download all objects."""
        store = self._store(name)

        def download(path: str) -> None:
            store.get(path).bytes()

        began = time.perf_counter()
        with ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(download, self._objects(name)))
        return time.perf_counter() - began

    async def _fleet(self, name: str, tenants: int, journal_objects: int) -> list[Node]:
        """Return three stopped nodes with hibernating tenants, whose backup is under ``name``."""
        (local := self.directory / name / "bucket").mkdir(parents=True)
        history = backups.settings(self.directory, str(local))
        async with cluster(local.parent, history=history, replayed=False) as nodes:
            await backups.fill(nodes[0], clones.MODEL, 1, 2)
            await backups.sleep(nodes, clones.MODEL)
            await backups.fill(nodes[0], "busy", *range(100))
            await backups.sleep(nodes, "busy")
            await backups.until_backed_up(
                self.directory, str(local), model=[1, 2], busy=[*range(100)]
            )
            for node in nodes:
                await node.stop()
        prefix = backups.opened(self.directory, str(local))
        journal = [(stored.stem, prefix.objects.read(stored)) for stored in prefix.journal()]
        cloned = [clones.clone(node.data, tenants - 2, clones.copy_with_history) for node in nodes]
        clones.clone_backup(prefix, [node.data for node in nodes], cloned[0])
        for stem, contents in itertools.islice(itertools.cycle(journal), journal_objects):
            prefix.objects.put(f"journal/{stem}", [contents])
        self._set_cloud(far=False)
        store = self._store(name)
        files = [path for path in local.rglob("*") if path.is_file()]
        prefix.objects.run_all(lambda path: store.put(str(path.relative_to(local)), path), files)
        return nodes

    def _init(self, name: str, into: str) -> list[str]:
        """Return the command that restores the backup ``name`` into a new data directory."""
        return [
            *(sys.executable, "-m", "torpor", f"--data-dir={self.directory / into}"),
            *("init", "--no-start", "--address=127.0.0.1"),
            *(f"--from={self._url(name)}", f"--bucket={self._url(into)}"),
            f"--secret-file={self.directory / 'history.secret'}",
        ]

    async def _timed_init(self, name: str, into: str) -> float:
        began = time.perf_counter()
        done = await trio.run_process(self._init(name, into), capture_stdout=True, check=False)
        if done.returncode:
            raise BenchFailed(f"torpor init --from ended with {done.returncode}")
        return time.perf_counter() - began

    async def restore(self) -> list[Figure]:
        await self._fleet("fleet", _TENANTS["restore"], 0)
        seconds: list[tuple[float, float]] = []
        for far in (False, True):
            self._set_cloud(far=far)
            seconds.append((await self._timed_init("fleet", f"new-{far}"), self._download("fleet")))
        return _near_and_far("init --from", *seconds)

    async def recover(self) -> list[Figure]:
        return _near_and_far("recover --all", *[await self._recover(far) for far in (False, True)])

    async def _recover(self, far: bool) -> tuple[float, float]:
        name = f"lost-{far}"
        survivor, *lost = await self._fleet(name, _TENANTS["recover"], _JOURNAL_OBJECTS)
        history = backups.settings(self.directory, self._url(name), lag="1s")
        survivor.configure(history=history)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(survivor.close)
            await survivor.start()
            for node in lost:
                await node_rpc(survivor, "retire", peer=node.peer)
            for node in lost:
                place = node.directory.with_suffix(".new")
                options: dict[str, Any] = {"history": history, **joining(survivor)}
                joined = single_node(place, found=False, **options)
                new = await stack.enter_async_context(joined)
                await survivor.until(is_live(new))
                await new.until(merged)
            await trio.sleep(20)  # Each node checks the backup after its start.
            self._set_cloud(far=far)
            download_s = self._download(name)
            began = time.perf_counter()
            await run_torpor(("recover", "--all", "--yes"), f"--data-dir={survivor.data}")
            seconds = time.perf_counter() - began
            if await survivor.rows(clones.name_of_clone(1), backups.ROWS) != [{"n": 1}, {"n": 2}]:
                raise BenchFailed("a recovered tenant has other rows")
        return seconds, download_s

    async def _imported(self, name: str, tenants: int, megabytes: int, *, slow: bool) -> float:
        """Import tenants of random bytes, and return the seconds of their backup."""
        with closing(sqlite3.connect(file := self.directory / f"{name}.sqlite")) as plain, plain:
            plain.execute("CREATE TABLE t (n)")
            plain.executemany("INSERT INTO t VALUES (randomblob(100000))", [()] * 10 * megabytes)
        history = backups.settings(self.directory, self._url(name), lag="1s")
        async with single_node(self.directory / name) as node:
            for number in range(tenants):
                await run_torpor(("import", file, f"{APP}/t{number}"), f"--data-dir={node.data}")
                await backups.sleep([node], f"t{number}")
            await node.stop()
            node.configure(history=history)
            self._set_cloud(far=slow, slow=slow)
            began = time.perf_counter()
            await node.start()

            async def is_backed_up() -> bool:
                has_all = self.server.cloud.up.carried > tenants * megabytes * 1e6
                return has_all and (await node_rpc(node, "status"))["bucket"]["lag_seconds"] == 0

            await eventually(is_backed_up, _WITHIN_S, "the backup is behind", 0.5)
            return time.perf_counter() - began

    async def large(self) -> list[Figure]:
        backup_s = await self._imported("large", 1, 200, slow=True)
        link_s = self._size("large") / _LINK_RATE
        restore_s = await self._timed_init("large", "large-new")
        return [
            Figure("backup of 200 MB, slow", backup_s, "s", link_s, _LINK_TIME),
            Figure("init --from of 200 MB, slow", restore_s, "s", link_s, _LINK_TIME),
        ]

    async def killed(self) -> list[Figure]:
        await self._imported("eight", 8, 12, slow=False)
        size = self._size("eight")
        cloud = self.server.cloud
        self._set_cloud(far=True, slow=True)
        process = await trio.lowlevel.open_process(self._init("eight", "eight-new"))
        while cloud.up.carried < size / 2 and process.returncode is None:  # noqa: ASYNC110
            await trio.sleep(0.05)
        process.kill()
        await process.wait()
        await trio.sleep(3)  # The link still carries what the kernel had buffered.
        self._set_cloud(far=True, slow=True)
        await self._timed_init("eight", "eight-new")
        share = 100 * max(cloud.up.carried, cloud.down.carried) / size
        name = "second run of a killed init --from, of the backup"
        return [Figure(name, share, "%", objective=Objective(most=60))]


def _near_and_far(name: str, near: tuple[float, float], far: tuple[float, float]) -> list[Figure]:
    """Each pair has the seconds of the operation, and those of plain downloads."""
    allowed = Objective(most=round(2 * near[0] + 30))
    return [
        Figure(f"{name}, near", near[0], "s", near[1]),
        Figure(f"{name}, far", far[0], "s", far[1], allowed),
    ]


async def bucket(directory: Path, cases: Collection[str]) -> list[Figure]:
    (directory / "s3").mkdir()
    with seaweed(directory / "s3") as server, patch.dict(os.environ, server.environment):
        bench = _Bench(directory, server)
        return [figure for case in cases for figure in await getattr(bench, case)()]
