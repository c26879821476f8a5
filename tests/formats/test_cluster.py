"""A cluster that an earlier release has made works after all its nodes were stopped and upgraded."""

from __future__ import annotations

import json
import sqlite3
import sys
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.formats import cluster, releases
from tests.formats.cluster import INSERT, VALUES
from tests.launcher import APP
from torpor import AsyncClient, AsyncDatabase, Unauthorized

pytestmark = [pytest.mark.real, pytest.mark.private_network]

IN_CI = (releases()[0], releases()[-1])
"""CI upgrades from the oldest and the newest release, and ``make long`` from those in between."""


async def values(database: AsyncDatabase, at: str | datetime | None = None) -> list[object]:
    return [row[0] for row in await database.query("SELECT v FROM t", at=at)]


async def extracted(place: Path) -> dict[str, list[str]]:
    """The values of each database that ``torpor extract`` finds in the bucket."""
    command = [Path(sys.executable).with_name("torpor"), "extract", place / "bucket", place / "out"]
    await trio.run_process([*command, "--secret-file", place / "history.secret"])
    tables: dict[str, list[str]] = {}
    for path in await trio.Path(place / "out" / APP).glob("*.sqlite"):
        with closing(sqlite3.connect(path)) as file:
            tables[path.stem] = [value for (value,) in file.execute("SELECT v FROM t")]
    return tables


@pytest.mark.parametrize(
    "release",
    [
        folder if folder in IN_CI else pytest.param(folder, marks=pytest.mark.long)
        for folder in releases()
    ],
    ids=lambda folder: folder.name,
)
async def test_upgraded_cluster_keeps_its_data_history_credentials_and_backup(
    release: Path, tmp_path: Path
) -> None:
    unpack = ["tar", "-xzf", release / cluster.ARCHIVE, "--no-same-owner"]
    await trio.run_process(unpack, cwd=tmp_path)
    notes = json.loads((tmp_path / cluster.NOTES).read_text())
    before = VALUES | {"t-dropped": ["a", "b"]}

    async with cluster.running(tmp_path) as nodes:
        # The third node had crashed, and lacks the last write.
        gateway = [nodes[2].gateway]
        async with AsyncClient(APP, gateway, notes["token"]) as client:
            assert await values(client.database("t-awake")) == VALUES["t-awake"]
        for revoked in ("revoked key", "revoked token"):
            with pytest.raises(Unauthorized, match="revoked"):
                async with AsyncClient(APP, gateway, notes[revoked]) as client:
                    await values(client.database("t-awake"))

        await node_rpc(nodes[0], "undrop", app=APP, name="t-dropped")
        async with AsyncClient(APP, gateway, notes["key"]) as client:
            for name, expected in before.items():
                assert await values(client.database(name)) == expected
                await client.database(name).execute(INSERT, ["new"], idempotency_key=True)
            # A new database gets its table from the set of migrations.
            await client.database("t-new").execute(INSERT, ["new"], idempotency_key=True)

            for name in ("t-asleep", "t-awake"):
                database = client.database(name)
                after_b = datetime.fromtimestamp(notes[f"time of b in {name}"] + 0.001, UTC)
                assert await values(database, "first") == ["a"]
                assert await values(database, after_b) == ["a", "b"]
                page = await database.changes(notes[f"cursor of {name}"])
                rows = [change.row for batch in page.batches for change in batch.changes]
                assert rows == [{"v": value} for value in (*VALUES[name][1:], "new")]

        # A file of 0.3.0 may have deleted values, so it gets local copies only after a VACUUM.
        nodes[0].keys[APP] = notes["key"]
        async with nodes[0].client() as http:
            if release.name == "0.3.0":
                assert "run VACUUM" in (await http.post("/db/t-awake/pull-updates")).text
                await http.post("/v1/database/exec", json={"database": "t-awake", "sql": "VACUUM"})
            assert (await http.post("/db/t-awake/pull-updates")).status_code == 200

        await cluster.backed_up(nodes)
        assert all(node.running for node in nodes)

    after = {name: [*expected, "new"] for name, expected in before.items()}
    assert await extracted(tmp_path) == after | {"t-new": ["new"]}
