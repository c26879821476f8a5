"""Writes Alembic projects, and runs them with Alembic itself or as a push does."""

from __future__ import annotations

import io
import shutil
import sqlite3
import textwrap
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import msgspec
import trio
from alembic import command
from alembic.config import Config

from runtime.common.operations.migrations import OfSet
from runtime.common.sql.sets import MigrationSet
from runtime.node.migrations.commands import Migrations
from tests.node.migrations.sandbox import released, script
from torpor.alembic_project import convert
from torpor.migration_folders import recording_sql

ENV = """
import sqlalchemy as sa
from alembic import context
metadata = sa.MetaData(naming_convention={"uq": "uq_%(table_name)s_%(column_0_name)s", "ix": "ix_%(column_0_label)s"})
options = {"target_metadata": metadata, "version_table": "versions"}
url = context.config.get_main_option("sqlalchemy.url")
if context.is_offline_mode():
    context.configure(url=url, **options)
    context.run_migrations()
else:
    with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
        context.configure(connection, **options)
        with context.begin_transaction():
            context.run_migrations()
"""
HEAD = """
import datetime, pathlib, uuid
import sqlalchemy as sa
from alembic import op
from sqlalchemy import orm
revision, down_revision = {name!r}, {parent!r}
t = sa.table("t", sa.column("id"), sa.column("a"))
class Base(orm.DeclarativeBase): pass
class T(Base):
    __tablename__ = "t"
    id = sa.Column(sa.Integer, primary_key=True)
    a = sa.Column(sa.Integer)
    e = sa.Column(sa.Text)
"""
TABLE = """
op.create_table("t", sa.Column("id", sa.Integer, primary_key=True),
    *[sa.Column(name, sa.Integer, index=True) for name in "abcd"],
    *[sa.Column(name, sa.Text, unique=True) for name in "efgh"])
"""


class Project:
    def __init__(self, root: Path) -> None:
        self.ini = root / "alembic.ini"
        self.versions = root / "migrations/versions"
        self.versions.mkdir(parents=True)
        self.ini.write_text("[alembic]\nscript_location = %(here)s/migrations\n")
        (root / "migrations/env.py").write_text(ENV)
        self.write("a", None, TABLE)

    def write(self, name: str, parent: object, upgrade: str, rest: str = "") -> None:
        body = textwrap.indent(upgrade, "    ")
        text = f"{HEAD.format(name=name, parent=parent)}\ndef upgrade():\n{body}\n{rest}"
        (self.versions / f"{name}.py").write_text(text)
        # Python would take an edit of the same size within a second for no change.
        shutil.rmtree(self.versions / "__pycache__", ignore_errors=True)

    def upgrade(self, plain: Path, revision: str = "heads") -> None:
        """Let Alembic itself migrate a plain SQLite file."""
        config = Config(self.ini)
        config.set_main_option("sqlalchemy.url", f"sqlite:///{plain}")
        command.upgrade(config, revision)

    def offline_sql(self) -> str:
        """The output of ``alembic upgrade heads --sql``."""
        config = Config(self.ini, output_buffer=(output := io.StringIO()))
        config.set_main_option("sqlalchemy.url", "sqlite://")
        command.upgrade(config, "heads", sql=True)
        return output.getvalue()

    def push(self, *before: MigrationSet) -> MigrationSet:
        store = SimpleNamespace(
            load=trio.lowlevel.checkpoint, copy=SimpleNamespace(of=lambda _: before)
        )
        node = Migrations(None, store, None, None, None, 60)
        recorded = msgspec.to_builtins(trio.run(node.recorded, OfSet(app="shop", match="t-*")))
        return released({"alembic.sql": self.sql(recorded["migrations"])}, *before)

    def sql(self, recorded: Sequence[object] = ()) -> str:
        """What a push sends. Both runs share this process, which is quicker."""
        return recording_sql(convert(self.ini, recorded, convert(self.ini, recorded)))


def tenant_from(plain: Path) -> Path:
    """Return a replica's file with the contents of a plain SQLite file."""
    file = plain.with_suffix(".sqlite")
    with closing(sqlite3.connect(plain)) as db:
        script(file, "\n".join(db.iterdump()))
    return file
