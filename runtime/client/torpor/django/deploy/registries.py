"""The rows that Django's own applications add after each ``migrate``: content types, permissions,
and the first site. Their ids differ between tenants, so this SQL finds them by their names."""

# ruff: noqa: S608 (the values are literals)

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Container, Iterator, Mapping
from typing import Any, Final

from apsw import format_sql_value as literal
from attrs import frozen

RECEIVERS: Final = frozenset(
    {
        "django.contrib.auth.management.create_permissions",
        "django.contrib.auth.management.rename_permissions_after_model_rename",
        "django.contrib.contenttypes.management.create_contenttypes",
        "django.contrib.contenttypes.management.inject_rename_contenttypes_operations",
        "django.contrib.sites.management.create_default_site",
    }
)
"""The receivers of ``pre_migrate`` and ``post_migrate`` whose effects this module reproduces."""
TABLES: Final = ("django_content_type", "auth_permission", "django_site")

_TYPES: Final = "SELECT id, app_label, model FROM django_content_type ORDER BY id"
_WITH_TYPES: Final = "auth_permission AS p JOIN django_content_type AS t ON t.id = content_type_id"
_PERMISSIONS: Final = f"SELECT p.id, app_label, model, codename, name FROM {_WITH_TYPES} ORDER BY 1"
_TYPE_ID: Final = "(SELECT id FROM django_content_type WHERE (app_label, model) = ({}, {}))"
_MISSING_TYPES: Final = (
    "FROM json_each({}) WHERE (value ->> 0, value ->> 1) NOT IN "
    "(SELECT app_label, model FROM django_content_type)"
)
_MISSING_PERMISSIONS: Final = (
    "FROM json_each({}) WHERE (value ->> 0, value ->> 1, value ->> 2) NOT IN "
    f"(SELECT app_label, model, codename FROM {_WITH_TYPES})"
)
_OF_MODELS: Final = "(app_label, model) IN (SELECT value ->> 0, value ->> 1 FROM json_each({}))"
_GUARD: Final = (
    'CREATE TABLE torpor_guard (differs CONSTRAINT "a renamed model has other content types or '
    'permissions than in the template: run `manage.py migrate_tenants`" CHECK (NOT differs))'
)

type Model = tuple[str, str]
"""An application's label and a model's name, in lower case."""
type _Rows = dict[int, list[Any]]


@frozen
class Registries:
    """The rows of one database, by their ids. Those of a table that it lacks are empty."""

    types: _Rows
    permissions: _Rows
    sites: _Rows

    @staticmethod
    def read(rows: Callable[[str], list[tuple[Any, ...]]], tables: Container[str]) -> Registries:
        def of(table: str, sql: str) -> _Rows:
            return {row[0]: [*row[1:]] for row in rows(sql)} if table in tables else {}

        return Registries(
            of("django_content_type", _TYPES),
            of("auth_permission", _PERMISSIONS),
            of("django_site", "SELECT id, domain, name FROM django_site"),
        )

    def guard(self, models: Collection[Model]) -> Iterator[str]:
        """Yield statements that fail unless a tenant has this database's rows for ``models``. What
        Django does when it renames a model depends on the rows of both its names."""
        if not models or not self.types:
            return
        conditions: list[str] = []
        for rows, table, missing in (
            (self.types, "django_content_type", _MISSING_TYPES),
            (self.permissions, _WITH_TYPES, _MISSING_PERMISSIONS),
        ):
            if rows:
                own = [row[:3] for row in rows.values() if (*row[:2],) in models]
                chosen = _OF_MODELS.format(as_json(sorted(models)))
                conditions.append(f"(SELECT count(*) FROM {table} WHERE {chosen}) <> {len(own)}")
                conditions.append(f"EXISTS (SELECT 1 {missing.format(as_json(own))})")
        yield _GUARD
        yield f"INSERT INTO torpor_guard SELECT {' OR '.join(conditions)}"
        yield "DROP TABLE torpor_guard"

    def changes_since(self, before: Registries) -> Iterator[str]:
        """Yield the statements that rename and add in a tenant what this database has."""
        for (app, old), (_, new) in _changed(before.types, self.types):
            yield (
                f"UPDATE django_content_type SET model = {literal(new)} "
                f"WHERE (app_label, model) = ({literal(app)}, {literal(old)})"
            )
        for (*_, old, _), (app, model, new, name) in _changed(before.permissions, self.permissions):
            if new != old:
                yield (
                    f"UPDATE auth_permission SET codename = {literal(new)}, name = {literal(name)} "
                    f"WHERE codename = {literal(old)} "
                    f"AND content_type_id = {_TYPE_ID.format(literal(app), literal(model))}"
                )
        if added := _added(before.types, self.types):
            yield (
                "INSERT INTO django_content_type (app_label, model) "
                f"SELECT value ->> 0, value ->> 1 {_MISSING_TYPES.format(as_json(added))}"
            )
        if added := _added(before.permissions, self.permissions):
            yield (
                "INSERT INTO auth_permission (content_type_id, codename, name) "
                f"SELECT {_TYPE_ID.format('value ->> 0', 'value ->> 1')}, value ->> 2, value ->> 3 "
                f"{_MISSING_PERMISSIONS.format(as_json(added))}"
            )
        for site_id, (domain, name) in () if before.sites else self.sites.items():
            yield (
                "INSERT INTO django_site (id, domain, name) "
                f"SELECT {site_id}, {literal(domain)}, {literal(name)} "
                "WHERE NOT EXISTS (SELECT 1 FROM django_site)"
            )

    def conditions(self, models: Mapping[Model, Container[str]]) -> Iterator[str]:
        """Yield SQL conditions, of which one is true if ``migrate`` would add a row to a tenant.
        ``models`` has the codenames of each model's permissions. Other rows are stale, and Django
        would not add them again."""
        if types := [row for row in self.types.values() if (*row,) in models]:
            yield f"EXISTS (SELECT 1 {_MISSING_TYPES.format(as_json(types))})"
        if names := [
            [app, model, codename]
            for app, model, codename, _ in self.permissions.values()
            if codename in models.get((app, model), ())
        ]:
            yield f"EXISTS (SELECT 1 {_MISSING_PERMISSIONS.format(as_json(names))})"
        if self.sites:
            yield "NOT EXISTS (SELECT 1 FROM django_site)"


def _changed(before: _Rows, after: _Rows) -> list[tuple[list[Any], list[Any]]]:
    return [(old, after[key]) for key, old in before.items() if after.get(key, old) != old]


def _added(before: _Rows, after: _Rows) -> list[list[Any]]:
    return [row for key, row in after.items() if key not in before]


def as_json(rows: object) -> str:
    """Return an SQL literal with the JSON of these rows."""
    return literal(json.dumps(rows, separators=(",", ":"), ensure_ascii=False))
