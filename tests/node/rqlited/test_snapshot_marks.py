"""The marks of a snapshot outlast crashes and races. No rqlited runs here.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages.snapshot_files import META, SNAPSHOTS, delete_all_except
from runtime.node.rqlited import verification
from tests.common.pages.replica import stored

INDEX = 7


class Crash(BaseException):
    """The node's process ends. No handler of errors catches this."""


@pytest.fixture
def intact(tmp_path: Path) -> bytes:
    return stored(tmp_path / "intact", "CREATE TABLE t AS SELECT 'intact' AS v").read_bytes()


def publish(files: ReplicaFiles, index: int, contents: bytes) -> Path:
    """Make this the replica's only snapshot, as rqlited does, and return its file."""
    directory = files.rqlite / SNAPSHOTS / f"1-{index}-0"
    directory.mkdir(parents=True)
    meta = {"Term": 1, "Index": index, "Size": len(contents)}
    (directory / META).write_text(json.dumps(meta))
    file = Path(f"{directory}.db")
    file.write_bytes(contents)
    delete_all_except(directory, file)
    return file


@contextmanager
def before_each_change(call: Callable[[str], None]) -> Generator[None]:
    """Call ``call`` with a description before any file is created empty, renamed or deleted."""

    def announced(method: Callable[..., Any]) -> Callable[..., Any]:
        def change(path: Path, *arguments: Any, **options: Any) -> Any:
            call(f"{method.__name__} {path.name}")
            return method(path, *arguments, **options)

        return change

    with ExitStack() as stack:
        for name in ("touch", "replace", "unlink"):
            stack.enter_context(patch.object(Path, name, announced(getattr(Path, name))))
        yield


class Rotten:
    """A replica whose snapshot has lost a page since the node verified it."""

    def __init__(self, path: Path, intact: bytes) -> None:
        self.files = ReplicaFiles("shop", "incarnation", path)
        self.files.temporary.mkdir(parents=True)
        self.snapshot = publish(self.files, INDEX, intact)
        verification.mark_verified(self.files, verification.sync(self.files))
        self.snapshot.write_bytes(intact.replace(b"intact", b"broken"))
        verification.mark(self.files)
        assert verification.is_verified(self.files)
        self.replacements = 0
        self._intact = intact

    async def _from_history(self, index: int, path: Path) -> None:
        assert index == INDEX
        self.replacements += 1
        path.write_bytes(self._intact)  # noqa: ASYNC240 (nothing else runs)

    async def repair(self, crash_at: int | None = None) -> list[str]:
        """Repair the snapshot, and return the changes of files that this took. With ``crash_at``,
        raise :class:`Crash` after so many changes."""
        changes: list[str] = []

        def note(change: str) -> None:
            if len(changes) == crash_at:
                raise Crash
            changes.append(change)

        with before_each_change(note):
            await verification.repair(self.files, self._from_history, None)
        return changes


async def test_snapshot_is_replaced_again_after_a_crash_at_any_step_of_its_replacement(
    tmp_path: Path, intact: bytes
) -> None:
    """The new file passes a verification long before it is durable, and the old mark would fit
    it, because both have the same position. Only the new mark ends the replacement."""
    changes = await Rotten(tmp_path / "whole", intact).repair()
    verified_at = changes.index("replace witness.json.new")
    assert changes.index("replace snapshot.sqlite") < verified_at

    for step, change in enumerate(changes):
        replica = Rotten(tmp_path / str(step), intact)
        with pytest.raises(Crash):
            await replica.repair(crash_at=step)
        replica.replacements = 0
        await replica.repair()
        assert replica.replacements == (step <= verified_at), f"after a crash before {change}"
        assert replica.snapshot.read_bytes() == intact
        assert verification.is_trusted(replica.files)


async def test_snapshot_that_arrives_during_a_verification_stays_suspect(
    tmp_path: Path, intact: bytes
) -> None:
    files = ReplicaFiles("shop", "incarnation", tmp_path / "replica")
    publish(files, INDEX, intact)
    verification.mark(files)

    async def receive_meanwhile(_files: ReplicaFiles) -> None:
        publish(files, INDEX + 1, intact.replace(b"intact", b"broken"))
        verification.mark(files)

    await verification.verify(files, receive_meanwhile)
    assert files.suspect.exists()
    assert not verification.is_trusted(files)


async def test_verified_snapshot_is_no_longer_suspect(tmp_path: Path, intact: bytes) -> None:
    files = ReplicaFiles("shop", "incarnation", tmp_path / "replica")
    publish(files, INDEX, intact)
    verification.mark(files)
    await verification.verify(files)
    assert verification.is_trusted(files)
