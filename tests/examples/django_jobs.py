"""Tests of jobs that run inside the example project, in a pytest of their own. The project also has
the queue of django-tasks-db, in the alias ``queue``."""

# ruff: noqa: E402 (models can be imported only after django.setup)

import asyncio
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import django
import pytest

django.setup()

import django_queues as queues
from celery import chain, chord
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import OperationalError, transaction
from django.test import override_settings
from django.utils.module_loading import import_string
from notes.models import Note

from torpor.django import create_tenant, drop_tenant, jobs, tenant

NAMES = ["t-a", "t-b", None]


@pytest.fixture(scope="module", autouse=True)
def _tenants():
    call_command("migrate_tenants")
    call_command("migrate", database="queue")
    for name in ("t-a", "t-b", "t-reused"):
        create_tenant(name)
    for folder in ("broker", "results"):
        Path(folder).mkdir()


@pytest.fixture(autouse=True)
def _no_notes():
    for name in NAMES:
        with tenant(name):
            Note.objects.all().delete()


def notes(name):
    with tenant(name):
        return set(Note.objects.values_list("text", flat=True))


def enqueue_in_lost_tenants(enqueue):
    """Enqueue a job in a tenant that is then dropped, and in one whose name is then reused."""
    create_tenant("t-dropped")
    results = []
    for name in ("t-dropped", "t-reused"):
        with tenant(name):
            results.append(enqueue(f"lost {name}"))
        drop_tenant(name)
    create_tenant("t-reused")
    return results


def test_worker_of_django_tasks_runs_each_job_in_its_tenant():
    dropped, reused = enqueue_in_lost_tenants(queues.note.enqueue)
    for name in NAMES:
        with tenant(name):
            queues.note.enqueue(f"plain {name}")
            queues.note_later.enqueue(text=f"nested {name}")
            asyncio.run(queues.note_async.aenqueue(f"async {name}"))
        # The callback runs only after the tenant's block has ended.
        with transaction.atomic("queue"), tenant(name):
            transaction.on_commit(partial(queues.note.enqueue, f"commit {name}"), "queue")

    worker = [sys.executable, "manage.py", "db_worker", "--batch", "--no-startup-delay"]
    subprocess.run(worker, check=True)

    for name in NAMES:
        assert notes(name) == {f"{kind} {name}" for kind in ("plain", "nested", "async", "commit")}
    assert notes("t-reused") == set()
    for result, reason in [(dropped, "is not available"), (reused, "another now has its name")]:
        result.refresh()
        assert reason in result.errors[0].traceback


def test_job_that_is_awaited_runs_in_its_tenant():
    with tenant("t-a"):
        job = queues.note_async.enqueue("awaited")
    with tenant("t-b"):
        asyncio.run(job.task.acall(*job.args, **job.kwargs))
    assert [notes(name) for name in NAMES] == [{"awaited"}, set(), set()]


@pytest.mark.parametrize("enters_again", [False, True])
def test_running_job_does_not_reach_a_later_tenant_of_its_name(enters_again):
    with tenant("t-reused"):
        job = queues.outlive_tenant.enqueue("t-reused", enters_again)
    with pytest.raises(OperationalError):
        job.task.call(*job.args, **job.kwargs)
    assert notes("t-reused") == set()


def test_job_that_replaces_its_own_tenant_goes_on_in_the_new_one():
    create_tenant("t-demo")
    with tenant("t-demo"):
        job = queues.replace_tenant.enqueue("t-demo")
    job.task.call(*job.args, **job.kwargs)
    assert notes("t-demo") == {"fresh"}


def test_immediate_job_takes_part_in_its_callers_transaction():
    backend = type(queues.note).__module__.replace("base", "backends.immediate.ImmediateBackend")
    with tenant("t-a"), transaction.atomic():
        Note.objects.create(text="before")
        import_string(backend)("default", {}).enqueue(
            queues.note, ["immediate"], {jobs.ORIGIN: jobs.current_origin()}
        )
    assert notes("t-a") == {"before", "immediate"}


def enqueue_with_celery(name):
    """Enqueue a job of each kind, and return the notes that they leave."""
    note = queues.celery_note.si
    queues.celery_note.delay(f"plain {name}")
    queues.celery_note_later.delay(f"nested {name}")
    queues.celery_retried.delay(f"retried {name}")
    queues.celery_failing.delay(f"failed {name}")
    queues.celery_killed.apply_async(link_error=note(f"killed {name}"))
    chain(note(f"first {name}"), note(f"second {name}")).delay()
    chord([note(f"header {name}")], note(f"body {name}")).delay()
    with transaction.atomic():
        queues.celery_note.delay_on_commit(f"commit {name}")
    kinds = "plain nested retried failed killed first second header body commit"
    return {f"{kind} {name}" for kind in kinds.split()}


def test_worker_of_celery_runs_each_job_in_its_tenant():
    def with_callbacks(text):
        callback = queues.celery_note.si(f"after {text}")
        return queues.celery_note.apply_async([text], link=callback, link_error=callback)

    lost = enqueue_in_lost_tenants(with_callbacks)
    expected = {"t-reused": set()}
    for name in NAMES:
        with tenant(name):
            expected[name] = enqueue_with_celery(name)

    command = "-m celery --app django_queues worker --concurrency 1 --without-mingle"
    with subprocess.Popen([sys.executable, *command.split()]) as worker:
        try:
            deadline = time.monotonic() + 90
            while any(wanted - notes(name) for name, wanted in expected.items()):
                assert worker.poll() is None
                assert time.monotonic() < deadline, {name: notes(name) for name in expected}
                time.sleep(0.2)
        finally:
            worker.terminate()

    assert {name: notes(name) for name in expected} == expected
    for result in lost:
        assert isinstance(result.result, OperationalError)


def test_job_cannot_be_enqueued_in_a_tenant_that_does_not_exist():
    for enqueue in (queues.note.enqueue, queues.celery_note.delay):
        with tenant("t-none"), pytest.raises(OperationalError, match="t-none is not available"):
            enqueue("lost")


def test_check_fails_for_a_queue_in_the_tenants():
    assert checks.run_checks() == []
    with override_settings(DATABASE_ROUTERS=[]):
        assert [message.id for message in checks.run_checks()] == ["torpor.E002"]


def test_in_tenant_runs_a_command_in_each_match_and_names_those_that_fail():
    script = "from notes.models import Note; Note.objects.create(text='nightly')"
    with tenant("t-a"):
        Note.objects.create(text="nightly")  # The text is unique, so the command fails here.
    with pytest.raises(CommandError, match=r"1 of 2 tenants have failed: t-a$"):
        call_command("in_tenant", "t-?", "shell", "--", "-c", script)
    assert [notes(name) for name in ("t-b", "t-reused", None)] == [{"nightly"}, set(), set()]
    with pytest.raises(CommandError, match="2 of 2 tenants have failed"):
        call_command("in_tenant", "t-[ab]", "no_such_command")
    with pytest.raises(CommandError, match="no tenant matches"):
        call_command("in_tenant", "main*", "check")
