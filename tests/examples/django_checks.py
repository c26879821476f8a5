"""Runs inside the example project, by ``manage.py shell``. The tenants t-a and t-b exist."""

import asyncio
import unittest
from concurrent.futures import ThreadPoolExecutor
from io import StringIO
from itertools import islice

import pytest
from asgiref.sync import sync_to_async
from django.contrib.contenttypes.models import ContentType
from django.core.management import CommandError, call_command
from django.db import IntegrityError, OperationalError, transaction
from django.db.models.signals import pre_migrate
from django.http import StreamingHttpResponse
from django.test import AsyncRequestFactory, RequestFactory, SimpleTestCase
from notes.models import Note

from torpor.django import current_tenant, drop_tenant, list_tenants, tenant
from torpor.django.middleware import TenantMiddleware

NAMES = ["t-a", "t-b"]


def texts():
    return sorted(Note.objects.values_list("text", flat=True))


def add_and_roll_back(name, text):
    Note.objects.create(text=f"{name} {text}")
    with pytest.raises(IntegrityError), transaction.atomic():  # noqa: PT012
        Note.objects.create(text="rolled back")
        Note.objects.create(text=f"{name} {text}")


def in_thread(number):
    with tenant(NAMES[number % 2]):
        add_and_roll_back(NAMES[number % 2], number)


async def in_task(number):
    with tenant(NAMES[number % 2]):
        await asyncio.sleep(0)  # All tasks enter their tenants, and then share one connection.
        await sync_to_async(add_and_roll_back)(NAMES[number % 2], number)
        assert await Note.objects.filter(text__endswith=f" {number}").aexists()


async def in_tasks():
    await asyncio.gather(*map(in_task, range(6, 10)))

    async def view(_request):
        return StreamingHttpResponse(note.text async for note in Note.objects.order_by("text")[:1])

    request = AsyncRequestFactory().get("/")
    request.META["HTTP_HOST"] = "b.localhost"
    assert [chunk async for chunk in await TenantMiddleware(view)(request)] == [b"t-b 1"]


def check():
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(in_thread, range(6)))
    asyncio.run(in_tasks())
    for first, name in enumerate(NAMES):
        with tenant(name):
            assert texts() == [f"{name} {number}" for number in range(first, 10, 2)]
    assert texts() == []

    def chunks():
        yield from texts()[:1]

    middleware = TenantMiddleware(lambda _request: StreamingHttpResponse(chunks()))
    assert list(middleware(RequestFactory().get("/", HTTP_HOST="a.localhost"))) == [b"t-a 0"]

    def inner_block():
        try:
            with tenant("t-b"):
                yield texts()[0]
                yield texts()[0]
            yield "never read"
        finally:
            Note.objects.create(text="closed")

    middleware = TenantMiddleware(lambda _request: StreamingHttpResponse(inner_block()))
    response = middleware(RequestFactory().get("/", HTTP_HOST="a.localhost"))
    assert list(islice(response, 2)) == [b"t-b 1"] * 2
    response.close()  # The client has left.
    with tenant("t-a"):
        assert "closed" in texts()

    class WithoutDatabase(SimpleTestCase):
        def runTest(self):
            with pytest.raises(AssertionError, match="not allowed"):
                drop_tenant("t-a")

    assert unittest.TextTestRunner().run(unittest.TestSuite([WithoutDatabase()])).wasSuccessful()

    # An iterator stays with its tenant, while other tenants are used.
    with tenant("t-a"):
        for note in Note.objects.iterator(chunk_size=1):
            with tenant("t-b"):
                assert note.text not in texts()

    with pytest.raises(transaction.TransactionManagementError), transaction.atomic(), tenant("t-a"):
        pass

    with tenant("t-b"):
        ContentType.objects.filter(model="note").update(id=1000)
    ids = []
    for name in (*NAMES, *NAMES):
        with tenant(name):
            ids.append(ContentType.objects.get_for_model(Note).id == 1000)
    assert ids == [False, True, False, True]

    with pytest.raises(OperationalError), tenant("t-typo"), transaction.atomic():
        Note.objects.create(text="lost")
    assert list_tenants() == NAMES

    # A tenant that is dropped while all are migrated does not come back.
    def drop(**_):
        if current_tenant() == "t-b" and "t-b" in list_tenants():
            drop_tenant("t-b")

    pre_migrate.connect(drop)
    call_command("migrate_tenants", stdout=(output := StringIO()))
    assert list_tenants() == ["t-a"]
    assert "Done. Tenants: 1." in output.getvalue()

    # Another process reverses a migration, after this one has planned to do the same.
    def reverse_first(**_):
        if current_tenant() == "t-a":
            pre_migrate.disconnect(reverse_first)
            call_command("migrate", "notes", "zero", verbosity=0)

    pre_migrate.connect(reverse_first)
    with pytest.raises(CommandError, match="1 of 1 tenants"):
        call_command("migrate_tenants", "notes", "zero", stderr=(output := StringIO()))
    assert "another process has run notes." in output.getvalue()
