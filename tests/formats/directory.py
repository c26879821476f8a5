"""A small data directory with one of each thing that a node stores, and its bucket."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import SpawnedNode, sections, spawned, write_settings
from runtime.node.history import commands, segment
from torpor import AsyncClient

ARCHIVE: Final = "node.tar.gz"
APP: Final = "shop"
ROWS: Final = [(1, "Ada", 1.5, b"\x00\xff"), (2, "Grüße", None, b"")]
"""What ``asleep`` and ``awake`` have. ``fork``, ``dropped`` and the bookmark have the first."""
SELECT: Final = "SELECT * FROM t ORDER BY id"
BOOKMARK: Final = "first"


def configured(place: Path) -> Path:
    """The settings of a node on ``place/data``, with ``place/bucket``. History lasts ten years."""
    settings = sections(place, {}, hibernation_timeout="0", log=place / "node.log")
    settings["node"]["name"] = "fixture"
    settings["recorder"] = {"enabled": False}
    settings["history"] = {
        "keep": "3650d",
        "url": str(place / "bucket"),
        "secret_file": str(place / "history.secret"),
    }
    return write_settings(place / "node.yaml", settings)


def running(place: Path, *arguments: str) -> AbstractAsyncContextManager[SpawnedNode]:
    return spawned(configured(place), *arguments, data=place / "data", stderr=None)


async def make(place: Path, into: Path) -> None:
    """Run a node in the new directory ``place``. Write the archive and a segment ``into``."""
    (place / "bucket").mkdir(parents=True)
    (place / "history.secret").touch(0o600)
    (place / "history.secret").write_text(secrets.token_hex(32))
    async with running(place, "--found") as node:
        key = (await node_rpc(node, "key create", app=APP, scope="admin"))["key"]
        await node_rpc(node, "app set", app=APP, databases=77)
        async with AsyncClient(APP, [node.gateway], key) as client:
            for name in ("asleep", "awake", "dropped"):
                database = client.database(name)
                await database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, c)")
                await database.execute("INSERT INTO t VALUES (?, ?, ?, ?)", ROWS[0])
                if name != "dropped":
                    await database.bookmark(BOOKMARK)
                    sql = "INSERT INTO t VALUES (?, ?, ?, ?)"
                    await database.execute(sql, ROWS[1], idempotency_key=True)
            await client.database("asleep").fork("fork", at=BOOKMARK)
            await client.database("dropped").drop()
        await node_rpc(node, "sleep", app=APP, name="asleep")
        with trio.fail_after(60):
            while not await _settled(node):  # noqa: ASYNC110
                await trio.sleep(0.1)
    _pack(place, key, into)


def _pack(place: Path, key: str, into: Path) -> None:
    (place / "key").write_text(key)
    (place / "data" / "identity" / "gateway.pem").unlink()  # it expires, and is made anew
    names = ("data", "bucket", "history.secret", "key")
    subprocess.run(
        ["tar", "-czf", into / ARCHIVE, "--numeric-owner", *names], cwd=place, check=True
    )
    largest = max(place.glob("data/.history/*/*.writes"), key=lambda path: path.stat().st_size)
    shutil.copy(largest, into)
    (into / "segment.json").write_text(json.dumps(statements(largest), indent=1) + "\n")


async def _settled(node: SpawnedNode) -> bool:
    (asleep,) = await node_rpc(node, "inspect", app=APP, name="asleep")
    bucket = (await node_rpc(node, "status"))["bucket"]
    return asleep["seal"] is not None and bucket["lag_seconds"] == 0


def statements(path: Path) -> list[list[object]]:
    """Index, time and the clients' statements of each Raft batch in a segment."""
    return [
        [
            write.index,
            write.time,
            [description["sql"] for description in commands.descriptions(write.command)],
        ]
        for write in segment.read_entries(path)
    ]


def unpack(release: Path, place: Path) -> str:
    """Extract a release's archive into ``place``. Returns its API key."""
    subprocess.run(["tar", "-xzf", release / ARCHIVE, "--no-same-owner"], cwd=place, check=True)
    return (place / "key").read_text()
