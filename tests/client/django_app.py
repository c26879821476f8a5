"""An application as Django's tutorial writes it, but for its database: ``python django_app.py
ADDRESS``. It ends with an error if something is not as it should be."""

from __future__ import annotations

import datetime as dt
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Thread
from typing import Any


def replaceable() -> list[object]:
    """Return one of each kind of thing that ``torpor.django.binding`` replaces."""
    from django.contrib.sessions.backends.base import SessionBase
    from django.core.cache.backends.base import BaseCache
    from django.db import models, router
    from django.utils import crypto

    owners = (Thread, ThreadPoolExecutor, models.Model, models.QuerySet, SessionBase, BaseCache)
    return [*(dict(vars(owner)) for owner in (*owners, crypto)), list(router.routers)]


def main(address: str) -> None:
    import django
    from django.conf import settings
    from django.core.exceptions import ImproperlyConfigured
    from django.views.debug import SafeExceptionReporterFilter

    key, _, place = address.removeprefix("torpor://:").partition("@")
    database = {"ENGINE": "torpor.django", "NAME": f"torpor://{place}", "PASSWORD": key}
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=["torpor.django", "django.contrib.contenttypes", "django.contrib.auth"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        USE_TZ=True,
        TIME_ZONE="UTC",
        SECRET_KEY="a test's",
    )
    assert key not in repr(SafeExceptionReporterFilter().get_safe_settings())
    before = replaceable()
    django.setup()
    assert replaceable() == before, "a project without tenants needs no replacement"

    from torpor.django import tenant

    settings.TORPOR_TENANTS = "t-*"  # It is too late to keep tenants apart.
    with suppress(ImproperlyConfigured), tenant("t-a"):
        raise AssertionError("a tenant was entered without the replacements")

    from django.contrib.auth.models import Group, User
    from django.core.management import call_command
    from django.db import IntegrityError, connection, models, transaction
    from django.db.models import Count, F
    from django.db.models.functions import ExtractWeek, TruncMonth
    from django.utils import timezone

    class Todo(models.Model):
        title = models.CharField(max_length=200, unique=True)
        due = models.DateTimeField()
        price = models.DecimalField(max_digits=8, decimal_places=2, default=0)
        done = models.BooleanField(default=False)
        owner = models.ForeignKey(User, models.CASCADE, null=True)

        class Meta:
            app_label = "todo"

        def __str__(self) -> str:
            return self.title

    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Todo)
    todos: Any = Todo.objects
    ada = User.objects.create_user("ada", password="x")
    ada.groups.add(Group.objects.create(name="people"))
    due = dt.datetime(2026, 12, 20, 21, 5, 3, 250_000, dt.UTC)
    first = todos.create(title="write", due=due, price="12.50", owner=ada)
    todos.bulk_create([Todo(title=f"t{n}", due=due + dt.timedelta(days=n)) for n in range(20)])
    first.refresh_from_db()
    assert (first.due, str(first.price), first.done) == (due, "12.50", False)
    assert todos.filter(due__year=2026).count() == 13
    assert todos.filter(due__date=dt.date(2026, 12, 25)).get().title == "t5"
    months = todos.annotate(month=TruncMonth("due")).values("month").annotate(n=Count("id"))
    assert [month["n"] for month in months.order_by("month")] == [13, 8]
    assert todos.annotate(week=ExtractWeek("due")).get(title="write").week == 51
    todos.filter(owner=ada).update(price=F("price") + 1)
    assert todos.get(owner__username="ada").price == 13.5

    if django.VERSION >= (6, 1):
        assert todos.filter(owner=ada).aggregate(one=models.AnyValue("title")) == {"one": "write"}
        ids = set(todos.values_list(models.functions.UUID4(), flat=True))
        assert [uuid.version for uuid in ids] == [4] * 21

    with suppress(ZeroDivisionError), transaction.atomic():
        todos.all().delete()
        assert not todos.exists()
        _ = 1 / 0
    assert todos.count() == 21
    with transaction.atomic():
        with suppress(IntegrityError), transaction.atomic():
            todos.create(title="write", due=timezone.now())
        todos.create(title="read", due=timezone.now())
    assert todos.count() == 22
    with suppress(IntegrityError):
        todos.create(title="orphan", due=due, owner_id=99)
    with connection.cursor() as cursor:  # the migration below rebuilds its parent table
        cursor.execute("CREATE TABLE notes (todo REFERENCES todo_todo (id) ON DELETE CASCADE)")
        cursor.execute("INSERT INTO notes SELECT id FROM todo_todo")
    with connection.schema_editor() as editor:
        field = models.CharField(max_length=20, default="none")
        field.set_attributes_from_name("colour")
        editor.add_field(Todo, field)
        longer = models.TextField(unique=True)
        longer.set_attributes_from_name("title")
        longer.model = Todo
        editor.alter_field(Todo, Todo._meta.get_field("title"), longer)
    assert todos.count() == 22
    todos.filter(owner=ada).delete()
    ada.delete()
    with connection.cursor() as cursor:
        assert cursor.execute("SELECT count(*) FROM notes").fetchone() == (21,)
    assert not Group.objects.get().user_set.exists()
    connection.close()


if __name__ == "__main__":
    main(sys.argv[1])
