"""A small service for notes, with a database for each tenant. See ``specs/guide/django.md``."""

import multiprocessing
import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    multiprocessing.set_start_method("spawn")  # Django 5.2 needs this for `test --parallel`.
    execute_from_command_line()
