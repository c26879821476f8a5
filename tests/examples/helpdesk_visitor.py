"""Uses django-helpdesk in three tenants until its input ends, and then prints a report as JSON.
``test_django_helpdesk.py`` runs this inside its project."""

import json
import secrets
import select
import sys
from collections import Counter
from functools import partial

import django
from django.apps import apps
from django.contrib.auth import get_user_model
from django.test import Client

from torpor.django import create_tenant, list_tenants, tenant

LABELS = ("a", "b", "c")
PAUSE_S = 0.05


def sign_up():
    get_user_model().objects.create_superuser("owner")
    apps.get_model("helpdesk", "Queue").objects.create(title="Help", slug="help")


class Visitor:
    def __init__(self, label):
        self.name = f"t-{label}"
        self.browser = Client(headers={"host": f"{label}.localhost"})
        if self.name not in list_tenants():
            create_tenant(self.name, setup=sign_up)
        with tenant(self.name):
            self.browser.force_login(get_user_model().objects.get(username="owner"))

    def submit(self):
        form = {"queue": 1, "title": "Printer", "body": "It is on fire.", "priority": 3}
        assert self.browser.post("/tickets/submit/", form).status_code == 302

    def comment(self):
        form = {"comment": "It still is.", "new_status": 1, "priority": 3, "queue": 1}
        assert (
            self.browser.post("/tickets/1/update/", form | {"title": "Printer"}).status_code == 302
        )

    def read(self, path):
        assert self.browser.get(path).status_code == 200, path

    def add_user(self):
        with tenant(self.name):
            get_user_model().objects.create_user(secrets.token_hex(8))

    def actions(self):
        yield from (self.submit, self.comment, self.add_user)
        for path in ("/dashboard/", "/tickets/1/", "/settings/"):
            yield partial(self.read, path)


def has_input_ended():
    return bool(select.select([sys.stdin], [], [], PAUSE_S)[0])


def main():
    django.setup()
    visitors = [Visitor(label) for label in LABELS]
    tickets, failures = Counter(), Counter()
    successes = Counter()

    def visit_all():
        for visitor in visitors:
            for action in visitor.actions():
                try:
                    action()
                except Exception as error:  # noqa: BLE001 (a view may raise anything)
                    failures[f"{type(error).__name__}: {error}"] += 1
                else:
                    successes[visitor.name] += 1
                    tickets[visitor.name] += action == visitor.submit

    visit_all()
    print(dict(failures) or "no failures", flush=True)
    while not has_input_ended():
        visit_all()
    visit_all()
    print(json.dumps({"tickets": tickets, "successes": successes, "failures": [*failures]}))


if __name__ == "__main__":
    main()
