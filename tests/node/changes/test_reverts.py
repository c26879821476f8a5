"""Reverts on a file without a cluster. After one, a query has to give what it gives in plain SQLite
if the wrong write has never run. Each case runs with recorded rows, and with rows from past
states."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import astuple, replace

from runtime.common.operations.changes import Preview
from runtime.sandbox.session import effects
from runtime.sandbox.session.revert.steps import Revert
from tests.common.sql.database import plain
from tests.node.changes.logged import Logged, Rejected, logged, numbers

USERS = """CREATE TABLE users (id INTEGER PRIMARY KEY, name UNIQUE, role, seen);
    CREATE TABLE cards (id INTEGER PRIMARY KEY, user REFERENCES users ON DELETE CASCADE);
    INSERT INTO users VALUES (1, 'ada', 'user', 0), (2, 'bo', 'admin', 0);
    INSERT INTO cards VALUES (1, 2)"""
EVERYONE = "SELECT * FROM users LEFT JOIN cards ON user = users.id"
DEMOTE = "UPDATE users SET role = 'user'"
NEW_USER = "DELETE FROM users WHERE id = 2; INSERT INTO users (name, role) VALUES ('eve', 'user')"
DOCS = "CREATE TABLE docs (id INTEGER PRIMARY KEY, body, live);"
VECTORS = """CREATE VIRTUAL TABLE e USING vec0(v float[2], chunk_size=8);
    INSERT INTO e (rowid, v) VALUES (2, '[1,0]'), (3, '[0,1]');"""
TEA = "SELECT rowid FROM search('tea') ORDER BY 1"


def indexed(options: str = ", content=docs", value: str = "{}.body", when: str = "") -> str:
    """Return a schema in which triggers keep a full-text index. The order of the two triggers
    after an update matters: the newer one fires first."""
    add = f"INSERT INTO search (rowid, body) VALUES (new.id, {value.format('new')})"
    remove = f"INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, {value})"
    remove = remove.format("old") if options else "DELETE FROM search WHERE rowid = old.id"
    triggers = [("INSERT", "new", add), ("DELETE", "old", remove)]
    triggers += [("UPDATE", "new", add), ("UPDATE", "old", remove)]
    return f"{DOCS} CREATE VIRTUAL TABLE search USING fts5(body{options});" + "".join(
        f"CREATE TRIGGER t{n} AFTER {event} ON docs {when.format(row)} BEGIN {body}; END;"
        for n, (event, row, body) in enumerate(triggers)
    )


ONLY_DELETE_TRIGGER = f"""{DOCS} CREATE VIRTUAL TABLE search USING fts5(body, content=docs);
    CREATE TRIGGER gone AFTER DELETE ON docs BEGIN
      INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body); END;
    INSERT INTO docs VALUES (1, 'tea', 1); INSERT INTO search (search) VALUES ('rebuild')"""

PUBLISHED = f"""{DOCS} CREATE VIRTUAL TABLE search USING fts5(body);
    INSERT INTO docs VALUES (1, 'tea', 0), (2, 'tea', 0);
    CREATE TRIGGER published AFTER UPDATE ON docs WHEN new.live = 1 AND old.live = 0 BEGIN
      INSERT INTO search (rowid, body) VALUES (new.id, new.body); END"""
WITHDRAWN = """CREATE TRIGGER withdrawn AFTER UPDATE ON docs WHEN (old.live = 1) AND 0 = new.live
    BEGIN DELETE FROM search WHERE rowid = old.id; END"""
PUBLISH = "UPDATE docs SET live = 1 WHERE id = {}"

TWO_DOCS = "INSERT INTO docs (body) VALUES ('tea'), ('rice');"
NEW_DOC = "INSERT INTO docs (body) VALUES ('green tea')"
FIRST_DOC = "DELETE FROM docs WHERE id = 1"
EXTRACTED = f"{indexed(options='')} {TWO_DOCS} UPDATE search SET body = 'extracted tea'"
TEXTS = "SELECT rowid, * FROM search"
DISCARDED = f"""{DOCS} {TWO_DOCS} {VECTORS}
    CREATE TRIGGER stale AFTER UPDATE ON docs BEGIN DELETE FROM e WHERE rowid = old.id; END"""
EXTERNAL_FTS4 = f"""{DOCS} CREATE VIRTUAL TABLE search USING fts4(body, content=docs);
    CREATE TRIGGER i AFTER INSERT ON docs BEGIN
      INSERT INTO search (docid, body) VALUES (new.id, new.body); END;
    CREATE TRIGGER d BEFORE DELETE ON docs BEGIN DELETE FROM search WHERE docid = old.id; END;
    {TWO_DOCS}"""
NOT_RESTORED = "no triggers are known to restore the virtual table"


class Case(NamedTuple):
    setup: str
    wrong: str
    later: list[str]
    expected: str
    """A query that must agree with SQLite, or a part of the error."""


EXACT = {
    "later write to another column": Case(USERS, DEMOTE, ["UPDATE users SET seen = 5"], EVERYONE),
    "cascade": Case(USERS, "DELETE FROM users", ["INSERT INTO users (id) VALUES (9)"], EVERYONE),
    "replaced parent": Case(USERS, NEW_USER, ["UPDATE users SET seen = 1 WHERE id = 1"], EVERYONE),
    "changed keys": Case(USERS, "DELETE FROM cards; UPDATE users SET id = id - 1", [], EVERYONE),
    "swap in a unique index": Case(
        USERS,
        "UPDATE users SET name = id; UPDATE users SET name = iif(id = 1, 'bo', 'ada')",
        ["UPDATE users SET seen = id"],
        EVERYONE,
    ),
    "added column": Case(
        USERS,
        "DELETE FROM users WHERE id = 2; UPDATE users SET seen = 1",
        ["ALTER TABLE users ADD age DEFAULT 7; UPDATE users SET age = 8 WHERE id = 1"],
        EVERYONE,
    ),
    "new index, statistics and VACUUM": Case(
        USERS,
        "DELETE FROM users",
        ["CREATE INDEX i ON users (role)", "ANALYZE", "VACUUM"],
        EVERYONE,
    ),
    "large later insert": Case(
        USERS,
        f"{DEMOTE}; DELETE FROM cards",
        [f"{numbers(8000)} INSERT INTO users (name) SELECT 'new' || i FROM n"],
        EVERYONE,
    ),
    "2,000 rows": Case(
        f"""CREATE TABLE orders (id TEXT PRIMARY KEY, customer, status, cents, created); {numbers(2000)}
        INSERT INTO orders SELECT printf('%036d', i), printf('%036d', i), 'paid', i,
          printf('%0200d', i) FROM n""",
        "DELETE FROM orders",
        [],
        "SELECT rowid, * FROM orders",
    ),
    "row ids": Case(
        f"""CREATE TABLE docs (id TEXT PRIMARY KEY); {VECTORS}
        INSERT INTO docs VALUES ('gone'), ('cats'), ('dogs'); DELETE FROM docs WHERE id = 'gone'""",
        "DELETE FROM docs",
        [],
        "SELECT id FROM e JOIN docs ON docs.rowid = e.rowid WHERE v MATCH '[1,0]' AND k = 1",
    ),
    "keys with NULL, and a text that is not UTF-8": Case(
        """CREATE TABLE t (k TEXT PRIMARY KEY, v);
        INSERT INTO t VALUES (NULL, 1), (NULL, CAST(x'ff' AS TEXT)), (NULL, 3)""",
        "DELETE FROM t WHERE rowid = 2; UPDATE t SET v = 1.0 WHERE v = 1",
        ["UPDATE t SET v = 4 WHERE v = 3"],
        "SELECT rowid, hex(v), typeof(v) FROM t",
    ),
    "collation of the key": Case(
        """CREATE TABLE t (k TEXT COLLATE NOCASE, v, PRIMARY KEY (k COLLATE BINARY)) WITHOUT ROWID;
        INSERT INTO t VALUES ('A', 1), ('b', 2)""",
        "INSERT INTO t VALUES ('a', 3), ('B', 4); UPDATE t SET v = 5 WHERE v = 1",
        [],
        "SELECT * FROM t",
    ),
    "ordinary full-text table": Case(
        indexed(options="") + "INSERT INTO docs (body) VALUES ('tea'), ('rice')",
        "DELETE FROM docs WHERE id = 1",
        ["INSERT INTO docs (body) VALUES ('green tea')"],
        TEA,
    ),
    "two triggers after an update": Case(
        indexed(options="") + "INSERT INTO docs (body) VALUES ('tea'), ('rice')",
        "UPDATE docs SET body = 'oops'",
        ["INSERT INTO docs (body) VALUES ('green tea')"],
        TEA,
    ),
    "index of an expression": Case(
        indexed(value="{}.body ->> 'title'")
        + """INSERT INTO docs (body) VALUES ('{"title":"rice","private":"tea"}'), ('{"title":"tea"}')""",
        "DELETE FROM docs WHERE id = 2",
        [],
        TEA,
    ),
    "index that a trigger only adds to": Case(PUBLISHED, PUBLISH.format(1), [], TEA),
    "index that two triggers keep in both directions": Case(
        f"{PUBLISHED}; {WITHDRAWN}", PUBLISH.format(1), [PUBLISH.format(2)], TEA
    ),
    "new trigger on the parent": Case(
        USERS,
        "DELETE FROM cards",
        ["CREATE TRIGGER t AFTER INSERT ON users BEGIN SELECT 1; END"],
        EVERYONE,
    ),
    "index with only a delete trigger": Case(ONLY_DELETE_TRIGGER, "DELETE FROM docs", [], TEA),
    "index that the request and a trigger have written": Case(
        indexed(options="") + "INSERT INTO docs (body) VALUES ('tea'), ('tea')",
        "DELETE FROM docs WHERE id = 1; DELETE FROM search WHERE rowid = 2",
        [],
        TEA,
    ),
    "text that the program has indexed": Case(EXTRACTED, "DELETE FROM docs", [], TEXTS),
    "swapped unique values that a trigger validates": Case(
        """CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1), (2), (3);
        CREATE TRIGGER v BEFORE UPDATE ON t WHEN new.a IS NULL BEGIN SELECT RAISE(ABORT, 'no'); END""",
        "UPDATE t SET a = -a; UPDATE t SET a = 4 + a",
        [],
        "SELECT rowid, a FROM t ORDER BY 1",
    ),
    "tree whose parents a trigger validates": Case(
        """CREATE TABLE t (id INTEGER PRIMARY KEY, parent);
        CREATE TRIGGER v BEFORE INSERT ON t WHEN new.parent AND new.parent NOT IN (SELECT id FROM t)
          BEGIN SELECT RAISE(ABORT, 'no parent'); END;
        INSERT INTO t VALUES (5, NULL), (2, 5), (3, 2), (1, 3)""",
        "DELETE FROM t",
        [],
        "SELECT * FROM t",
    ),
    "stock that triggers validate and maintain": Case(
        """CREATE TABLE stock (id INTEGER PRIMARY KEY, n); CREATE TABLE orders (id REFERENCES stock, n);
        CREATE TRIGGER v BEFORE INSERT ON orders BEGIN
          SELECT RAISE(ABORT, 'sold out') FROM stock WHERE n < new.n; END;
        CREATE TRIGGER i AFTER INSERT ON orders BEGIN UPDATE stock SET n = n - new.n; END;
        CREATE TRIGGER d AFTER DELETE ON orders BEGIN UPDATE stock SET n = n + old.n; END;
        INSERT INTO stock VALUES (1, 5); INSERT INTO orders VALUES (1, 4)""",
        "DELETE FROM orders",
        [],
        "SELECT * FROM stock, orders",
    ),
    "soft delete": Case(
        f"""{DOCS} {TWO_DOCS} CREATE VIRTUAL TABLE search USING fts5(body);
        INSERT INTO search SELECT body FROM docs; CREATE TRIGGER hidden AFTER UPDATE ON docs BEGIN
          DELETE FROM search WHERE rowid = new.id AND NOT new.live; END""",
        "UPDATE docs SET live = 0",
        [],
        TEXTS,
    ),
    "update that discards a vector": Case(
        DISCARDED, "UPDATE docs SET body = 'oops'", [], "SELECT rowid, v FROM e"
    ),
    "external content, and a later write of the same row": Case(
        indexed() + TWO_DOCS, "UPDATE docs SET body = 'oops'", [PUBLISH.format(1), NEW_DOC], TEA
    ),
    "later write of the same row that fires no trigger": Case(
        indexed().replace("UPDATE ON", "UPDATE OF body ON") + TWO_DOCS,
        "UPDATE docs SET body = 'oops'",
        [PUBLISH.format(1)],
        TEA,
    ),
    "indexed row whose row id was taken": Case(
        indexed().replace("INTEGER", "TEXT").replace(".id", ".rowid")
        + "INSERT INTO docs VALUES ('a', 'tea', 1)",
        "DELETE FROM docs",
        ["INSERT INTO docs VALUES ('b', 'rice', 1)"],
        "SELECT id FROM search('tea') JOIN docs ON docs.rowid = search.rowid",
    ),
    "FTS4 with external content": Case(
        EXTERNAL_FTS4, FIRST_DOC, [], "SELECT docid FROM search WHERE body MATCH 'tea'"
    ),
    "vectors": Case(
        VECTORS,
        "DELETE FROM e WHERE rowid = 2; UPDATE e SET v = '[5,5]' WHERE rowid = 3",
        [],
        "SELECT rowid, distance FROM e WHERE v MATCH '[1,0]' AND k = 2",
    ),
}

CONFLICTS = {
    "id that one transaction has reused": Case(
        USERS,
        DEMOTE,
        [f"BEGIN; {NEW_USER}; COMMIT"],
        'users {"id":2} was inserted again by the later write at 1.2',
    ),
    "id that another row has got by an update": Case(
        USERS,
        DEMOTE,
        [
            "DELETE FROM cards; UPDATE users SET id = 3 WHERE id = 2; UPDATE users SET id = 2 WHERE id = 1"
        ],
        'users {"id":2} was inserted again',
    ),
    "parent whose id a large insert has reused": Case(
        USERS,
        "DELETE FROM cards",
        [
            "DELETE FROM users WHERE id = 2",
            f"{numbers(8000)} INSERT INTO users (name) SELECT i FROM n",
        ],
        'cards {"id":1} would get another parent in users',
    ),
    "parent that was deleted": Case(
        USERS, "DELETE FROM cards", ["DELETE FROM users"], "would have no parent in users"
    ),
    "parent table that was created anew": Case(
        USERS,
        "DELETE FROM cards",
        [
            "DROP TABLE users",
            "CREATE TABLE users (id INTEGER PRIMARY KEY); INSERT INTO users VALUES (2)",
        ],
        "refers to users, which the later write at 1.2 has altered",
    ),
    "later child of a new row": Case(
        USERS, NEW_USER, ["INSERT INTO cards VALUES (7, 2)"], "is the parent of a row of cards"
    ),
    "value that was set again on purpose": Case(
        USERS,
        DEMOTE,
        [f"UPDATE users SET role = '{role}' WHERE id = 2" for role in ("admin", "user")],
        'users {"id":2} was updated by the later write at 1.3',
    ),
    "row that was added and removed again": Case(
        USERS,
        "DELETE FROM cards",
        ["INSERT INTO cards VALUES (1, 2)", "DELETE FROM cards"],
        'cards {"id":1} was deleted by the later write at 1.3',
    ),
    "trigger that has seen the wrong value": Case(
        f"""{USERS}; CREATE TABLE audit (role);
        CREATE TRIGGER t AFTER UPDATE OF seen ON users BEGIN INSERT INTO audit VALUES (new.role); END""",
        DEMOTE,
        ["UPDATE users SET seen = 1"],
        "was updated by the later write",
    ),
    "unique value that a later row has": Case(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE); INSERT INTO t VALUES (1, 1)",
        "DELETE FROM t",
        ["INSERT INTO t VALUES (2, 1)"],
        "UNIQUE constraint failed: t.v",
    ),
    "row ids that VACUUM has changed": Case(
        "CREATE TABLE t (v); INSERT INTO t VALUES (1), (2), (0)",
        "UPDATE t SET v = 0 WHERE v = 2",
        ["DELETE FROM t WHERE v = 1", "VACUUM"],
        "the later write at 1.3 has altered or dropped the table t",
    ),
    "column that was dropped and added again": Case(
        USERS, DEMOTE, ["ALTER TABLE users DROP role; ALTER TABLE users ADD role"], "has altered"
    ),
    "new trigger": Case(
        USERS, DEMOTE, ["CREATE TRIGGER t AFTER INSERT ON users BEGIN SELECT 1; END"], "has altered"
    ),
    "CHECK that was added later": Case(
        "CREATE TABLE t (n); INSERT INTO t VALUES (-1)",
        "DELETE FROM t",
        ["ALTER TABLE t ADD CONSTRAINT positive CHECK (n > 0)"],
        "CHECK constraint failed: positive",
    ),
    "trigger that validates an update": Case(
        f"""{USERS}; CREATE TRIGGER t AFTER UPDATE ON users BEGIN
          SELECT RAISE(ABORT, 'two admins') WHERE (SELECT sum(role = 'admin') FROM users) > 1; END""",
        DEMOTE,
        ["INSERT INTO users (role) VALUES ('admin')"],
        "two admins",
    ),
    "trigger that validates within a write": Case(
        f"""{USERS}; CREATE TRIGGER t AFTER INSERT ON cards BEGIN
          UPDATE users SET seen = iif(seen, RAISE(ABORT, 'seen'), 1); END""",
        "DELETE FROM cards",
        ["UPDATE users SET seen = 1"],
        "the trigger t cannot check it without writing",
    ),
    "text that the program has indexed": Case(EXTRACTED, FIRST_DOC, [NEW_DOC], NOT_RESTORED),
    "indexed value of another table that has changed since": Case(
        "CREATE TABLE author (name); INSERT INTO author VALUES ('ada');"
        + indexed(options="").replace("new.body", "(SELECT name FROM author)")
        + TWO_DOCS,
        "DELETE FROM docs",
        ["UPDATE author SET name = 'eve'"],
        NOT_RESTORED,
    ),
    "later vector that the revert would discard": Case(
        DISCARDED, PUBLISH.format(1), ["INSERT INTO e (rowid, v) VALUES (1, '[1,1]')"], NOT_RESTORED
    ),
    "document that would get another row id": Case(
        indexed(options="").replace("(new.id,", "(NULL,") + TWO_DOCS,
        FIRST_DOC,
        [NEW_DOC],
        NOT_RESTORED,
    ),
    "words that would come back in another order": Case(
        indexed(options="").replace("fts5(body", "fts5(body, content='', contentless_delete=1")
        + f"{NEW_DOC}; {TWO_DOCS} UPDATE search SET body = 'tea green' WHERE rowid = 1",
        FIRST_DOC,
        [NEW_DOC],
        NOT_RESTORED,
    ),
    "FTS4 with external content": Case(EXTERNAL_FTS4, FIRST_DOC, [NEW_DOC], NOT_RESTORED),
    "index that was emptied since": Case(
        indexed(),
        NEW_DOC,
        ["INSERT INTO search (search) VALUES ('delete-all')"],
        "a trigger or a virtual table rejects its rows",
    ),
    "draft that was indexed later": Case(
        f"{PUBLISHED}; {WITHDRAWN}",
        "UPDATE docs SET body = 'oops'",
        [PUBLISH.format(1)],
        'docs {"id":1} was updated by the later write',
    ),
    "index without triggers that was written since": Case(
        ONLY_DELETE_TRIGGER,
        "DELETE FROM docs",
        ["INSERT INTO search (rowid, body) VALUES (5, 'tea')"],
        NOT_RESTORED,
    ),
    "index that a trigger only adds to, and that was written since": Case(
        PUBLISHED, PUBLISH.format(1), [PUBLISH.format(2)], "write at 1.2 has changed search"
    ),
}


@pytest.fixture(params=["recorded", "compared"])
def db(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Logged]:
    if request.param == "compared":
        monkeypatch.setattr(effects, "_EVENTS", 0)
    with logged() as database:
        yield database


def play(db: Logged, case: Case) -> int:
    """Return the index of the wrong write."""
    for script in (case.setup, case.wrong, *case.later):
        db.write(script)
        assert db.error is None
    return 1


@pytest.mark.slow
@pytest.mark.parametrize("case", EXACT.values(), ids=EXACT)
def test_revert_gives_the_rows_of_sqlite_without_the_wrong_write(db: Logged, case: Case) -> None:
    wrong = play(db, case)
    with_wrong_write = db.select(case.expected)
    tried = db.revert(wrong, dry_run=True)
    assert replace(tried, preview=UNSET) == db.revert(wrong, rows=tried.rows)
    with closing(plain()) as oracle:
        oracle.execute(";".join((case.setup, *case.later))).fetchall()
        assert db.select(case.expected) == oracle.execute(case.expected).fetchall()
    db.revert(len(db.effects) - 1)
    assert db.select(case.expected) == with_wrong_write


@pytest.mark.slow
@pytest.mark.parametrize("case", CONFLICTS.values(), ids=CONFLICTS)
def test_revert_names_the_later_write_that_is_in_its_way(db: Logged, case: Case) -> None:
    wrong = play(db, case)
    with pytest.raises(Rejected) as rejected:
        db.revert(wrong)
    assert (rejected.value.type, case.expected in str(rejected.value)) == ("conflict", True)


def test_statistics_of_the_emptied_tables_do_not_make_a_revert_quadratic(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def instructions(later: str) -> int:
        """Return the thousands of instructions that SQLite runs to put the rows back."""
        ticks: list[None] = []

        def counted(self: Revert, *arguments: Any, **named: Any) -> Any:
            self._db.set_progress_handler(lambda: bool(ticks.append(None)), 1000, id="test")
            return apply(self, *arguments, **named)

        fill = f"""{USERS}; {numbers(500)} INSERT INTO users (name) SELECT i FROM n;
            INSERT INTO cards (user) SELECT id FROM users"""
        monkeypatch.setattr(Revert, "apply", counted)
        with logged() as db:
            db.revert(play(db, Case(fill, "DELETE FROM users WHERE id != 2", [later], "")))
            assert db.select("SELECT count(*) FROM cards") == [(503,)]
            if later == "ANALYZE":
                assert db.select("SELECT stat FROM sqlite_stat1 WHERE tbl = 'cards'") == [("2",)]
        return len(ticks)

    apply = Revert.apply
    assert instructions("ANALYZE") < 2 * instructions("SELECT 1")


def test_write_and_its_revert_cancel_each_other(db: Logged) -> None:
    first, second = play(db, Case(USERS, DEMOTE, ["DELETE FROM users"], "")), 2
    db.revert(second)
    db.revert(3)
    with pytest.raises(Rejected, match=r"deleted by the later write at 1\.4"):
        db.revert(first)
    db.revert(4)
    db.revert(first)
    assert db.select("SELECT name FROM users WHERE role = 'admin'") == [("bo",)]
    with pytest.raises(Rejected, match=r"already reverted, by the one at 1\.6"):
        db.revert(first)


def test_dry_run_previews_the_rows_that_it_does_not_skip(db: Logged) -> None:
    setup = (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)"
    )
    wrong = "UPDATE t SET v = 0 WHERE id < 3; DELETE FROM t WHERE id = 3"
    index = play(db, Case(setup, wrong, ["UPDATE t SET v = 9 WHERE id = 2"], ""))
    preview = db.revert(index, skip=True, dry_run=True).preview
    assert isinstance(preview, Preview)
    assert [astuple(change)[2:] for change in preview.changes] == [
        ({"id": 1}, {"v": 1}, {"v": 0}),
        ({"id": 3}, {"id": 3, "v": 3}, None),
    ]
    assert astuple(preview.tables["t"]) == (1, 1, 0)
    with pytest.raises(Rejected, match="is now 2, and not 3") as rejected:
        db.revert(index, skip=True, rows=3)
    assert rejected.value.type == "conflict"
    assert db.select("SELECT * FROM t") == [(1, 0), (2, 9)]


def test_skipped_row_takes_its_children_with_it_and_all_are_listed(db: Logged) -> None:
    later = "INSERT INTO users VALUES (2, 'eve', 'user', 0)"
    reverted = db.revert(play(db, Case(USERS, "DELETE FROM users", [later], "")), skip=True)
    assert db.select(
        "SELECT name, cards.id FROM users LEFT JOIN cards ON user = users.id ORDER BY 1"
    ) == [
        ("ada", None),
        ("eve", None),
    ]
    assert (reverted.rows, reverted.skipped_rows) == (1, 2)
    assert [(row.table, row.old) for row in reverted.skipped] == [
        ("users", {"id": 2, "name": "bo", "role": "admin", "seen": 0}),
        ("cards", {"id": 1, "user": 2}),
    ]


@pytest.mark.parametrize("action", ["ABORT, 'no'", "FAIL, 'no'", "ROLLBACK, 'no'", "IGNORE"])
@pytest.mark.parametrize("write", ["", "INSERT INTO audit VALUES (new.guest || '; end');"])
def test_row_that_a_trigger_rejects_is_a_conflict(action: str, write: str) -> None:
    setup = f"""CREATE TABLE stays (guest TEXT PRIMARY KEY, begin); CREATE TABLE audit (guest);
        INSERT INTO stays VALUES ('ada', 1), ('bo', 2);
        CREATE TRIGGER booked BEFORE INSERT ON stays WHEN new.begin BEGIN {write}
          SELECT RAISE({action}) FROM stays WHERE begin = new.begin; END"""
    with logged() as db:
        later = "INSERT INTO stays VALUES ('eve', 2)"
        wrong = play(db, Case(setup, "DELETE FROM stays", [later], ""))
        with pytest.raises(Rejected, match='"bo"} would now violate a constraint'):
            db.revert(wrong)
        assert db.revert(wrong, skip=True).skipped_rows == 1
        assert db.select("SELECT guest FROM stays ORDER BY 1") == [("ada",), ("eve",)]
        assert [*db.effects[-1].tables] == ["stays"]


def test_index_gets_the_rows_that_are_not_skipped(db: Logged) -> None:
    db.revert(play(db, Case(indexed() + TWO_DOCS, "DELETE FROM docs", [NEW_DOC], "")), skip=True)
    assert db.select("SELECT body FROM search('tea OR rice')") == [("green tea",), ("rice",)]


def test_skipped_row_does_not_excuse_the_lost_text_of_another_row(db: Logged) -> None:
    wrong = play(db, Case(EXTRACTED, "DELETE FROM docs", [NEW_DOC], ""))
    with pytest.raises(Rejected, match=NOT_RESTORED):
        db.revert(wrong, skip=True)


def test_vector_does_not_belong_to_a_skipped_row_that_has_its_id_by_chance(db: Logged) -> None:
    setup = DISCARDED.replace("old.id", "old.live") + "; UPDATE docs SET live = 2 WHERE id = 1"
    later = "DELETE FROM docs WHERE id = 2"
    wrong = play(db, Case(setup, "UPDATE docs SET body = 'oops'", [later], ""))
    with pytest.raises(Rejected, match=NOT_RESTORED):
        db.revert(wrong, skip=True)


def test_index_keeps_the_documents_of_other_requests_in_the_batch() -> None:
    with logged() as db:
        for script in (indexed() + TWO_DOCS, NEW_DOC, FIRST_DOC, NEW_DOC):
            db.write(script)
        db.revert(2, batch=range(1, 4))
        assert db.select(TEA) == [(1,), (3,), (4,)]


def test_vector_that_existed_only_within_the_batch_stops_the_revert() -> None:
    with logged() as db:
        for script in (
            DISCARDED,
            "INSERT INTO e (rowid, v) VALUES (1, '[1,1]')",
            PUBLISH.format(1),
        ):
            db.write(script)
        with pytest.raises(Rejected, match="other requests at its position"):
            db.revert(2, batch=range(1, 3))


def test_row_whose_key_was_changed_is_not_lost_if_its_old_key_is_taken(db: Logged) -> None:
    wrong = "UPDATE users SET id = 5, name = NULL WHERE id = 1"
    db.revert(play(db, Case(USERS, wrong, ["INSERT INTO users (id) VALUES (1)"], "")), skip=True)
    assert db.select("SELECT id FROM users ORDER BY 1") == [(1,), (2,), (5,)]


def test_result_counts_the_rows_whose_row_ids_were_taken(db: Logged) -> None:
    setup = "CREATE TABLE t (k TEXT PRIMARY KEY); INSERT INTO t VALUES ('a'), ('b')"
    reverted = db.revert(play(db, Case(setup, "DELETE FROM t", ["INSERT INTO t VALUES ('c')"], "")))
    assert (reverted.rows, reverted.renumbered) == (2, 1)
    assert db.select("SELECT rowid, k FROM t ORDER BY 1") == [(1, "c"), (2, "b"), (3, "a")]


def test_effects_of_the_previous_release_are_not_trusted_to_show_a_replaced_row() -> None:
    """Torpor 0.3.0 has logged a delete and an insert of one key as an update."""
    with logged() as db:
        wrong = play(db, Case(USERS, f"{DEMOTE}; DELETE FROM cards", [], ""))
        db.effects[wrong] = msgspec.structs.replace(db.effects[wrong], version=0)
        assert db.revert(wrong, dry_run=True).rows == 2
        later = db.effects[db.write(NEW_USER)]
        db.effects[-1] = msgspec.structs.replace(
            later, version=0, rows=later.rows.replace('"replaced"', '"ignored"')
        )
        with pytest.raises(Rejected, match="was updated by the later write"):
            db.revert(wrong)
