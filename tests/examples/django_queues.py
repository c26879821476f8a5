"""The jobs of ``django_jobs.py``, which its workers import. Each leaves a note in its database."""

# ruff: noqa: E402 (models can be imported only after django.setup)

import os
import signal
import subprocess
import sys
from contextlib import nullcontext

import django
import pytest
from celery import Celery, Task

django.setup()

from django.db import OperationalError
from notes.models import Note

from torpor.django import create_tenant, drop_tenant, tenant

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


@task
def note(text):
    Note.objects.create(text=text)


@task(takes_context=True)
def note_later(context, text):
    assert context.attempt == 1
    note.enqueue(text)


@task
async def note_async(text):
    await Note.objects.acreate(text=text)


@task
def outlive_tenant(name, enters_again):
    Note.objects.count()
    # The job waits while another process gives its tenant's name to a new one.
    script = f"from torpor.django import *; drop_tenant({name!r}); create_tenant({name!r})"
    subprocess.run([sys.executable, "manage.py", "shell", "-c", script], check=True)
    with tenant(name) if enters_again else nullcontext():
        with pytest.raises(OperationalError):
            Note.objects.count()
        Note.objects.create(text="late")


@task
def replace_tenant(name):
    drop_tenant(name)
    create_tenant(name)
    Note.objects.create(text="fresh")


app = Celery(broker="filesystem://", backend="file://results")
app.conf.broker_transport_options = {
    "data_folder_in": "broker",
    "data_folder_out": "broker",
    "polling_interval": 0.05,
}
app.conf.worker_prefetch_multiplier = 0
app.conf.worker_lost_wait = 0.1


@app.task
def celery_note(text):
    Note.objects.create(text=text)


@app.task
def celery_note_later(text):
    celery_note.delay(text)


@app.task(bind=True)
def celery_retried(self, text):
    if not self.request.retries:
        with tenant("t-b"):
            raise self.retry(countdown=0)
    Note.objects.create(text=text)


class NotesItsFailure(Task):
    def on_failure(self, error, *_):
        Note.objects.create(text=str(error))


@app.task(base=NotesItsFailure)
def celery_failing(text):
    raise ValueError(text)


@app.task
def celery_killed():
    os.kill(os.getpid(), signal.SIGKILL)
