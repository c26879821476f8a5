"""Alembic removes a revision from its table once another ``depends_on`` it, so a push must not take
it for missing."""

from __future__ import annotations

import json
import re
from contextlib import closing
from pathlib import Path

import pytest

from runtime.common.sql.sets import MigrationSet
from tests.common.pages.replica import Replica
from tests.node.migrations.alembic_projects import Project, tenant_from
from tests.node.migrations.sandbox import ran, rejected, released, rows

pytestmark = pytest.mark.slow

PRICE_AND_VERSIONS = "SELECT a, version_num FROM t, versions ORDER BY 2"


@pytest.fixture
def project(tmp_path: Path) -> Project:
    project = Project(tmp_path)
    project.write("price", "a", "op.execute('INSERT INTO t (a) VALUES (5)')")
    project.write("cents", "price", "op.execute('UPDATE t SET a = a * 100')", "branch_labels = 'm'")
    project.write("tax", "price", "op.execute('CREATE TABLE tax (n)')", "depends_on = 'm'")
    return project


def tenant_at(project: Project, revision: str) -> Path:
    plain = project.ini.with_name(revision)
    project.upgrade(plain, revision)
    return tenant_from(plain)


def pushed_by_0_9(project: Project) -> MigrationSet:
    text = re.sub(r"\n-- (Depends on|Inspects).*", "", project.sql())
    return released({"alembic.sql": text.replace("price, cents -> tax", "price -> tax")})


@pytest.mark.parametrize("revision", ["a", "cents", "tax"])
@pytest.mark.parametrize("is_file", [False, True])
def test_dependency_runs_once_and_leaves_the_version_table(project, revision, is_file) -> None:
    pushed = released({"all.sql": project.offline_sql()}) if is_file else project.push()
    ran(file := tenant_at(project, revision), pushed.plan)
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "tax")]


def test_file_that_hides_a_dependency_fails_where_that_matters(project) -> None:
    project.write("vat", "cents", "pass")
    text = project.offline_sql()
    assert text.index("-> vat") < text.index("-> tax")  # So cents is no head at that step.
    plan = released({"all.sql": text}).plan
    assert "whether that depends on cents: push the project" in rejected(
        tenant_at(project, "tax"), plan
    )
    ran(file := tenant_at(project, "cents"), plan)
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "tax"), (500, "vat")]


def test_dependency_that_an_earlier_file_has_shown_stays_known(project) -> None:
    first = released({"all.sql": project.offline_sql()})
    ran(file := tenant_at(project, "a"), first.plan)
    project.write("vat", "cents", "pass")
    assert ran(file, released({"all.sql": project.offline_sql()}, first).plan) == 1
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "tax"), (500, "vat")]


def test_set_of_0_9_runs_no_dependency_twice_and_the_next_push_corrects_it(project) -> None:
    old = pushed_by_0_9(project)
    file = tenant_at(project, "tax")
    assert "whether that depends on cents" in rejected(file, old.plan)
    new = project.push(old)
    assert new.plan.digest(4) == old.plan.digest(4)
    assert ran(file, new.plan) == 0
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "tax")]


def test_next_revision_removes_the_row_that_0_9_has_left(project, tmp_path) -> None:
    old = pushed_by_0_9(project)
    ran(file := tmp_path / "db.sqlite", old.plan)
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "cents"), (500, "tax")]
    project.write("next", "tax", "pass")
    assert ran(file, project.push(old).plan) == 1
    assert rows(file, PRICE_AND_VERSIONS) == [(500, "next")]


@pytest.mark.parametrize("rebuilds", [False, True])
def test_only_a_revision_that_inspects_nothing_follows_a_later_branch(tmp_path, rebuilds) -> None:
    project = Project(tmp_path)
    rebuild = "with op.batch_alter_table('t') as batch: batch.drop_column('h')"
    project.write("b", "a", rebuild if rebuilds else "op.execute('UPDATE t SET a = 1')")
    first = project.push()
    project.write("c", "a", "op.add_column('t', sa.Column('from_c', sa.Text))")
    plan = project.push(first).plan
    file = tenant_at(project, "c")
    if rebuilds:
        assert "Alembic has applied c before b" in rejected(file, plan)
    else:
        assert ran(file, plan) == 1


@pytest.mark.parametrize(("revision", "price"), [("cents", 500), ("tax", 50_000)])
def test_export_shows_whether_0_9_has_run_a_dependency_twice(project, revision, price) -> None:
    """The changelog of 0.10 has this check."""
    text = project.sql().replace("price, cents -> tax", "price -> tax").replace("on cents", "on")
    ran(file := tenant_at(project, revision), released({"alembic.sql": text}).plan)
    with closing(Replica(file)) as replica:
        replica.export(export := file.with_name("export"))
    data = export.read_bytes()
    record = json.loads(data[-24 - int.from_bytes(data[-24:-20]) : -24])["migrations"]
    order = " ".join(row[5] for row in sorted(record, key=lambda row: row[2]))
    assert rows(file, "SELECT a FROM t") == [(price,)]
    assert ("torpor tool" in order) == (price != 500)
