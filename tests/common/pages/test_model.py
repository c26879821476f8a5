"""The page file behaves like plain SQLite, and the model notices when it does not.

A fault in these modules corrupts whole databases. So each of the mistakes below is planted in the
source, and the model has to fail.
"""

from __future__ import annotations

import inspect
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.common.pages import layout, outer, vfs, wal_view
from runtime.common.sql import batch
from runtime.sandbox import inner
from runtime.sandbox.session import connection
from tests.common.pages.model import play

pytestmark = pytest.mark.slow


@settings(max_examples=max(1, settings().max_examples // 25))
@given(st.integers(0, 2**32))
def test_page_file_gives_the_same_results_as_sqlite(seed: int) -> None:
    play(seed)


class Mistake(NamedTuple):
    module: ModuleType
    right: str
    wrong: str
    seed: int = 2
    """The search begins with this seed, which is known to find the mistake soon."""


MISTAKES = {
    "keys with gaps are taken for consecutive ones": Mistake(
        outer, " - self._first == self._count - 1:", " - self._first >= self._count - 1:"
    ),
    "interior pages outlive their state": Mistake(outer, "self._interior = {}", "pass"),
    "guessed parents outlive their state": Mistake(outer, "self._parents = {}", "pass"),
    "guessed leaf is not verified": Mistake(outer, "== leaf[_ROW_CHECKSUM]:", "or True:"),
    "key of a leaf is not compared": Mistake(outer, "if key != number:", "if False:"),
    "checksum is not verified": Mistake(outer, "row[:USABLE]) != row[USABLE:]", "b'') is None"),
    "missing row reads as zeros": Mistake(outer, "if not unused and", "if False and"),
    "reader follows a checkpoint to other contents": Mistake(
        outer, "self._current = self.state.head == head", "self._current = True"
    ),
    "first page outlives its head": Mistake(
        outer, "if state.head != self.state.head:", "if self._first is None:"
    ),
    "checksum ignores the page number": Mistake(layout, "crc32(usable, number)", "crc32(usable)"),
    "old checksum of an edit is ignored": Mistake(
        layout, "WHERE {_OFFSET} = {USABLE} AND", "WHERE 0 AND"
    ),
    "checkpoint is not noticed": Mistake(
        wal_view, "        if self._live:\n", "        if False:\n"
    ),
    "pages read ahead outlive their state": Mistake(
        wal_view, 'self._ahead, self._counter = (0, b""), ', "self._counter = "
    ),
    "frames outlive their log": Mistake(
        wal_view, "self._frames = 0\n            self._newest = {}", "self._frames = 0"
    ),
    "cache is kept for any head": Mistake(inner, " and self._cached[0] == head", ""),
    "cache is kept after a read": Mistake(inner, "self._cached = None  # SQLite", "pass  # SQLite"),
    "cache survives another writer": Mistake(
        inner, "self._counter = _after(self._counter)", "pass", 5
    ),
    "cache survives a lost commit": Mistake(
        inner, "_after(max(counter, self._counter))", "counter"
    ),
    "freed pages keep their rows": Mistake(inner, 'yield {number * PAGE: b""}', "pass"),
    "truncation is ignored": Mistake(inner, "self._count = size // PAGE", "pass"),
    "rolled-back spill is stored": Mistake(
        inner, "if old is FREE and not allocated:", "if False:", 1
    ),
    "only one trunk page is read": Mistake(
        inner, "while common in self._offsets:", "if common in self._offsets:", 1
    ),
    "trunk page keeps deleted rows": Mistake(
        connection, "PRAGMA secure_delete = ON", "PRAGMA secure_delete = OFF"
    ),
    "page of zeros gets no row": Mistake(inner, "if allocated or new !=", "if new !="),
    "range is one byte short": Mistake(inner, "new[begin:end]", "new[begin : end - 1]"),
    "spill loses what was in memory": Mistake(
        vfs, "self._write(self._descriptor, buffer, 0)", "pass"
    ),
    "lost definition stays in the schema": Mistake(
        connection, "if self.file.has_changed_schema(self._cookie):", "if False:"
    ),
    "old stages are not deleted": Mistake(batch, "    if not number:\n", "    if False:\n"),
    "missed batch is not noticed": Mistake(
        batch, "AND batches = {batches} AND head NOT", "AND head NOT"
    ),
    "stale head is accepted": Mistake(batch, "head <> {base}", "0"),
    "stale count is accepted": Mistake(batch, "batches > {batches} OR ", ""),
    "replica without a head applies edits": Mistake(
        batch, "{after.fencing_token} AND head NOT NULL", "{after.fencing_token}"
    ),
    "fenced batch takes effect": Mistake(batch, "epoch = {after.fencing_token} AND ", ""),
}


def functions(namespace: dict[str, Any]) -> dict[str, FunctionType]:
    """The functions and methods that a module defines, by their qualified names."""
    values = [*namespace.values()]
    values += [
        member for kind in values if isinstance(kind, type) for member in vars(kind).values()
    ]
    return {
        value.__qualname__: value
        for value in values
        if isinstance(value, FunctionType) and value.__globals__ is namespace
    }


def plant(mistake: Mistake, monkeypatch: pytest.MonkeyPatch) -> None:
    """Change the code of the module's functions in place, since other modules have imported them."""
    module, source = mistake.module, inspect.getsource(mistake.module)
    assert source.count(mistake.right) == 1
    changed: dict[str, Any] = {"__name__": module.__name__}
    exec(source.replace(mistake.right, mistake.wrong), changed)
    originals = functions(vars(module))
    for name, function in functions(changed).items():
        monkeypatch.setattr(originals[name], "__code__", function.__code__)
    if module is layout:
        monkeypatch.setattr(wal_view, "empty_file", changed["empty_file"])
        monkeypatch.setattr(layout, "empty_file", changed["empty_file"])


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("name", MISTAKES)
def test_model_finds_a_planted_mistake(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mistake = MISTAKES[name]
    plant(mistake, monkeypatch)
    survived = 0
    with suppress(Exception):
        for seed in range(mistake.seed, mistake.seed + 20):
            play(seed)
            survived += 1
    assert survived < 20


@pytest.mark.long
@pytest.mark.parametrize("module", [layout, inner])
def test_planting_alone_does_not_fail_the_model(
    module: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(Mistake(module, "from __future__", "from __future__"), monkeypatch)
    play(2)
