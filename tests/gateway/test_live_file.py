"""The state of a running database that an open transaction gets (F195)."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import apsw
import pytest

from runtime.gateway.interactive import live_file
from runtime.gateway.interactive.live_file import LiveFile
from runtime.gateway.interactive.private import PrivateStates
from runtime.gateway.log import Log

REAL_READ = live_file.read


def test_F195_a_spare_copy_is_that_of_the_log(tmp_path: Path) -> None:
    spoiled = 0
    for turn in range(10):
        path = tmp_path / f"{turn}.sqlite"
        connection = apsw.Connection(str(path))
        for sql in (
            "PRAGMA journal_mode = WAL",
            "PRAGMA wal_autocheckpoint = 0",
            "CREATE TABLE t (s)",
            f"INSERT INTO t SELECT hex(randomblob(2000)) FROM json_each('{[1] * 3000}')",
        ):
            connection.cursor().execute(sql).fetchall()
        time.sleep(0.03)
        live = live_file.read(str(path), None)
        copies = [threading.Thread(target=live.copy) for _ in range(4)]
        for copy in copies:
            copy.start()
        for copy in copies:
            copy.join()
        size = live.state.log_size
        spoiled += os.pread(live.log, size, 0) != os.pread(live.spares[1].fileno(), size, 0)
        live.close()
        connection.close()
    assert not spoiled


def test_F195_a_state_is_never_mixed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "db.sqlite")
    cursor: Any = apsw.Connection(path).cursor()

    def do(sql: str) -> None:
        cursor.execute(sql).fetchall()

    do("PRAGMA journal_mode = WAL")
    do("PRAGMA wal_autocheckpoint = 0")
    do("CREATE TABLE t (s)")
    do("CREATE TABLE u (s)")
    do(f"INSERT INTO t SELECT 'old' FROM json_each('{[1] * 3000}')")
    do("PRAGMA wal_checkpoint(TRUNCATE)")
    do("UPDATE t SET s = 'new'")
    time.sleep(0.03)
    known = live_file.read(path, None)
    known.copy()
    reads: list[int] = []

    def pread(file: int, size: int, at: int) -> bytes:
        reads.append(at)
        if len(reads) == 2:
            do("PRAGMA wal_checkpoint(TRUNCATE)")
            do("INSERT INTO u VALUES (1)")
        return os.pread(file, size, at)

    monkeypatch.setattr(live_file, "os", SimpleNamespace(**vars(os) | {"pread": pread}))
    with pytest.raises(live_file.Unsteady):
        live_file.read(path, known)
    known.close()


def test_F195_a_database_that_was_not_written_since_its_start_has_its_rows(tmp_path: Path) -> None:
    path = str(tmp_path / "db.sqlite")
    for sql in ("PRAGMA journal_mode = WAL", "CREATE TABLE t (s)", "SELECT * FROM t"):
        with closing(apsw.Connection(path)) as connection:
            connection.execute(sql).fetchall()
            if sql.startswith("SELECT"):
                time.sleep(0.03)
                live = live_file.read(path, None)
                assert (live.state.page, live.state.pages) == (4096, 2)
                live.close()


def _written(path: Path) -> Any:
    cursor: Any = apsw.Connection(str(path)).cursor()
    for sql in ("PRAGMA journal_mode = WAL", "CREATE TABLE t (s)", "INSERT INTO t VALUES (1)"):
        cursor.execute(sql).fetchall()
    time.sleep(0.03)
    return cursor


def test_F195_files_stay_open_for_a_transaction_that_begins_as_the_last_one_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "db.sqlite"
    cursor = _written(path)
    begun, ended = threading.Event(), threading.Event()

    def read(path: str, known: LiveFile | None) -> LiveFile:
        if known is not None:
            begun.set()
            assert ended.wait(30)
        return REAL_READ(path, known)

    monkeypatch.setattr(live_file, "read", read)

    async def follow() -> None:
        states = PrivateStates(Log("error", 0), 1 << 20)
        deadline = asyncio.get_running_loop().time() + 30
        try:
            one = await states.begin("app", str(path), deadline)
            beginning = asyncio.create_task(states.begin("app", str(path), deadline))
            await asyncio.to_thread(begun.wait)
            await one.end()
            ended.set()
            other = await beginning
            assert other.live is one.live
            await other.end()
        finally:
            await states.end()

    asyncio.run(follow())
    cursor.connection.close()


def test_F195_an_older_state_never_replaces_a_newer_one(tmp_path: Path) -> None:
    path = tmp_path / "db.sqlite"
    cursor = _written(path)
    live = live_file.read(str(path), None)
    older = live.state
    cursor.execute("INSERT INTO t VALUES (2)").fetchall()
    assert live_file.read(str(path), live) is live
    newer = live.state
    assert newer.count > older.count
    live.grow(older)
    assert live.state is newer
    live.close()
    cursor.connection.close()


def test_F269_the_spare_copy_of_an_empty_log_is_whole(tmp_path: Path) -> None:
    path = tmp_path / "db.sqlite"
    cursor = _written(path)
    cursor.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    os.utime(path, (1, 1))
    with closing(live_file.read(str(path), None)) as live:
        live.copy()
        assert os.fstat(live.spares[1].fileno()).st_size >= live.state.log_size
    cursor.connection.close()
