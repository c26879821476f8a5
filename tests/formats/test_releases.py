"""This tree reads what every release has written, and changes no format without a new version."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from protocol.wire import codec, structure
from protocol.wire.versions import NEWEST, OLDEST
from runtime.spawned_cluster import node_rpc
from tests.formats import ROOT, declarations, directory, next_release, releases, samples
from tests.formats.directory import APP, BOOKMARK, ROWS, SELECT
from torpor import AsyncClient

HOW = (
    "see 'Changing a format' in CONTRIBUTING.md. Only while that release is unreleased: "
    "python -m tests.formats"
)
each_release = pytest.mark.parametrize("release", releases(), ids=lambda path: path.name)


def frozen(release: Path) -> tuple[int, dict[str, object]]:
    found = json.loads((release / "declarations.json").read_text())
    return found.pop("protocol"), found


def test_each_release_has_fixtures_and_this_one_works_with_the_last() -> None:
    released = re.findall(r"^## \[(.+)\] - \d", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert {*released} <= {one.name for one in releases()}
    assert OLDEST <= max(frozen(one)[0] for one in releases()) <= NEWEST
    for kind in codec.TAGS.values():
        assert max(getattr(kind, "SINCE", 0), structure.newest_in(kind)) <= NEWEST, "raise NEWEST"


@each_release
def test_F470_no_format_changes_without_a_new_protocol_version(release: Path) -> None:
    protocol, was = frozen(release)
    changes = declarations.changes(was, declarations.as_of(protocol))
    assert not changes, "\n".join([*changes, HOW])


@pytest.mark.slow
def test_F470_a_new_field_is_noticed_unless_it_is_marked(tmp_path: Path) -> None:
    tree = next_release.make(tmp_path / "next")
    mark = f"Annotated[str, Since({next_release.PROTOCOL})]"
    next_release.replace(tree / "protocol/wire/messages.py", mark, "str")
    program = (
        "import json; from tests.formats.declarations import as_of; "
        f"print(json.dumps(as_of({NEWEST})))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tree, capture_output=True, check=True
    )
    (change,) = declarations.changes(declarations.as_of(NEWEST), json.loads(done.stdout))
    assert change.startswith("protocol.wire.messages.CreateRequest was")


@each_release
def test_F470_messages_and_rows_keep_their_meaning_and_their_bytes(release: Path) -> None:
    for name, one in json.loads((release / "messages.json").read_text()).items():
        data = bytes.fromhex(one["bytes"])
        value = codec.decode(data) if one["tag"] in codec.WIRE else codec.decode_row(data)
        assert samples.has(samples.by_field(value), one["fields"]), f"{name}: {HOW}"
        assert codec.encode(value) == data, f"{name}: {HOW}"


@each_release
def test_F470_a_history_segment_is_read(release: Path) -> None:
    (path,) = release.glob("*.writes")
    assert directory.statements(path) == json.loads((release / "segment.json").read_text())


async def rows(client: AsyncClient, name: str, at: str | None = None) -> list[tuple[object, ...]]:
    return [tuple(row) for row in await client.database(name).query(SELECT, at=at)]


@pytest.mark.real
@each_release
async def test_F470_a_node_starts_on_the_data_directory(release: Path, tmp_path: Path) -> None:
    key = directory.unpack(release, tmp_path)
    async with directory.running(tmp_path) as node, AsyncClient(APP, [node.gateway], key) as client:
        for name in ("asleep", "awake"):
            assert await rows(client, name) == ROWS
            assert await rows(client, name, BOOKMARK) == ROWS[:1]
            await client.database(name).execute("DELETE FROM t WHERE id = 1", idempotency_key=True)
            assert await rows(client, name) == ROWS[1:]
        await node_rpc(node, "undrop", app=APP, name="dropped")
        assert await rows(client, "fork") == await rows(client, "dropped") == ROWS[:1]
        assert (await node_rpc(node, "apps"))[0]["max_databases"] == 77
        assert (await node_rpc(node, "status"))["protocol"] == frozen(release)[0]


@pytest.mark.real
@each_release
async def test_F470_a_cluster_is_rebuilt_from_the_bucket(release: Path, tmp_path: Path) -> None:
    key = directory.unpack(release, tmp_path)
    await trio.to_thread.run_sync(shutil.rmtree, tmp_path / "data")
    (old,) = await trio.Path(tmp_path / "bucket").iterdir()
    init = ["init", "--config", directory.configured(tmp_path), "--from", old]
    await trio.run_process([Path(sys.executable).with_name("torpor"), *init])
    async with (
        directory.running(tmp_path) as node,
        AsyncClient(APP, [node.gateway], key, retry_timeout=30) as client,
    ):
        assert await rows(client, "asleep") == await rows(client, "awake") == ROWS
        assert await rows(client, "fork") == ROWS[:1]
