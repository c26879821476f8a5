"""Looking for files gives the results of ``pathlib``, or else the disk's error."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from runtime.common.machine import lookup
from tests.node.history.disk import at_each_call


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name in ("a/note", "a/deep/note", ".hidden/note", "b/other", "file"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


@pytest.mark.parametrize("pattern", ["*", "*/note", "a/*/note", "[ab]/*", "file/*", "missing/*"])
def test_matches_are_those_of_glob(tree: Path, pattern: str) -> None:
    assert sorted(lookup.matching(tree, pattern)) == sorted(tree.glob(pattern))


@pytest.mark.parametrize(
    ("search", "expected"),
    [
        (lambda tree: lookup.exists(tree / "file"), True),
        (lambda tree: lookup.is_file(tree / "a"), False),
        (lambda tree: lookup.is_dir(tree / "a"), True),
        (lambda tree: len(lookup.matching(tree, "*/note")), 2),
        (lambda tree: len(lookup.below(tree)), 9),
    ],
)
def test_disk_error_at_any_call_is_raised(
    tree: Path, search: Callable[[Path], object], expected: object
) -> None:
    for disk in at_each_call(tree):
        with disk.watching():
            try:
                result = search(tree)
            except OSError as error:
                result = errno.errorcode[error.errno]
        assert result == ("EIO" if disk.struck else expected)


def test_only_a_subdirectory_of_another_user_is_skipped(tree: Path) -> None:
    def deny() -> None:
        raise PermissionError

    for disk in at_each_call(tree, deny):
        with disk.watching():
            try:
                found = len(lookup.matching(tree, "*/note"))
            except PermissionError:
                found = None
        has_note = disk.struck.endswith(("a/note", ".hidden/note"))
        assert found == (None if disk.struck == f"scandir {tree}" else 1 if has_note else 2)


@pytest.mark.parametrize(
    "search",
    [
        lambda root: lookup.matching(root, "*/*"),
        lambda root: [path for path in lookup.below(root) if path.name == "file"],
    ],
    ids=["matching", "below"],
)
def test_file_search_continues_when_a_directory_is_deleted_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, search: Callable[[Path], list[Path]]
) -> None:
    deleted, kept = tmp_path / "deleted", tmp_path / ".hidden" / "file"
    for directory in (deleted, kept.parent):
        directory.mkdir()
    kept.touch()
    scandir = os.scandir

    def too_late(path: str) -> Iterator[os.DirEntry[str]]:
        if Path(path) == deleted and deleted.exists():
            deleted.rmdir()
        return scandir(path)

    monkeypatch.setattr(os, "scandir", too_late)
    assert search(tmp_path) == [kept]
    assert not deleted.exists()
