"""The retention of history on a real node."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from runtime.common.machine.directories import Directories
from runtime.node.history.directory import History
from tests.cli.command import answer, torpor
from tests.launcher import APP, event, single_node
from tests.node.history.bucket.backups import (
    eventually,
    fill,
    opened,
    settings,
    sleep,
    until_backed_up,
)
from tests.waits import inspected

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_forked_or_restored_database_first_starts_after_its_origin_has_expired(
    tmp_path: Path,
) -> None:
    """Neither database runs before history has compacted its origin into a checkpoint of its own."""
    names = ("fork", "users")
    async with single_node(tmp_path, history={"keep": "5s"}) as node:
        await fill(node, "users", 1)
        await answer(node, "bookmark", f"{APP}/users", "one")
        await fill(node, "users", 2)
        await sleep([node], "users")
        await answer(node, "fork", f"{APP}/users", f"{APP}/fork", "--at", "one")
        await answer(node, "restore", f"{APP}/users", "--at", "one")
        await answer(node, "bookmark", f"{APP}/users", "one", "--delete")
        views = [await inspected(node, name) for name in names]
        histories = [History(Directories(node.data).histories / v["incarnation"]) for v in views]

        async def expired() -> bool:
            timelines = [history.timeline() for history in histories]
            links = [timeline.link(timeline.generations()[-1]) for timeline in timelines]
            return not any(
                link is None or timeline.holds(link.origin)
                for timeline, link in zip(timelines, links, strict=True)
            )

        await eventually(expired)
        node.process.terminate()
        await node.ended()
        code, said = await torpor(node, "extract", str(node.data), str(tmp_path / "out"))
        assert code == 0, said
        await node.start()
        for name in names:
            with closing(sqlite3.connect(tmp_path / "out" / APP / f"{name}.sqlite")) as file:
                assert file.execute("SELECT n FROM t").fetchall() == [(1,)]
            await fill(node, name, 3)
            assert await node.rows(name, "SELECT n FROM t") == [{"n": 1}, {"n": 3}]


@pytest.mark.long
async def test_position_that_only_a_bookmark_keeps_can_be_read_forked_and_restored(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, history={"keep": "5s"}) as node, node.client() as client:

        async def post(path: str, **body: str) -> httpx.Response:
            return await client.post(f"/v1/database/{path}", json={"database": "users"} | body)

        await fill(node, "users", 1)
        kept = (await post("bookmark", name="one")).json()["position"]
        await fill(node, "users", 2)
        later = (await post("bookmark", name="two")).json()["position"]
        await post("delete-bookmark", name="two")
        await fill(node, "users", 3)
        await sleep([node], "users")

        async def has_expired() -> bool:
            return (await post("query", sql="SELECT 1", at=later)).status_code == 404

        await eventually(has_expired)
        assert (await post("query", sql="SELECT n FROM t", at=kept)).json()["items"] == [{"n": 1}]
        (await post("fork", name="fork", at=kept)).raise_for_status()
        (await post("restore", at=kept)).raise_for_status()
        for name in ("fork", "users"):
            assert await node.rows(name, "SELECT n FROM t") == [{"n": 1}]


@pytest.mark.parametrize(
    "state",
    [
        pytest.param("awake", marks=pytest.mark.long),
        "hibernating",
        pytest.param("evicted", marks=pytest.mark.long),
    ],
)
async def test_only_the_present_is_left_on_the_disk_and_in_the_bucket_after_the_retention(
    tmp_path: Path, state: str
) -> None:
    """A database that hibernates has a base with the deleted row, and a child without it."""
    (url := tmp_path / "bucket").mkdir()
    more = {"keep": "10s", "evict_after": "2s"} if state == "evicted" else {"keep": "5s"}
    history = settings(tmp_path, str(url), **more)
    async with single_node(tmp_path, history=history, hibernation_timeout="1h") as node:
        await fill(node, "users", 1, 2)
        for sql in ("CREATE TABLE b AS SELECT randomblob(200000)", "DELETE FROM t WHERE n = 1"):
            await node.execute("users", sql)
            if state != "awake":
                await sleep([node], "users")
        incarnation = (await inspected(node, "users"))["incarnation"]
        own = History(Directories(node.data).histories / incarnation)
        await until_backed_up(tmp_path, str(url), users=[2])
        prefix = opened(tmp_path, str(url))
        if state == "evicted":
            await node.until(event("files evicted"))

        async def expired() -> bool:
            disk, bucket = (
                [segment.kind for segment in place if not segment.empty]
                for place in (own.segments(), prefix.listing(incarnation))
            )
            on_disk = [] if state == "evicted" else ["checkpoint"]
            return (disk, bucket) == (on_disk, ["checkpoint"]) and not prefix.journal()

        await eventually(expired)
        await until_backed_up(tmp_path, str(url), users=[2])
        await fill(node, "users", 3)
        await until_backed_up(tmp_path, str(url), users=[2, 3])
