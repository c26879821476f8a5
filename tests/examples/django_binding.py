"""Tests that run inside the example project, in a pytest of their own. The project also has
Django's users, sessions and sites. Each database has a note, a user and a group with the id 1."""

# ruff: noqa: E402 (models can be imported only after django.setup)

import asyncio
import pickle
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from multiprocessing import get_context
from threading import Thread

import django
import pytest

django.setup()

from django.contrib.auth.models import Group, Permission, User  # noqa: F401 (for USES)
from django.contrib.auth.tokens import default_token_generator
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.contrib.messages.storage.cookie import CookieStorage
from django.contrib.sites.models import Site
from django.core import checks, signing
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import ProgrammingError, connection, models, router, transaction
from django.http import HttpResponse
from django.template import Context, Engine
from django.test import RequestFactory, modify_settings, override_settings
from django.utils.crypto import salted_hmac
from django.views.decorators.cache import cache_page
from notes.models import Note

from torpor.django import create_tenant, current_tenant, drop_tenant, tenant

NAMES = ["t-a", "t-b", None]
NOTES = Note.objects.all()


class Attachment(models.Model):  # noqa: DJ008
    file = models.FileField()
    note = models.ForeignKey(Note, models.CASCADE, null=True)
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.IntegerField()
    parent = GenericForeignKey()
    children = GenericRelation("self")

    class Meta:
        app_label = "notes"


@pytest.fixture(scope="module", autouse=True)
def _tenants():
    call_command("migrate_tenants")
    for name in NAMES:
        if name:
            create_tenant(name)
        with tenant(name):
            with connection.schema_editor() as editor:
                editor.create_model(Attachment)
            note = Note.objects.create(text=f"of {name}")
            Attachment.objects.create(note=note, parent=Attachment(id=1))
            User.objects.create(username="ann").groups.create(name=f"of {name}")
            Site.objects.update(name=f"of {name}")


def text():
    return Note.objects.get().text


def assert_each_tenant_reads_its_own(read):
    for name in NAMES * 2:
        with tenant(name):
            assert read() == f"of {name}"


def started(iterator):
    next(iterator)
    return iterator


async def collect(iterator):
    return [row async for row in iterator]


def only_reads(execute, sql, *rest):
    assert not sql.startswith(("INSERT", "UPDATE", "DELETE"))
    return execute(sql, *rest)


class OwnRouter:
    """With a router that always answers, Django does not look at an instance's alias."""

    def db_for_read(self, _model, **_):
        return "default"

    db_for_write = db_for_read

    def allow_relation(self, *_, **__):
        return True


# Each key makes a value `x` in one tenant, and each of its expressions uses it in another.
USES = {
    "Note.objects.get()": [
        "x.save()",
        "x.save(using='default')",
        "x.save_base(using='default')",
        "asyncio.run(x.asave())",
        "x.delete()",
        "x.delete(using='default')",
        "x.refresh_from_db()",
        "x.refresh_from_db(from_queryset=NOTES)",
        "x.attachment_set.count()",
        "Note.objects.bulk_create([x])",
        "Note.objects.bulk_update([x], ['text'])",
        "Note.objects.contains(x)",
        "Attachment(note=x)",
        "Attachment(parent=x)",
        "Attachment.objects.filter(note=x).delete()",
        "Attachment.objects.exclude(note__in=[x]).count()",
        "Attachment.objects.update(note=x)",
        "models.prefetch_related_objects([Note.objects.get(), x], 'attachment_set')",
    ],
    "Note.objects.defer('text').get()": ["x.text"],
    "pickle.dumps(Note.objects.get())": ["pickle.loads(x).save()"],
    "Attachment(note=Note.objects.get())": ["x.save()"],
    "Attachment.objects.select_related('note').get()": ["x.note.save()"],
    "Attachment.objects.get()": [
        "x.note",
        "x.parent",
        "x.children.count()",
        "Note.objects.get().attachment_set.add(x)",
        "Note.objects.get().attachment_set.remove(x)",
        "Attachment.objects.get().children.add(x)",
        "Attachment.objects.get().children.remove(x)",
    ],
    "Group.objects.get()": [
        "User.objects.get().groups.add(x)",
        "User.objects.get().groups.remove(x)",
        "User.objects.get().groups.set([x])",
    ],
    "User.objects.get().groups": ["x.count()", "x.clear()", "x.add(1)", "x.create(name='new')"],
    "Note.objects.filter(id=1)": [
        "list(x)",
        "x.all().delete()",
        "x.using('default').update(text='new')",
        "x.create(text='new')",
        "asyncio.run(x.acount())",
        "list(Note.objects.filter(id__in=x))",
        "list(Note.objects.union(x))",
        "list(NOTES | x)",
    ],
    "NOTES.filter(id=1)": ["x.delete()"],
    "pickle.dumps(Note.objects.all())": ["list(pickle.loads(x))"],
    "Note.objects.raw('SELECT * FROM notes_note')": ["list(x)", "list(x.using('default'))"],
    "NOTES.iterator()": ["next(x)"],
    "NOTES.aiterator()": ["asyncio.run(collect(x))"],
    "started(Permission.objects.iterator())": ["next(x)"],
    "started(Permission.objects.raw('SELECT * FROM auth_permission').iterator())": ["next(x)"],
}


@pytest.mark.parametrize("routers", [[], [OwnRouter()]], ids=["no router", "own router"])
@pytest.mark.parametrize(("make", "use"), [(make, use) for make in USES for use in USES[make]])
def test_value_of_another_tenant_is_rejected_before_any_write(make, use, routers, monkeypatch):
    monkeypatch.setattr(router, "routers", router.routers + routers)
    for origin, other in [("t-a", tenant("t-b")), ("t-a", nullcontext()), (None, tenant("t-b"))]:
        with tenant(origin):
            value = eval(make)
        rejected = pytest.raises(ProgrammingError, match=rf"belongs to tenant\({origin!r}\)")
        with other, connection.execute_wrapper(only_reads), rejected:
            eval(use, globals() | {"x": value})


def test_object_from_outside_any_block_binds_the_querysets_that_it_filters():
    note = Note.objects.get()
    attachments = Attachment.objects.filter(note=note)
    groups = User.objects.get().groups.all()
    for use in (note.save, attachments.count, groups.count):
        with tenant("t-a"), pytest.raises(ProgrammingError, match="belongs"):
            use()


def test_objects_and_querysets_work_in_a_later_block_of_their_tenant():
    with tenant("t-a"):
        notes = Note.objects.all()
        note = notes.get()
    assert note.text == "of t-a"
    with tenant("t-b"):
        assert note != Note.objects.get()
    with tenant("t-a"):
        pickle.loads(pickle.dumps(note)).save()
        assert list(notes) == [note]


def test_objects_of_an_alias_without_tenants_work_in_all_tenants():
    with tenant("t-a"):
        notes = Note.objects.using("public")
        (note,) = notes
    with tenant("t-b"):
        note.save()
        assert notes[0].text == notes.get().text == "of None"
        assert text() == "of t-b"


VIEWS = """
from django import forms
from django.contrib.auth.models import Group, User
from django.db.models import Prefetch
from django.views.generic import ListView

GROUPS = Group.objects.filter(id=1)
RAW = Group.objects.raw("SELECT * FROM auth_group")

class Users(ListView):
    queryset = User.objects.prefetch_related(Prefetch("groups", GROUPS))

Form = forms.modelform_factory(User, fields=["groups"])
"""


def test_querysets_of_a_module_serve_all_tenants_although_one_imported_it(tmp_path, monkeypatch):
    (tmp_path / "late_views.py").write_text(VIEWS)
    monkeypatch.syspath_prepend(tmp_path)
    with tenant("t-a"):
        views = import_module("late_views")
    assert_each_tenant_reads_its_own(lambda: views.Users().get_queryset()[0].groups.all()[0].name)
    assert_each_tenant_reads_its_own(lambda: views.GROUPS.get().name)
    assert_each_tenant_reads_its_own(lambda: next(views.RAW.iterator()).name)
    assert_each_tenant_reads_its_own(lambda: views.Form()["groups"][0].choice_label)
    with tenant("t-a"):
        list(views.GROUPS)
    with tenant("t-b"), pytest.raises(ProgrammingError, match="result belongs"):
        list(views.GROUPS)


def test_block_inside_an_imported_module_binds_its_querysets(tmp_path, monkeypatch):
    script = f"from {__name__} import *\nwith tenant('t-a'): notes = NOTES.all()\nnotes.count()"
    (tmp_path / "script.py").write_text(script)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ProgrammingError, match="belongs"):
        import_module("script")


def test_thread_that_a_tenant_starts_must_enter_a_tenant():
    texts = []

    def work(name):
        for use in (text, lambda: cache.get("key"), lambda: signing.dumps(1)):
            with pytest.raises(ProgrammingError, match="this thread"):
                use()
        with tenant(name):
            texts.append(text())

    with tenant("t-a"):
        thread = Thread(target=work, args=[current_tenant()])
        thread.start()
    thread.join()
    assert texts == ["of t-a"]


def test_job_of_a_pool_runs_in_the_tenant_that_submits_it():
    async def in_executor():
        return await asyncio.get_running_loop().run_in_executor(pool, text)

    with ThreadPoolExecutor(1) as pool:
        assert_each_tenant_reads_its_own(lambda: pool.submit(text).result())
        assert_each_tenant_reads_its_own(lambda: asyncio.run(in_executor()))
        assert pool.submit(text).result() == "of None"


def test_forked_worker_does_not_stay_in_the_tenant_of_its_first_job():
    with ProcessPoolExecutor(1, get_context("fork")) as pool:
        for name in ("t-a", "t-b"):
            with tenant(name), pytest.raises(ProgrammingError, match="or process"):
                pool.submit(text).result()


def test_signatures_tokens_and_messages_are_valid_only_in_their_tenant():
    request = RequestFactory().get("/")
    response = HttpResponse()
    with tenant("t-a"):
        signed = signing.dumps(1)
        token = default_token_generator.make_token(User.objects.get())
        digest = salted_hmac("salt", "1", algorithm="sha256").digest()
        messages = CookieStorage(request)
        messages.add(20, "private")
        messages.update(response)
    request.COOKIES["messages"] = response.cookies["messages"].value
    for name in NAMES:
        is_own = name == "t-a"
        with tenant(name):
            assert default_token_generator.check_token(User.objects.get(), token) == is_own
            assert (salted_hmac("salt", "1", algorithm="sha256").digest() == digest) == is_own
            assert bool(CookieStorage(request)) == is_own
            with nullcontext() if is_own else pytest.raises(signing.BadSignature):
                signing.loads(signed)


def fork(source, name):
    connection.torpor.database(source).fork(name)


def sign_up_by_hand(name):
    connection.torpor.database(name).create()
    call_command("migrate_tenants")


@pytest.mark.parametrize(
    "sign_up",
    [create_tenant, sign_up_by_hand, partial(fork, "t-a"), partial(fork, "main")],
    ids=["create_tenant", "create", "fork of a tenant", "tables without a view"],
)
def test_tenant_gets_no_signature_or_cached_value_of_an_earlier_one_with_its_name(sign_up):
    sign_up("t-again")
    with tenant("t-again"):
        signed = signing.dumps("first")
        cache.set("key", "first")
    with tenant("t-again"):
        assert (signing.loads(signed), cache.get("key")) == ("first", "first")
    drop_tenant("t-again")
    sign_up("t-again")
    for _ in range(2):
        with tenant("t-again"):
            assert cache.get("key") is None
            with pytest.raises(signing.BadSignature):
                signing.loads(signed)
        call_command("migrate_tenants")
    drop_tenant("t-again")


def test_block_that_replaces_its_tenant_gets_none_of_its_cached_values():
    create_tenant("t-again")
    with tenant("t-again"):
        cache.set("key", "first")
        drop_tenant("t-again")
        create_tenant("t-again")
        assert cache.get("key") is None
    drop_tenant("t-again")


def test_tenant_of_a_project_without_stored_identities_keeps_its_signatures():
    create_tenant("t-old")
    for name in ("t-old", "main-template"):
        connection.torpor.database(name).execute("DROP VIEW torpor_tenant")
    for _ in range(2):
        with tenant("t-old"):
            assert cache.make_key("key") == "default=t-old/:1:key"
        call_command("migrate_tenants")
    drop_tenant("t-old")


def test_signature_outside_tenants_is_djangos_own_even_within_a_transaction():
    with tenant("t-a"), transaction.atomic(), tenant(None):
        assert signing.Signer().sign("1") == "1:pGPfv1WsVCHUhjT_cEIqvl3TjwyJavwSQAh9WeiMddg"
        with pytest.raises(transaction.TransactionManagementError):
            text()


@pytest.mark.parametrize("engine", ["db", "cache", "cached_db", "file", "signed_cookies"])
def test_session_is_known_only_to_its_tenant(engine, tmp_path):
    store = import_module(f"django.contrib.sessions.backends.{engine}").SessionStore
    with override_settings(SESSION_FILE_PATH=tmp_path), tenant("t-a"):
        session = store()
        session["basket"] = 1
        session.save()
        key = session.session_key
        not_loaded = store(key)
    with tenant("t-b"):
        assert store(key).get("basket") is None
        for use in (session.save, not_loaded.items):
            with pytest.raises(ProgrammingError, match="session belongs"):
                use()
    with tenant("t-a"):
        assert store(key)["basket"] == 1


@pytest.mark.parametrize("options", [{}, {"KEY_FUNCTION": lambda key, *_: key}])
def test_cached_values_pages_fragments_and_sites_are_those_of_the_tenant(options):
    view = cache_page(600)(lambda _request: HttpResponse(text()))
    engine = Engine(builtins=["django.templatetags.cache"])
    fragment = engine.from_string("{% cache 600 name %}{{ text }}{% endcache %}")
    backend = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
    with override_settings(CACHES={"default": backend | options}, SITE_ID=1):
        assert_each_tenant_reads_its_own(lambda: cache.get_or_set("key", text))
        assert_each_tenant_reads_its_own(lambda: asyncio.run(cache.aget("key")))
        assert_each_tenant_reads_its_own(lambda: view(RequestFactory().get("/")).text)
        assert_each_tenant_reads_its_own(lambda: fragment.render(Context({"text": text})))
        assert_each_tenant_reads_its_own(lambda: Site.objects.get_current().name)


def test_tenant_cannot_clear_the_cache_of_all():
    cache.set("kept", 1)
    with tenant("t-a"), pytest.raises(ProgrammingError, match="all tenants"):
        cache.clear()
    assert cache.get("kept") == 1
    cache.clear()
    assert cache.get("kept") is None


def test_check_reports_middleware_outside_the_tenant():
    for place, ids in [("append", set()), ("prepend", {"torpor.E001"})]:
        with modify_settings(MIDDLEWARE={place: "django.middleware.cache.UpdateCacheMiddleware"}):
            assert {message.id for message in checks.run_checks()} == ids


def test_tenant_cannot_be_entered_without_the_app():
    without = modify_settings(INSTALLED_APPS={"remove": "torpor.django"})
    with without, pytest.raises(ImproperlyConfigured), tenant("t-a"):
        pass
