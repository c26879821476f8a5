"""Generates the migrations of a Django project, and the rows of its tenants."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from itertools import count, takewhile
from pathlib import Path
from random import Random

from attrs import frozen
from django.db.migrations.state import ProjectState
from django.db.migrations.writer import MigrationWriter

APPS = ("shop", "blog", "wiki")
LINKED = ("shop", "blog")
"""These applications refer to each other. The third one's migrations are independent of theirs."""
MODEL_NAMES = ("Ant", "Bee", "Cat", "Dog", "Eel", "Fox")
"""So few that a name comes back while it still has a stale content type."""
HEAD = """
import datetime, decimal, secrets, uuid
from django.db import migrations, models
from django.db.migrations import *
from django.db.models import *
from django.db.models.functions import Abs, Lower, Now
from django.utils import timezone
from torpor.django import current_tenant

def count_groups(apps, editor):
    groups = apps.get_model("auth", "Group").objects
    groups.create(name=f"after {groups.count()}")
"""
ID = '("id", AutoField(primary_key=True))'
DEFAULTS = {
    "IntegerField(": ("0", "-7"),
    "PositiveBigIntegerField(": ("2**63 - 1",),
    "FloatField(": ("1 / 3", "-1e300"),
    "BooleanField(": ("True", "False"),
    "DecimalField(max_digits=9, decimal_places=2, ": ("decimal.Decimal('-1.50')",),
    "CharField(max_length=40, ": ("''", '"it\'s; ? :a -- /*"', "'100%'"),
    "TextField(db_collation='nocase', ": (r"'a\r\n\t😀\\'", "'\"x\"'"),
    "SlugField(": ("'007'",),
    "BinaryField(": (r"b'\0\xff'",),
    "JSONField(": ("{'a': [1, None, '%s']}",),
    "UUIDField(": ("uuid.UUID(int=5)",),
    "DateField(": ("datetime.date(2001, 2, 3)",),
    "TimeField(": ("datetime.time(4, 5, 6, 7)",),
    "DurationField(": ("datetime.timedelta(days=-1)",),
}
OTHER_FIELDS = (
    "DateTimeField(default=timezone.now)",
    "DateTimeField(auto_now_add=True)",
    "DateTimeField(db_default=Now())",
    "DateField(default=datetime.date.today)",
    "JSONField(default=dict)",
    "TextField(blank=True)",
    "IntegerField(db_default=Abs(-2) + 1)",
    "GeneratedField(expression=F('id') * 2, output_field=IntegerField(), db_persist=True)",
    "GeneratedField(expression=F('id') + 1, output_field=IntegerField(), db_persist=False)",
)
RANDOM_FIELDS = ("UUIDField(default=uuid.uuid4)", "TextField(default=secrets.token_hex())")
VALUES = (0, 1, 2, 5, "1", "2.50", "[]", '"Text"', '"text"', None)
"""Most are valid in any column, since they are JSON and not negative."""


@frozen
class Source:
    """The file of one migration. ``code`` precedes its class."""

    app: str
    name: str
    dependencies: list[tuple[str, str]]
    operations: list[str]
    replaces: tuple[tuple[str, str], ...] = ()
    code: str = ""

    @property
    def key(self) -> tuple[str, str]:
        return self.app, self.name

    def text(self) -> str:
        operations = "".join(f"        {operation},\n" for operation in self.operations)
        return (
            f"{HEAD}{self.code}\nclass Migration(migrations.Migration):\n"
            f"    dependencies = {self.dependencies}\n"
            f"    replaces = {list(self.replaces)}\n"
            f"    operations = [\n{operations}    ]\n"
        )


class Project:
    """The migrations of a project, in an order in which they can run."""

    def __init__(self, random: Random, state: ProjectState) -> None:
        self.random = random
        self.state = state
        self.sources: list[Source] = []
        self._numbers = count(1)
        self._namespace = {}
        exec(HEAD, self._namespace)

    def add(self, app: str, *operations: str, code: str = "") -> None:
        newest = {source.app: source.key for source in self.sources}
        others = LINKED if app in LINKED else (app,)
        dependencies = [newest[other] for other in others if other in newest]
        dependencies.append(("auth", "0012_alter_user_first_name_max_length"))
        self.sources.append(Source(app, self._name("m"), dependencies, [*operations], code=code))

    def squash(self, *, keeps_files: bool) -> None:
        """Squash the newest migrations, as far as they are of one application and not squashed."""
        app = self.sources[-1].app
        newest = takewhile(lambda old: old.app == app and not old.replaces, self.sources[::-1])
        replaced = [*newest][::-1]
        if not replaced:
            return
        operations = [operation for source in replaced for operation in source.operations]
        keys = tuple(source.key for source in replaced)
        if not keeps_files:
            del self.sources[-len(replaced) :]
        self.sources.append(
            Source(app, self._name("s"), replaced[0].dependencies, operations, keys)
        )

    def add_random_release(self) -> None:
        random = self.random
        if self.sources and random.random() < 0.2:
            self.squash(keeps_files=random.random() < 0.7)
        for _ in range(random.randint(1, 3)):
            app = random.choice(APPS)
            self.add(app, *(self._valid_operation(app) for _ in range(random.randint(1, 8))))

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers):03}"

    def _valid_operation(self, app: str) -> str:
        while not (operation := self._operation(app)):
            pass
        eval(operation, self._namespace).state_forwards(app, self.state)
        return operation

    def _models(self, *apps: str) -> list:
        return [model for (app, _), model in self.state.models.items() if app in apps]

    def _operation(self, app: str) -> str | None:
        """Return an operation, or None if the chosen kind is not possible."""
        models = self._models(app)
        if not models or self.random.random() < 0.1:
            return self._create_model(app)
        model = self.random.choice(models)
        if not _is_plain(model):
            return self._change_model(model) if self.random.random() < 0.3 else None
        kinds = (self._add_field, self._change_field, self._change_model, self._index, self._other)
        return self.random.choices(kinds, (4, 5, 4, 4, 2))[0](model)

    def _free_name(self, app: str) -> str | None:
        name = self.random.choice(MODEL_NAMES)
        return None if (app, name.lower()) in self.state.models else name

    def _target(self, app: str) -> str:
        models = self._models(*(LINKED if app in LINKED else (app,)))
        labels = [f"{model.app_label}.{model.name_lower}" for model in models if _is_plain(model)]
        return self.random.choice([*labels, *labels, "auth.group", "contenttypes.contenttype"])

    def _create_model(self, app: str) -> str | None:
        if not (name := self._free_name(app)):
            return None
        kind = self.random.random()
        if kind < 0.12:
            return f"CreateModel({name!r}, [], {{'proxy': True}}, ('auth.group',))"
        if kind < 0.2:
            return f"CreateModel({name!r}, [{ID}], {{'managed': False}})"
        if kind < 0.28:
            link = "OneToOneField('auth.group', CASCADE, parent_link=True, primary_key=True)"
            return f"CreateModel({name!r}, [('group_ptr', {link})], bases=('auth.group',))"
        fields = "".join(f", ({self._name('f')!r}, {self._field(app)})" for _ in range(3))
        return f"CreateModel({name!r}, [{ID}{fields}], {self._options()})"

    def _options(self) -> dict:
        choices = {
            "permissions": [(self.random.choice(("publish", "audit")), self._name("Can't "))],
            "verbose_name": self._name("näme "),
            "default_permissions": ("add", "archive"),
            "ordering": ["-id"],
        }
        return {name: value for name, value in choices.items() if self.random.random() < 0.3}

    def _field(self, app: str) -> str:
        random = self.random
        kind = random.random()
        if kind < 0.15:
            relation = random.choice(("ForeignKey", "ForeignKey", "OneToOneField"))
            return f"{relation}({self._target(app)!r}, CASCADE, null=True, related_name='+')"
        if kind < 0.25:
            return f"ManyToManyField({self._target(app)!r}, related_name={self._name('r')!r})"
        return random.choice(OTHER_FIELDS) if kind < 0.4 else self._scalar_field()

    def _scalar_field(self) -> str:
        random = self.random
        start, defaults = random.choice([*DEFAULTS.items()])
        default = random.choice(defaults)
        options = [f"default={default}", f"default={default}, null=True", "null=True"]
        if "%" not in default:
            options.append(f"db_default={default}")
        extras = ["db_index=True", f"db_column={self._name('a column ')!r}", "db_comment='Why'"]
        chosen = [random.choice(options), *(extra for extra in extras if random.random() < 0.2)]
        if chosen[0] == "null=True" and random.random() < 0.3:
            chosen.append("unique=True")
        return f"{start}{', '.join(chosen)})"

    def _add_field(self, model) -> str:
        is_random = self.random.random() < 0.04
        field = self.random.choice(RANDOM_FIELDS) if is_random else self._field(model.app_label)
        return f"AddField({model.name!r}, {self._name('f')!r}, {field})"

    def _change_field(self, model) -> str | None:
        names = [name for name in model.fields if name not in repr(model.options)]
        if not names:
            return None
        name = self.random.choice(names)
        field = model.fields[name]
        start = f"{model.name!r}, {name!r}"
        if name == "id":
            return f"AlterField({start}, BigAutoField(primary_key=True))"
        choices = [f"RemoveField({start})", f"RenameField({start}, {self._name('f')!r})"]
        if not field.is_relation and not field.generated:
            choices += 2 * [f"AlterField({start}, {self._scalar_field()})"]
        return self.random.choice(choices)

    def _change_model(self, model) -> str | None:
        name = model.name
        choices = [f"AlterModelOptions({name!r}, {self._options() | _kept_options(model)})"]
        if new_name := self._free_name(model.app_label):
            choices += 2 * [f"RenameModel({name!r}, {new_name!r})"]
        if not self._is_referenced(model):
            choices.append(f"DeleteModel({name!r})")
        if _is_plain(model):
            choices.append(f"AlterModelTable({name!r}, {self._name('table ')!r})")
        return self.random.choice(choices)

    def _is_referenced(self, model) -> bool:
        return any(
            field.is_relation
            and field.remote_field.model.lower() == f"{model.app_label}.{model.name_lower}"
            for other in self._models(*APPS)
            for field in other.fields.values()
        )

    def _index(self, model) -> str:
        columns = [name for name, field in model.fields.items() if not field.many_to_many]
        column = self.random.choice(columns)
        name = repr(self._name("i"))
        start = repr(model.name)
        together = sorted({"id", column})
        choices = [
            f"AddIndex({start}, Index(fields=['-{column}'], name={name}))",
            f"AddIndex({start}, Index(Lower({column!r}), condition=Q(id__gt=1), name={name}))",
            f"AddConstraint({start}, UniqueConstraint(fields=[{column!r}], name={name}))",
            f"AddConstraint({start}, UniqueConstraint(Lower({column!r}), 'id', name={name}))",
            f"AddConstraint({start}, CheckConstraint(condition=~Q(id=3), name={name}))",
            f"AlterUniqueTogether({start}, [{together}])",
            f"AlterIndexTogether({start}, [{together}])",
        ]
        for fields in model.options.get("index_together") or ():
            choices += 3 * [f"RenameIndex({start}, {name}, old_fields={fields})"]
        if model.options.get("unique_together"):
            choices += 3 * [f"AlterUniqueTogether({start}, [])"]
        for index in model.options["indexes"]:
            choices += 2 * [f"RemoveIndex({start}, {index.name!r})"]
            choices += 2 * [f"RenameIndex({start}, {name}, {index.name!r})"]
        for constraint in model.options["constraints"]:
            choices += 2 * [f"RemoveConstraint({start}, {constraint.name!r})"]
            choices.append(f"AlterConstraint({start}, {constraint.name!r}, {_written(constraint)})")
        return self.random.choice(choices)

    def _other(self, model) -> str:
        table = model.options.get("db_table") or f"{model.app_label}_{model.name_lower}"
        new = self._name("extra_")
        marks = "UPDATE auth_group SET name = name || ';' WHERE id = new.id"
        scripts = [
            f'CREATE TABLE {new} AS SELECT id, -id AS "a;b" FROM "{table}"; -- a copy',
            f"CREATE TABLE {new} AS SELECT id, app_label, model FROM django_content_type",
            f'PRAGMA foreign_keys = ON; DELETE FROM "{table}" WHERE id = 2',
            [(f'INSERT INTO auth_group (name) SELECT %s || id FROM "{table}"', [f"{new} %'?"])],
            [("UPDATE auth_group SET name = name || (1 -%s) || '%%'", [-2])],
            [f"CREATE TRIGGER {new} AFTER INSERT ON auth_group BEGIN {marks}; END"],
        ]
        added = f"AddField({model.name!r}, {new!r}, IntegerField(null=True))"
        altered = f'ALTER TABLE "{table}" ADD {new} integer NULL DEFAULT 4'
        choices = [
            *(f"RunSQL({script!r})" for script in scripts),
            f"SeparateDatabaseAndState([RunSQL({altered!r})], [{added}])",
            f"SeparateDatabaseAndState([{added}], [{added}])",
            f"AlterModelManagers({model.name!r}, [('objects', Manager())])",
            f"AlterModelTableComment({model.name!r}, 'Why')",
            "RunPython(RunPython.noop)",
            "RunPython(count_groups)",
        ]
        for name, field in model.fields.items():
            if field.many_to_one and "_order" not in model.fields:
                choices += 2 * [f"AlterOrderWithRespectTo({model.name!r}, {name!r})"]
        return self.random.choice(choices)


def _is_plain(model) -> bool:
    return "id" in model.fields and not _kept_options(model)


def _kept_options(model) -> dict:
    return {"managed": False} if model.options.get("managed") is False else {}


def _written(constraint) -> str:
    text, _ = MigrationWriter.serialize(constraint)
    return text.replace("django.db.models.functions.text.", "")


def add_rows(file: Path, random: Random) -> None:
    """Add a few rows to each table of the project's applications, and to the groups."""
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("PRAGMA synchronous = OFF")
        tables = db.execute(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'django_*' "
            "AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'auth_[pu]*' ORDER BY name"
        )
        for (table,) in tables.fetchall():
            for _ in range(random.randint(0, 6)):
                _add_row(db, table, random)


def _add_row(db: sqlite3.Connection, table: str, random: Random) -> None:
    parents = dict(db.execute('SELECT "from", "table" FROM pragma_foreign_key_list(?)', [table]))
    row = {}
    for (column,) in db.execute(
        "SELECT name FROM pragma_table_info(?) WHERE name <> 'id'", [table]
    ):
        values = VALUES
        if column in parents:
            values = [key for (key,) in db.execute(f'SELECT id FROM "{parents[column]}"')]
        if not values and column == "group_ptr_id":
            return  # SQLite would turn NULL into an id that no group has.
        row[f'"{column}"'] = random.choice(values or [None])
    values = f"({', '.join(row)}) VALUES ({', '.join('?' * len(row))})" if row else "DEFAULT VALUES"
    db.execute(f'INSERT OR IGNORE INTO "{table}" {values}', [*row.values()])
