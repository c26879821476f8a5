"""The settings, with the queue of django-tasks-db in a database of its own."""

import django
from settings import *  # noqa: F403
from settings import APP, DATABASES, HOST, INSTALLED_APPS, TLS

if django.VERSION < (6, 0):
    INSTALLED_APPS += ["django_tasks"]  # the backport of django.tasks


class QueueRouter:
    def db_for_read(self, model, **_):
        return "queue" if model._meta.app_label == "django_tasks_database" else None

    db_for_write = db_for_read

    def allow_migrate(self, db, app_label, **_):
        return (db == "queue") == (app_label == "django_tasks_database")


INSTALLED_APPS += ["django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
DATABASES["queue"] = DATABASES["default"] | {"NAME": f"torpor://{HOST}/{APP}/queue?tls={TLS}"}
DATABASE_ROUTERS = [QueueRouter()]
