"""The data directories and the bucket of three nodes that were stopped in the middle of their work.

Two nodes were stopped in order, and the third was killed before the last write. The nodes have the
same addresses at every start, as in a real upgrade, so they need a private network.

``python -m tests.formats.cluster FOLDER`` writes the archive. It must run in a network namespace of
its own.
"""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from runtime.cli.spawned.cluster import formed, node_rpc
from tests.formats import ROOT
from tests.harness import network
from tests.launcher import APP, POLL_INTERVAL, Node, joining
from torpor import AsyncAdmin, AsyncClient

ARCHIVE: Final = "cluster.tar.gz"
NOTES: Final = "notes.json"
"""What the cluster has given to its clients: keys, tokens, a cursor, a position and a time."""
VALUES: Final = {
    "t-asleep": ["a", "b"],
    "t-awake": ["a", "b", "c"],
    "t-restored": ["a", "d"],
    "fork": ["a"],
}
"""The values in the table ``t`` of each database. The dropped ``t-dropped`` had a and b."""
INSERT: Final = "INSERT INTO t VALUES (?)"


def _node(place: Path, number: int) -> Node:
    host = f"127.0.0.{number + 1}"
    http = 20_000 + 100 * number
    raft = 21_000 + 100 * number
    settings = {
        "database": {
            "replication_factor": 3,
            "hibernation_timeout": "0",
            "port_range_http_start": http,
            "port_range_http_end": http + 99,
            "port_range_raft_start": raft,
            "port_range_raft_end": raft + 99,
        },
        "recorder": {"enabled": False},
        "history": {
            "keep": "3650d",
            "url": str(place / "bucket"),
            "secret_file": str(place / "history.secret"),
        },
    }
    return Node.of(place / f"node{number}", {}, network.settings(host), settings)


@asynccontextmanager
async def running(place: Path, *arguments: str) -> AsyncGenerator[list[Node]]:
    """Run three nodes in ``place``, and yield them once they form a cluster. The first node gets
    the ``arguments``."""
    network.switch()
    first, *others = nodes = [_node(place, number) for number in range(3)]
    try:
        await first.start(*arguments)
        for node in others:
            node.configure(**joining(first))
            await node.start()
        await formed(nodes)
        yield nodes
    except BaseException:
        for node in nodes:
            node.print_log()
        raise
    finally:
        for node in nodes:
            await node.close()


async def backed_up(nodes: list[Node]) -> None:
    """Wait until these nodes report that the bucket has all writes."""
    with trio.fail_after(60):
        for node in nodes:
            while (await node_rpc(node, "status"))["bucket"]["lag_seconds"] != 0:  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)


async def _work(place: Path, nodes: list[Node]) -> dict[str, object]:
    """Use the cluster as an application would, and return the :data:`NOTES`."""
    first, _, third = nodes
    key = (await node_rpc(first, "key create", app=APP, scope="admin"))["key"]
    revoked = await node_rpc(first, "key create", app=APP, scope="admin")
    notes: dict[str, object] = {"key": key, "revoked key": revoked["key"]}
    (place / "migrations").mkdir()
    (place / "migrations/1_table.sql").write_text("CREATE TABLE t (v);")
    async with AsyncAdmin([first.gateway], key) as admin:
        await admin.revoke_key(revoked["id"])
        await admin.push_migrations(place / "migrations", "t-*")
        with trio.fail_after(60):
            while (await admin.list_migrations())[0].state != "done":  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)

    async with AsyncClient(APP, [first.gateway], key, retry_timeout=60) as client:
        for name in ("t-asleep", "t-awake", "t-restored", "t-dropped"):
            database = client.database(name)
            await database.execute(INSERT, ["a"], idempotency_key=True)
            await database.bookmark("first")
            notes[f"cursor of {name}"] = cursor = (await database.changes()).cursor
            await database.execute(INSERT, ["b"], idempotency_key=True)
            notes[f"time of b in {name}"] = (await database.changes(cursor)).batches[0].time
        await client.database("t-asleep").fork("fork", at="first")
        await client.database("t-dropped").drop()
        await client.database("t-restored").restore(at="first")
        await client.database("t-restored").execute(INSERT, ["d"], idempotency_key=True)

        awake = client.database("t-awake")
        notes["revoked token"] = (await awake.create_token()).text
        await awake.revoke_tokens()
        notes["token"] = (await awake.create_token()).text

        await node_rpc(first, "sleep", app=APP, name="t-asleep")
        with trio.fail_after(60):
            while not (await node_rpc(third, "inspect", app=APP, name="t-asleep"))[0]["seal"]:  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)
        await backed_up(nodes)
        await third.killed()
        await awake.execute(INSERT, ["c"], idempotency_key=True)
    return notes


async def _make(place: Path) -> None:
    (place / "bucket").mkdir()
    (place / "history.secret").touch(0o600)
    (place / "history.secret").write_text(secrets.token_hex(32))
    async with running(place, "--found") as nodes:
        (place / NOTES).write_text(json.dumps(await _work(place, nodes)))


def _hide_checkout(place: Path) -> None:
    """Replace the path of this checkout, which the killed node has recorded for each rqlited."""
    for record in place.glob("node*/data/*/*/run.json"):
        record.write_text(record.read_text().replace(str(ROOT), "/opt/torpor"))


def main(into: Path) -> None:
    """Run a new cluster, and write its archive into the folder ``into``."""
    with TemporaryDirectory() as place:
        trio.run(_make, Path(place))
        _hide_checkout(Path(place))
        names = ["bucket", "history.secret", NOTES, "node0/data", "node1/data", "node2/data"]
        # A gateway's certificate expires, and is made anew.
        options = ["--numeric-owner", "--sparse", "--exclude=gateway.pem"]
        subprocess.run(["tar", "-czf", into / ARCHIVE, *options, *names], cwd=place, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
