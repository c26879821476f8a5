"""Gives real nodes a bucket and rows, and reads what the bucket alone has of them."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages import outer
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.encryption import BucketError, Secret
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.directory import History
from runtime.sandbox.files.export import export
from tests.launcher import APP, Node
from tests.node.history.places import any_room
from tests.waits import until_asleep

ROWS = "SELECT n FROM t ORDER BY n"


async def eventually(holds: Callable[[], Awaitable[object]], within: float = 40.0) -> None:
    with trio.fail_after(within):
        while not await holds():  # noqa: ASYNC110 (other processes)
            await trio.sleep(0.1)


async def fill(node: Node, database: str, *values: object) -> None:
    await node.execute(database, "CREATE TABLE IF NOT EXISTS t (n)")
    for value in values:
        await node.execute(database, "INSERT INTO t VALUES (?)", [value])


async def sleep(nodes: list[Node], database: str) -> None:
    await node_rpc(nodes[0], "sleep", app=APP, name=database)
    await until_asleep(nodes, database)


def settings(directory: Path, url: str, **more: str) -> dict[str, str]:
    file = directory / "history.secret"
    if not file.exists():
        file.touch(0o600)
        file.write_text(secrets.token_hex(32))
    return {"url": url, "secret_file": str(file), "lag": "200ms", **more}


def opened(directory: Path, url: str) -> Prefix:
    return backup.locate(url, Secret.read(directory / "history.secret")).open()


def rows_of(file: Path) -> list[Any]:
    with closing(apsw.Connection(str(file))) as connection:
        has_table = connection.table_exists(None, "t")
        return [n for (n,) in connection.execute(ROWS)] if has_table else []


def restorable(directory: Path, url: str) -> dict[str, list[Any]]:
    """The rows that the bucket alone gives for each database, by plain SQLite."""
    prefix, found = opened(directory, url), dict[str, list[Any]]()
    survey = backup.survey(prefix, spool := directory / "spool")
    for database, origin in survey.databases:
        (history := History(spool / origin.history)).create()
        for segment, copies in prefix.listing(origin.history).items():
            prefix.get(copies, history.file(segment))
        history.materialize(origin, restored := spool / f"{database.name}.outer", any_room(spool))
        with outer.opened(restored) as file:
            export(file, plain := restored.with_suffix(".sqlite"))
        found[database.name] = rows_of(plain)
    return found


async def until_backed_up(directory: Path, url: str, **rows: list[Any]) -> None:
    async def there() -> bool:
        with suppress(BucketError):  # it has no catalog yet, or a compaction has overtaken this
            return await trio.to_thread.run_sync(restorable, directory, url) == rows
        return False

    await eventually(there)
