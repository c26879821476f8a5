"""``torpor drop --erase`` leaves no byte of a tenant on any disk."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio
import zstandard

from runtime.machine.directories import matching
from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.launcher import APP, Node, cluster, merged
from tests.waits import until_down
from torpor import AsyncAdmin

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = f"{APP}/users"


def plain(data: bytes) -> Iterator[bytes]:
    """The bytes, and each Zstandard frame in them: histories are compressed."""
    yield data
    for frame in re.finditer(re.escape(zstandard.FRAME_HEADER), data):
        with suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(data[frame.start() :])


def holders(nodes: list[Node], secret: str) -> list[Node]:
    def has(file: Path) -> bool:
        try:
            return file.is_file() and any(secret.encode() in it for it in plain(file.read_bytes()))
        except FileNotFoundError:
            return False

    return [node for node in nodes if any(map(has, matching(node.data, "**/*")))]


async def until(holds: Callable[[], bool]) -> None:
    with trio.fail_after(60):
        while not holds():  # noqa: ASYNC110 (other processes change the files)
            await trio.sleep(0.1)


async def test_F425_an_erased_database_is_on_no_disk_even_of_a_node_that_was_down(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="1h") as nodes:
        first, second, down = nodes
        await first.execute("other", "CREATE TABLE t AS SELECT 'secret-of-another'")
        await answer(first, "drop", f"{APP}/other", "--yes")
        for n in (1, 2):
            await first.execute("users", f"CREATE TABLE t AS SELECT {n} AS n, 'tenant-{n}-secret'")
            await until(lambda n=n: holders(nodes, f"tenant-{n}-secret") == nodes)
            if n == 2:
                await answer(first, "fork", NAME, f"{APP}/early", "--at", "1.1")
            else:
                await answer(first, "drop", NAME, "--yes")
        await die(down)
        await until_down(first, down)
        assert down in holders(nodes, "tenant-2-secret")
        assert first in holders(nodes, "tenant-1-secret")

        code, text = await torpor(first, "drop", NAME, "--erase", "--yes")
        assert (code, "not erased yet" in text, f"{APP}/early began" in text) == (1, True, True), (
            text
        )
        assert "erase the forks too" in text
        assert holders(nodes, "tenant-1-secret") + holders(nodes, "tenant-2-secret") == [down, down]
        assert f"{NAME} is not erased yet" in (await torpor(second, "status"))[1]
        await second.execute("users", "CREATE TABLE t AS SELECT 3 AS n")

        await die(first)  # the node that took the order is not needed
        at = len(down.lines)
        await down.start()
        await down.until(merged, since=at)
        await until(lambda: not any(holders(nodes, f"tenant-{n}-secret") for n in (1, 2)))
        await first.start()
        async with AsyncAdmin([second.gateway], second.key) as admin:
            with trio.fail_after(60):
                while not (await admin.erase("users")).done:  # noqa: ASYNC110 (as a client does)
                    await trio.sleep(0.2)
        assert await second.rows("users", "SELECT n FROM t") == [{"n": 3}]
        assert holders(nodes, "secret-of-another")
