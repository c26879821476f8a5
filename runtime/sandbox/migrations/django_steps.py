"""The migrations that Django's ``migrate_tenants`` pushes (:mod:`torpor.django.deploy`).

Each is a *step*: one recorded run of ``migrate``, which adds its own rows to Django's table. Steps
do not begin at an empty database, and Django itself may migrate a tenant between two of them. So
only that table says whether a step fits a database.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from runtime.common.sql.plans import Migration, Plan
from runtime.sandbox.migrations.tool_tables import DJANGO

FILE: Final = "django.json"
"""The only file of such a push. An older release rejects it, since it is not SQL."""

type _Keys = list[tuple[str, str]]


class Conditions(msgspec.Struct):
    """A step ``adds`` some of Django's migrations, each given by its application and name. It fits
    a database that has all of ``needs``, and none of ``adds`` and ``lacks``."""

    needs: _Keys
    adds: _Keys
    lacks: _Keys


class Step(Conditions):
    name: str
    statements: list[str]

    @property
    def keys(self) -> dict[str, dict[str, str]]:
        conditions = Conditions(self.needs, self.adds, self.lacks)
        return {"django": {"source": msgspec.json.encode(conditions).decode()}}


def _conditions(migration: Migration) -> Conditions:
    return msgspec.json.decode(migration.keys["django"]["source"], type=Conditions)


def standing(db: Any, plan: Plan, recorded: int) -> tuple[list[str], str]:
    """Return the names of the steps that a database has, and why the others do not fit it, or an
    empty string. ``recorded`` is the number of its last step in Torpor's own record."""
    has_table = db.execute("SELECT 1 FROM main.sqlite_schema WHERE name = ?", (DJANGO,)).fetchall()
    applied = {*db.execute(f"SELECT app, name FROM main.{DJANGO}")} if has_table else set[Any]()
    steps = [*map(_conditions, plan.migrations)]
    count = max(
        [recorded, *(n for n, step in enumerate(steps, 1) if applied.issuperset(step.adds))]
    )
    for step in steps[count:]:
        for keys, problem in (
            ({*step.needs} - applied, "lacks"),
            ({*step.adds, *step.lacks} & applied, "already has"),
        ):
            if keys:
                migration = ".".join(min(keys))
                return plan.names[
                    :count
                ], f"it {problem} {migration}: run `manage.py migrate_tenants`"
        applied.update(step.adds)
    return plan.names[:count], ""
