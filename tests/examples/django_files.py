"""Tests of uploads that run inside the example project, in a pytest of their own. They share the
tenants t-a and t-b, and t-fork, a fork of t-a. Each test has an empty storage."""

# ruff: noqa: E402 (models can be imported only after django.setup)

import json
import os
import secrets
from pathlib import Path

import django
import httpx
import pytest

django.setup()

from django.contrib.staticfiles import finders
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, default_storage, storages
from django.core.management import call_command
from django.db import ProgrammingError, connection, models, transaction
from django.db.models.signals import post_save
from django.test import override_settings

from torpor import Admin
from torpor.django import create_tenant, drop_tenant, tenant

DIRECTORY = "django.core.files.storage.FileSystemStorage"


class Document(models.Model):  # noqa: DJ008
    file = models.FileField(max_length=20)

    class Meta:
        app_label = "notes"


class OwnSave(FileSystemStorage):
    """A storage that never calls ``_save``."""

    def save(self, name, content, max_length=None):
        path = Path(self.location, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.read())
        return name


def options_of(kind, directory):
    if kind == "s3":
        options = {"bucket_name": os.environ["BUCKET"], "location": secrets.token_hex(4)}
        return {"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": options}
    options = {"location": directory, "allow_overwrite": kind == "overwriting"}
    return {"BACKEND": f"{__name__}.OwnSave" if kind == "own" else DIRECTORY, "OPTIONS": options}


@pytest.fixture(autouse=True)
def kind(request, tmp_path):
    chosen = getattr(request, "param", "directory")
    with override_settings(STORAGES={"default": options_of(chosen, tmp_path)}):
        yield chosen


each_storage = pytest.mark.parametrize(
    "kind", ["directory", "overwriting", "own", "s3"], indirect=True
)
directory_and_s3 = pytest.mark.parametrize("kind", ["directory", "s3"], indirect=True)


@pytest.fixture(scope="module", autouse=True)
def _tenants():
    call_command("migrate_tenants")
    with tenant("main-template"), connection.schema_editor() as editor:
        editor.create_model(Document)
    for name in ("t-a", "t-b"):
        create_tenant(name)
    database("t-a").fork("t-fork")
    # This tenant and its fork have the view of a release that had no folders.
    create_tenant("t-old")
    view = "CREATE VIEW torpor_tenant (name, id) AS SELECT 't-old', ''"
    database("t-old").transaction(["DROP VIEW torpor_tenant", view])
    database("t-old").fork("t-old-fork")


def database(name):
    return connection.torpor.database(name)


def upload(content, name="contract.pdf"):
    document = Document()
    document.file.save(name, ContentFile(content))
    return document.file.name


def row(name):
    """Return the file of a row that has this name, as a fork has it from its source."""
    return Document(file=name).file


def read(file):
    with file.open("rb"):
        return file.read()


def stored(name):
    with default_storage.open(name) as file:
        return file.read()


def write(name, content, mode="wb"):
    with default_storage.open(name, mode) as file:
        file.write(content)


@directory_and_s3
def test_tenants_a_fork_and_a_reused_name_keep_their_own_bytes(kind):
    source, fork = f"t-{kind}", f"t-{kind}-fork"
    create_tenant(source)
    with tenant(source):
        first = upload(b"first")
    database(source).fork(fork)
    with tenant(fork):
        inherited = Document.objects.get().file
        assert read(inherited) == b"first"
        inherited.delete()
    with tenant(source):
        assert read(Document.objects.get().file) == b"first"
    drop_tenant(source)
    create_tenant(source)
    with tenant(source):
        assert not default_storage.exists(first)
        assert not default_storage.exists("contract.pdf")
        assert default_storage.listdir("") == ([], [])

    names = ["t-a", "t-b", fork, source]
    for name in names:
        with tenant(name), transaction.atomic():
            upload(name.encode())
    for name in names:
        with tenant(name):
            file = Document.objects.last().file
            stored_name = file.name
            assert read(file) == name.encode()
            file.delete()
            assert not default_storage.exists(stored_name)
    assert stored(first) == b"first"


@each_storage
def test_storage_that_is_used_directly_has_only_the_tenants_files():
    for name in ("t-a", "t-b", None):
        with tenant(name):
            assert not default_storage.exists("exports/all.csv")
            storages["default"].save(
                name="exports/all.csv", content=ContentFile(f"{name}".encode())
            )
            write(f"exports/{name}.txt", b"written")
    for name in ("t-a", "t-b", None):
        with tenant(name):
            assert stored("exports/all.csv") == f"{name}".encode()
            assert default_storage.size(name="exports/all.csv") == len(f"{name}")
            assert default_storage.get_modified_time("exports/all.csv")
            assert set(default_storage.listdir("exports")[1]) == {"all.csv", f"{name}.txt"}
            default_storage.delete("exports/all.csv")
            assert not default_storage.exists("exports/all.csv")


@pytest.mark.parametrize("kind", ["s3"], indirect=True)
def test_url_leads_to_the_tenants_file():
    with tenant("t-a"):
        name = upload(b"of a")
        urls = [row(name).url, default_storage.url("contract.pdf")]
    with tenant("t-fork"):
        urls += [row(name).url, default_storage.url(name)]
    assert {httpx.get(url, trust_env=False).content for url in urls} == {b"of a"}
    with tenant("t-b"):
        assert httpx.get(default_storage.url(name), trust_env=False).status_code == 404


@directory_and_s3
def test_name_of_another_tenants_file_does_not_reach_it(tmp_path):
    with tenant("t-a"):
        name = upload(b"of a")
    for other in ("t-b", "t-old"):
        with tenant(other):
            for spelling in (name, f"./{name}", f"x/../{name}", name.replace("/", "\\")):
                assert not default_storage.exists(spelling)
                default_storage.delete(spelling)
            assert not default_storage.exists(tmp_path / name)
            assert default_storage.listdir("") == ([], [])
            for use in (stored, default_storage.delete, default_storage.listdir):
                with pytest.raises(SuspiciousFileOperation):
                    use(f"../../{name}")
            write(name, b"of another")
    assert stored(name) == b"of a"


@each_storage
@pytest.mark.parametrize(("owner", "user"), [("t-a", "t-fork"), (None, "t-old-fork")])
def test_fork_neither_deletes_nor_overwrites_an_inherited_file(owner, user):
    with tenant(owner):
        name = default_storage.save("contract.pdf", ContentFile(b"original"))
    with tenant(user):
        for spelling in (name, "contract.pdf"):
            default_storage.delete(spelling)
            assert stored(spelling) == b"original"
        assert default_storage.listdir("") == ([], ["contract.pdf"])
        row(name).delete(save=False)
        assert stored(default_storage.save(name, ContentFile(b"saved"))) == b"saved"
        write(name, b"written")
        assert read(row(name)) == b"written"
    with tenant(owner or "t-old"):
        assert read(row(name)) == b"original"


def append_after_reading(file):
    read(file)
    with file.open("ab"):
        file.write(b" and more")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (append_after_reading, b"original and more"),
        (lambda file: write(file.name, b"O", "r+b"), b"Original"),
        (lambda file: Path(file.path).write_bytes(b"resized"), b"resized"),
        (lambda file: Path(file.path).unlink(), b"original"),
        (lambda file: default_storage.delete(file.path), b"original"),
    ],
)
def test_fork_changes_only_its_copy_of_a_local_file(change, expected):
    with tenant("t-a"):
        name = upload(b"original")
    with tenant("t-fork"):
        change(row(name))
        assert read(row(name)) == expected
    assert stored(name) == b"original"


@directory_and_s3
def test_fork_cannot_reopen_an_inherited_file_to_write_it():
    with tenant("t-a"):
        name = upload(b"original")
    with tenant("t-fork"):
        file = default_storage.open(name)
        file.close()
        with pytest.raises(OSError, match="inherited"), file.open("wb"):
            file.write(b"written")
        assert read(file) == b"original"


@directory_and_s3
def test_new_tenant_reads_a_file_outside_the_folders_only_through_a_row():
    default_storage.save("default.png", ContentFile(b"shared"))
    with tenant("t-a"):
        assert not default_storage.exists("default.png")
        assert read(row("default.png")) == b"shared"
        assert row("default.png").size == 6
        row("default.png").delete(save=False)
    assert stored("default.png") == b"shared"


@directory_and_s3
def test_row_of_a_tenant_does_not_reach_another_tenants_file():
    with tenant("t-a"):
        name = upload(b"of a")
    with tenant("t-b"):
        Document.objects.create(file=name)
        with pytest.raises(FileNotFoundError):
            read(Document.objects.last().file)


def test_row_that_all_tenants_share_reaches_the_file_that_one_has_uploaded():
    with connection.schema_editor() as editor:
        editor.create_model(Document)
    with tenant("t-a"):
        name = upload(b"for all")
    shared = Document.objects.create(file=name)
    with tenant("t-b"):
        assert read(shared.file) == b"for all"


@pytest.mark.parametrize(
    "change",
    [
        lambda file: file.delete(),
        lambda file: file.open("wb").close(),
        lambda file: Path(file.path).unlink(),
    ],
)
def test_row_of_a_fork_cannot_change_its_file_outside_the_fork(change):
    with tenant("t-a"):
        name = upload(b"original")
    with tenant("t-fork"):
        document = Document.objects.create(file=name)
    with pytest.raises(ProgrammingError, match="belongs to tenant"):
        change(document.file)
    assert read(document.file) == b"original"


def test_signal_of_an_upload_finds_only_the_tenants_files():
    default_storage.save("older.pdf", ContentFile(b"of another"))
    found = []

    def look(**_):
        found.append(default_storage.exists("older.pdf"))

    post_save.connect(look, Document)
    with tenant("t-a"):
        upload(b"")
    post_save.disconnect(look, Document)
    assert found == [False]


@directory_and_s3
def test_copy_of_a_rows_file_has_the_tenants_bytes():
    default_storage.save("report.txt", ContentFile(b"of another"))
    with tenant("t-a"):
        write("report.txt", b"of a")
        assert stored(default_storage.save("copy.txt", row("report.txt"))) == b"of a"


@pytest.mark.parametrize("origin", ["import", "fork"])
def test_tenant_without_its_own_view_keeps_its_files_after_a_rename(origin):
    name = f"t-by-{origin}"
    database("t-a").fork(name)
    if origin == "import":
        database(name).execute("DROP VIEW torpor_tenant")
    with tenant(name):
        Path(default_storage.path("report.txt")).write_bytes(b"kept")
    database(name).fork(f"{name}-renamed")
    with tenant(f"{name}-renamed"):
        assert stored("report.txt") == b"kept"


def test_upload_does_not_hide_an_older_file_of_its_name():
    default_storage.save("contract.pdf", ContentFile(b"older"))
    with tenant("t-old"):
        assert read(row(upload(b"newer"))) == b"newer"
        assert read(row("contract.pdf")) == b"older"


@directory_and_s3
def test_folder_takes_nothing_from_max_length():
    with tenant("t-a"):
        assert upload(b"", "sixteen-letters1.pdf").endswith("/sixteen-letters1.pdf")
        assert len(Path(upload(b"", "x" * 50 + ".pdf")).name) == 20
        Document.objects.last().full_clean()


def test_file_of_the_template_is_read_by_all_and_deleted_by_none():
    with tenant("main-template"):
        name = default_storage.save("logo.png", ContentFile(b"logo"))
    for each in ("t-a", "t-b"):
        with tenant(each):
            assert stored(name) == stored("logo.png") == b"logo"
            default_storage.delete(name)


def test_files_stay_after_a_restore_an_undrop_and_renames():
    create_tenant("t-first")
    with tenant("t-first"):
        first = upload(b"first")
    database("t-first").bookmark("uploaded")
    database("t-first").execute("DELETE FROM notes_document")
    database("t-first").restore(at="uploaded")
    database("t-first").fork("t-second")
    with tenant("t-first"):
        assert read(Document.objects.get().file) == b"first"
    drop_tenant("t-first")

    with tenant("t-second"):
        second = upload(b"second", "second.pdf")
    database("t-second").fork("t-third")
    with tenant("t-third"):
        assert [stored(first), stored(second)] == [b"first", b"second"]

    drop_tenant("t-second")
    with Admin([os.environ["TORPOR_URL"]], os.environ["TORPOR_KEY"]) as admin:
        admin.undrop("t-second")
    with tenant("t-second"):
        assert stored("second.pdf") == b"second"
        default_storage.delete(second)
    assert not default_storage.exists(second)


def test_static_files_stay_shared(tmp_path):
    (tmp_path / "app.css").write_text("body {}")
    manifest = {"version": "1.1", "paths": {"app.css": "app.1.css"}}
    (tmp_path / "staticfiles.json").write_text(json.dumps(manifest))
    static = {
        "BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage",
        "OPTIONS": {"location": tmp_path, "base_url": "/static/"},
    }
    changed = override_settings(STORAGES={"staticfiles": static}, STATICFILES_DIRS=[tmp_path])
    with changed, tenant("t-a"):
        assert storages["staticfiles"].url("app.css") == "/static/app.1.css"
        assert storages["staticfiles"].exists("app.css")
        assert "app.css" in dict(finders.FileSystemFinder().list([]))
    with override_settings(STATIC_ROOT=tmp_path), tenant("t-a"):
        assert FileSystemStorage(tmp_path).exists("app.css")
