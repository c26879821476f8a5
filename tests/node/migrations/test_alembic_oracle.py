"""Generated Alembic projects, with tenants that have rows at any revision. Each push is rejected,
or gives a tenant the schema, rows and version table that Alembic gives a plain SQLite file."""

from __future__ import annotations

import random
import re
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from alembic.util import CommandError

from runtime.common.sql import lexer
from runtime.common.sql.sets import MigrationSet
from tests.node.migrations.alembic_projects import Project, tenant_from
from tests.node.migrations.sandbox import in_plain_sqlite, migrate, released

# `{own}` is the revision's name, and `{table}` the table of it or of one of its ancestors. Alembic
# leaves the order of branches open, so the steps commute. None may run twice unnoticed.
CREATE = """
op.create_table("{own}", sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("n", sa.Integer), sa.Column("key", sa.Text, unique=True), sa.Column("old", sa.Text))
op.execute("UPDATE t SET a = a + 1")
"""
OFFLINE = [
    "op.execute('UPDATE {table} SET n = n * 3 WHERE key IS NULL')",
    'op.execute("INSERT INTO {own} (n) SELECT id FROM t")',
    "op.execute('DELETE FROM {table} WHERE n < 0')",
    "op.create_index('ix_{own}', '{table}', ['n'])",
    "op.add_column('{table}', sa.Column('from_{own}', sa.Text, server_default='x'))",
    "op.add_column('{own}', sa.Column('more', sa.Text, server_default='x'))",
]
ONLINE = [
    "with op.batch_alter_table('{own}') as batch: batch.drop_column('old')",
    "with op.batch_alter_table('{table}', recreate='always'): pass",
    "if sa.inspect(op.get_bind()).has_table('{table}'): op.execute('UPDATE t SET b = b + 1')",
    "s = orm.Session(op.get_bind()); s.query(T).update(dict(a=T.a + 2), synchronize_session=False)",
]
BY_ROWS = [
    "if op.get_bind().scalar(sa.text('SELECT count(*) FROM t')): op.execute('UPDATE t SET c = 1')",
    "if op.get_bind().execute(t.update().values(a=t.c.a)).rowcount: op.execute('UPDATE t SET c = 1')",
    "try: op.execute(\"UPDATE t SET e = 'same'\")\nexcept sa.exc.IntegrityError: op.execute('UPDATE t SET c = 1')",
    "op.execute(f'UPDATE t SET d = {{op.get_bind().connection.total_changes}}')",
    "op.execute(f\"UPDATE t SET d = '{{uuid.uuid4()}}'\")",
]
HIDDEN = "whether that depends on|no record of the first migration"
"""The errors for a dependency that a file does not show, which may be the first revision."""
OUT_OF_ORDER = "recorded for the schema without"


def grow(project: Project, dice: random.Random, ancestors: dict[str, set[str]], steps) -> bool:
    """Add a revision, and return whether it has a step that depends on rows."""
    own = f"r{dice.randrange(10**6):06}"
    picked = dice.sample([*ancestors], min(len(ancestors), dice.choice([1, 2, 2, 3])))
    newest = [name for name in picked if not any(name in ancestors[other] for other in picked)]
    if len(newest) > 1:  # Alembic fails on a merge that also names an ancestor of a parent.
        picked = newest
    parents = newest[: dice.choice([0, 1, 1, 1, 2, 3])]
    dependencies = [name for name in picked if name not in parents]
    ancestors[own] = {*picked, *(older for name in picked for older in ancestors[name])}
    chosen = dice.sample(steps, 2)
    if by_rows := steps != OFFLINE and dice.random() < 0.03:
        chosen.append(dice.choice(BY_ROWS))
    table = dice.choice(sorted(ancestors[own] - {"a"} | {own}))
    upgrade = "\n".join([CREATE, *chosen]).format(own=own, table=table)
    project.write(own, tuple(parents) or None, upgrade, f"depends_on = {dependencies or None}")
    return by_rows


def plain_at(project: Project, revision: str, plain: Path) -> None:
    project.upgrade(plain, revision)
    with closing(sqlite3.connect(plain, autocommit=True)) as db:
        db.execute("INSERT INTO t (a, b) VALUES (5, 0), (6, 0)")
        for (table,) in db.execute(
            "SELECT name FROM sqlite_schema WHERE name GLOB 'r*'"
        ).fetchall():
            db.execute(f"INSERT INTO {table} (n, key) VALUES (1, NULL), (-1, NULL), (2, 'k')")


def contents(db: Any) -> dict[str, object]:
    """Describe a database, without the order of columns, which follows that of the branches."""
    described: dict[str, object] = {}
    for kind, name, sql in db.execute(
        "SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL"
    ):
        described[f"{kind} {name}"] = Counter(lexer.tokens(sql.replace('"', "")))
        if kind == "table":
            columns = db.execute(
                f"SELECT name, type, dflt_value FROM pragma_table_info('{name}')"
            ).fetchall()
            names = ", ".join(sorted(column[0] for column in columns))
            described[name] = sorted(columns), Counter(db.execute(f"SELECT {names} FROM {name}"))
    return described


def outcomes(seed: int, root: Path) -> list[str]:
    """Push a growing project twice. Each push brings a new tenant from Alembic."""
    dice = random.Random(seed)
    project = Project(root)
    is_file = seed % 4 == 3
    ancestors = {"a": set[str]()}
    pushed: list[MigrationSet] = []
    tenants: dict[Path, Path] = {}
    results: list[str] = []
    for push in range(2):
        steps = OFFLINE if is_file else OFFLINE + ONLINE
        by_rows = [grow(project, dice, ancestors, steps) for _ in range(dice.randint(2, 4))]
        try:
            text = {"all.sql": project.offline_sql()} if is_file else None
            pushed = [released(text, *pushed) if text else project.push(*pushed)]
        except CommandError:
            assert any(by_rows), seed
            return [*results, "rejected"]
        plain_at(project, dice.choice([*ancestors]), plain := root / f"plain{push}")
        tenants[plain] = tenant_from(plain)
        for plain, file in [*tenants.items()]:
            if error := migrate(file, pushed[0].plan).error:
                assert re.search(HIDDEN if is_file else OUT_OF_ORDER, error.detail), seed
                del tenants[plain]
                results.append("rejected")
                continue
            project.upgrade(plain)
            with closing(sqlite3.connect(plain)) as db:
                expected = contents(db)
            with in_plain_sqlite(file) as db:
                assert contents(db) == expected, seed
            results.append("same")
    return results


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 200), marks=pytest.mark.long)], ids=["ci", "long"]
)
def test_push_is_rejected_or_gives_what_alembic_gives(tmp_path: Path, seeds: range) -> None:
    counts = Counter(result for seed in seeds for result in outcomes(seed, tmp_path / str(seed)))
    print(counts)
    assert counts["same"] > 2 * counts["rejected"]
