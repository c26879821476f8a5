"""Drives the page file with random work, and compares it with plain SQLite after every step.

The work has rollbacks, spills, free pages, checkpoints, lost and stale batches, and in the end some
damage. Files grow to several megabytes, so that the table of pages has three levels.
"""

from __future__ import annotations

import random
import shutil
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from unittest import mock

import apsw
from msgspec.structs import replace

from runtime.common.pages import layout, outer, vfs
from runtime.common.sql import batch
from runtime.common.sql.messages import Reply, SandboxJob, WriterState
from runtime.sandbox.session import connection, runner
from tests.common.pages.replica import LIMITS, Replica, Sandbox, request, rows_of

STEPS = 40
SUMMARY = """SELECT count(*), total(id * k), total(length(v) * id), total(unicode(substr(v, -1))),
    (SELECT group_concat(name) FROM (SELECT name FROM sqlite_schema ORDER BY name)) FROM t"""
SCAN = "SELECT id, k, length(v), substr(v, -3) FROM t"
SECRET = "a deleted secret"


def series(count: int) -> str:
    return f"WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {count})"


class Model:
    def __init__(self, seed: int, place: Path, stack: ExitStack) -> None:
        self.random, self.place, self.stack = random.Random(seed), place, stack
        self.oracle: Any = stack.enter_context(closing(apsw.Connection(":memory:")))
        self.replica = stack.enter_context(closing(Replica(place / "db.sqlite")))
        self.sandboxes = [self.open(self.replica), self.open(self.replica)]

    def open(self, replica: Replica) -> Sandbox:
        limits = replace(LIMITS, scratch=str(self.place))
        return self.stack.enter_context(closing(Sandbox(replica, limits)))

    def sandbox(self) -> Sandbox:
        """Mostly the same one, so that it works with the cache that its last commit has left."""
        return self.sandboxes[self.random.random() < 0.25]

    def statement(self) -> str:
        choice, n = self.random.choice, self.random.randrange(1, 99_999)
        size = choice((5, 900, 5_000, 30_000))
        value = f"printf('%.*c', (i * {n}) % {size}, char(65 + i % 26)) || {n}"
        rows = choice((1, 1, 20, min(500, 3_000_000 // size)))
        insert = f"{series(rows)} INSERT INTO t SELECT"
        return choice(
            (
                *[f"{series(rows)} REPLACE INTO t SELECT (i * {n}) % 5003, i, {value} FROM s"] * 3,
                f"{insert} NULL, i, {value} FROM s",
                f"{insert} iif(i = {rows}, 'this fails', NULL), i, {value} FROM s",
                f"DELETE FROM t WHERE id % {choice((1, 2, 7, 500))} = 0",
                f"DELETE FROM t WHERE id BETWEEN {n % 5003 // 2} AND {n % 5003}",
                f"UPDATE t SET k = k + 1 WHERE id % 30 = {n % 30}",
                f"UPDATE t SET v = v || 'x' WHERE id % 100 = {n % 100}",
                f"CREATE INDEX IF NOT EXISTS i{n % 3} ON t (k, substr(v, 1, 40))",
                f"DROP INDEX IF EXISTS i{n % 3}",
            )
        )

    def transaction(self) -> list[str]:
        first, second = self.statement(), self.statement()
        texts = self.random.choice(
            (
                *[[first]] * 6,
                ["VACUUM"],
                ["BEGIN", first, second, "COMMIT"],
                ["BEGIN", first, second, "ROLLBACK"],
                ["BEGIN", first, "SAVEPOINT a", second, "ROLLBACK TO a", "COMMIT"],
            )
        )
        # A small cache makes SQLite write pages before it knows whether they will be committed.
        if self.random.random() < 0.4:
            return ["PRAGMA cache_size = 10", *texts]
        return texts

    def commit(self, *group: list[str], sandbox: Sandbox | None = None) -> None:
        """A request whose rows are not recorded needs a batch of its own. So the sandbox may end a
        group early, or give it up, and the rest is sent again, as the writer does."""
        reply = (sandbox or self.sandbox()).write(*(request(*texts) for texts in group))
        if reply.status == "aborted":
            assert (len(group) > 1, reply.outcomes[-1].error, reply.changes) == (True, None, None)
            for texts in group:
                self.commit(texts, sandbox=sandbox)
            return
        for texts, outcome in zip(group, reply.outcomes, strict=False):
            try:
                self.oracle.execute("; ".join(texts)).fetchall()
                assert outcome.error is None, outcome.error
            except apsw.MismatchError:
                assert outcome.error is not None
                assert outcome.error.code == "SQLITE_MISMATCH"
                self.oracle.execute("ROLLBACK" if self.oracle.in_transaction else "")
        if rest := group[len(reply.outcomes) :]:
            self.commit(*rest, sandbox=sandbox)

    # The steps.

    def write(self) -> None:
        self.commit(*(self.transaction() for _ in range(self.random.choice((1, 1, 3)))))

    def lose_a_commit(self) -> None:
        """Some stages may arrive, but not the last batch. Then another transaction commits."""
        sandbox = self.sandbox()
        reply = sandbox.prepare(request(*self.transaction()))
        *stages, _ = sandbox.batches(reply, self.replica.writer_state)
        for stage in stages[: self.random.randrange(len(stages) + 1)]:
            assert self.replica.apply(stage)
        self.write()

    def lose_a_definition(self) -> None:
        """The connection forgets it, also if another definition then gets the same cookie."""
        loser, winner = self.random.sample(self.sandboxes, 2)
        loser.prepare(request("ALTER TABLE t ADD COLUMN lost"))
        assert b"lost" not in loser.read("SELECT * FROM t LIMIT 0").outcomes[0].results[0].rows
        name = f"t{self.random.randrange(10**9)}"
        loser.prepare(request(f"CREATE TABLE {name} (lost)"))
        self.commit([f"CREATE TABLE {name} (kept)"], sandbox=winner)
        assert rows_of(loser.read(f"SELECT count(kept) FROM {name}")) == [(0,)]

    def commit_late(self, sql: str = "INSERT INTO t VALUES (NULL, 7, '')") -> None:
        """SQLite reads the old contents between a commit and its arrival at the replica."""
        sandbox = self.sandbox()
        batches = sandbox.batches(sandbox.prepare(request(sql)), self.replica.writer_state)
        count = "SELECT count(*) FROM sqlite_schema"
        assert rows_of(sandbox.read(count)) == self.oracle.execute(count).fetchall()
        assert all(map(self.replica.apply, batches))
        self.oracle.execute(sql)
        self.check(sandbox)

    def write_from_a_stale_replica(self) -> None:
        """The writer's replica lacks one commit. It sends three batches, and none has an effect."""
        sandbox, stale = self.sandbox(), self.replica.writer_state
        reply = sandbox.prepare(request("INSERT INTO t VALUES (NULL, 1, 'stale')"))
        self.commit(["INSERT INTO t VALUES (NULL, 2, 'fresh')"])
        key = batch.Key("stale", "", b"", 0, 0)
        count = self.random.choice((stale.batches, self.replica.writer_state.batches))
        changes = reply.changes if count > stale.batches else None
        for n in range(3):
            sent = batch.Batch((), reply.changes if n else changes, [key])
            assert not self.replica.apply(
                sent.statements(WriterState(stale.fencing_token, count + n))
            )
        assert self.replica.db.execute("SELECT count(*) FROM keys").get == 0
        self.replica.apply(batch.takeover(1))

    def roll_back_a_spill_into_free_pages(self) -> None:
        """The transaction takes pages from the second trunk page, which it never writes itself."""
        self.commit(["CREATE TABLE freed AS SELECT zeroblob(1040 * 4048)"])
        self.commit(["DROP TABLE freed"])
        insert = "INSERT INTO t VALUES (NULL, 0, randomblob(900000))"
        self.commit(["PRAGMA cache_size = 10", "BEGIN", insert, "ROLLBACK"])
        self.check_rows()

    def checkpoint(self) -> None:
        self.replica.checkpoint(self.random.choice(("TRUNCATE", "PASSIVE")))

    def read_during_a_checkpoint(self) -> None:
        """A cursor gives the rows of its snapshot, or fails. It only fails after a change."""
        reader, writer = self.random.sample(self.sandboxes, 2)
        wanted, changes = self.oracle.execute(SCAN).fetchall(), self.random.random() < 0.6
        reply = reader.run(SandboxJob("", [request(SCAN, fetch=1)], session="open"))
        first, is_open = rows_of(reply), reply.cursor
        if changes:
            self.commit(["UPDATE t SET k = k + 1"], sandbox=writer)
        else:
            assert self.replica.apply(batch.Batch(()).statements(self.replica.writer_state))
        self.checkpoint()
        if is_open:
            reply = reader.run(SandboxJob("", [request(fetch=LIMITS.rows)], session="resume"))
            error = reply.outcomes[0].error
            if error is None or not changes:
                assert first + rows_of(reply) == wanted
            else:
                assert error.type == "conflict"
        reader.runner.reset()

    def check(self, sandbox: Sandbox) -> None:
        assert rows_of(sandbox.read(SUMMARY)) == self.oracle.execute(SUMMARY).fetchall()

    # The end.

    def check_everything(self) -> None:
        self.commit([f"{series(30)} INSERT INTO t SELECT -i, 0, '{SECRET * 200}' FROM s"])
        self.commit(["DELETE FROM t WHERE id < 0"])
        sandbox = self.open(self.replica)
        assert rows_of(sandbox.read("PRAGMA integrity_check")) == [("ok",)]
        backwards = f"{SCAN} ORDER BY id DESC"
        assert rows_of(sandbox.read(backwards)) == self.oracle.execute(backwards).fetchall()
        with closing(apsw.Connection(str(self.replica.export(self.place / "export")))) as copy:
            everything = "SELECT * FROM t"
            assert copy.execute(everything).fetchall() == self.oracle.execute(everything).fetchall()
        self.check_rows()

    def check_rows(self) -> None:
        """Exactly the pages in use and the trunks of the freelist have a row."""
        stored = dict(self.replica.db.execute("SELECT n, data FROM pages"))
        unused, trunk = set[int](), layout.first_trunk(stored[1])
        while trunk:
            assert SECRET.encode() not in stored[trunk]
            trunk, leaves = layout.read_trunk(stored[trunk])
            unused.update(leaves)
        assert stored.keys() == {*range(1, layout.page_count(stored[1]) + 1)} - unused

    def copy(self, name: str) -> Replica:
        self.replica.checkpoint()
        shutil.copyfile(self.replica.paths[0], self.place / name)
        return self.stack.enter_context(closing(Replica(self.place / name)))

    def check_that_a_missed_batch_is_found(self) -> None:
        follower, sandbox = self.copy("follower"), self.sandbox()
        sql = f"{series(300)} INSERT INTO t SELECT NULL, i, randomblob(2000) FROM s"
        batches = sandbox.batches(sandbox.prepare(request(sql)), self.replica.writer_state)
        pages = follower.db.execute("SELECT * FROM pages").fetchall()
        del batches[self.random.randrange(len(batches) - 1)]
        for statements in batches:
            follower.apply(statements)
        assert_damaged(self.open(follower).read("SELECT 1"), "missed a write")
        assert follower.db.execute("SELECT * FROM pages").fetchall() == pages

    def check_that_damage_is_found(self) -> None:
        """Zeros are the right contents of this row's overflow pages, so SQLite notices nothing."""
        self.commit(["VACUUM"], ["CREATE TABLE blank AS SELECT zeroblob(20000) AS zeros"])
        self.check_rows()
        last = "n = (SELECT max(n) FROM pages)"
        for name, damage in {
            "flipped": "UPDATE pages SET data = CAST(substr(data, 1, 99) || 'x' "
            f"|| substr(data, 101) AS BLOB) WHERE {last}",
            "lost": f"DELETE FROM pages WHERE {last}",
            "misplaced": "UPDATE pages SET data = "
            f"(SELECT data FROM pages AS other WHERE other.n = pages.n - 1) WHERE {last}",
        }.items():
            (replica := self.copy(name)).db.execute(damage)
            assert_damaged(self.open(replica).read("SELECT length(hex(zeros)) FROM blank"), "page")

    def check_that_an_edit_of_another_page_is_rejected(self) -> None:
        replica, sandbox = self.copy("other"), self.sandbox()
        reply = sandbox.prepare(request("PRAGMA user_version = 7"))
        with outer.opened(*replica.paths) as file:
            page = file.page(1)[: layout.USABLE - 1] + b"?"
        replica.db.execute(
            "UPDATE pages SET data = ? WHERE n = 1", [page + layout.checksum(1, page)]
        )
        try:
            replica.apply(sandbox.batches(reply, replica.writer_state)[0])
        except apsw.ConstraintError:
            return
        raise AssertionError("the edit was applied")


def assert_damaged(reply: Reply, words: str) -> None:
    assert reply.status == "damaged"
    assert words in str(reply.outcomes[0].error)


def play(seed: int) -> None:
    """Raises an exception if the page file behaves differently from SQLite."""
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(mock.patch.object(vfs, "STEP", 64 << 10))
        stack.enter_context(mock.patch.object(connection, "STAGE_BYTES", 128 << 10))
        # A group ends neither by the clock nor by its size.
        stack.enter_context(mock.patch.multiple(runner, GROUP_S=60, SLOW_S=60, GROUP_BYTES=1 << 40))
        stack.enter_context(mock.patch.object(runner, "GROUP_EFFECT_BYTES", 1 << 40))
        # The model keeps its connections after DROP TABLE, because it tests their caches.
        stack.enter_context(mock.patch.object(runner.Connection, "is_reusable", new=True))
        model = Model(seed, place, stack)
        model.sandboxes[0].prepare(request("CREATE TABLE lost (a)"))
        model.commit_late("CREATE TABLE t (id INTEGER PRIMARY KEY, k, v)")
        if seed % 2:
            model.roll_back_a_spill_into_free_pages()
        rows = model.random.choice((0, 250, 600))
        model.commit([f"{series(rows)} INSERT INTO t SELECT 8 * i, i, hex(zeroblob(4500)) FROM s"])
        steps = (
            *[model.write] * 8,
            *[model.lose_a_commit, model.checkpoint, model.read_during_a_checkpoint] * 2,
            *(model.lose_a_definition, model.commit_late, model.write_from_a_stale_replica),
        )
        for _ in range(STEPS):
            model.random.choice(steps)()
            if model.random.random() < 0.5:
                model.check(model.sandbox())
        model.check_everything()
        model.check_that_a_missed_batch_is_found()
        model.check_that_an_edit_of_another_page_is_rejected()
        model.check_that_damage_is_found()
