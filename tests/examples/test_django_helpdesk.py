"""django-helpdesk is upgraded and rolled back on real nodes, while its tenants get requests."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.docs.blocks import ROOT
from tests.examples.project import Project, python_project
from tests.launcher import Node
from torpor import Client

pytestmark = [pytest.mark.real, pytest.mark.long]

OLD, NEW = "2.5.1", "2.6.4"
LAST_OF_OLD = "0041"
SETTINGS = """
INSTALLED_APPS.remove("notes")
INSTALLED_APPS += [
    *(f"django.contrib.{name}" for name in ("auth", "sessions", "sites", "messages", "admin")),
    *("django.contrib.humanize", "django.contrib.staticfiles", "rest_framework", "helpdesk"),
]
MIDDLEWARE += [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
CONTEXT = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": CONTEXT},
    }
]
ROOT_URLCONF = "urls"
TORPOR_TENANT_OF_REQUEST = "urls.tenant_of"
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
HELPDESK_TEAMS_MODE_ENABLED = False
SITE_ID = 1
STATIC_URL = "/static/"
"""
URLS = """
from django.contrib import admin
from django.urls import include, path

def tenant_of(request):
    return "t-" + request.get_host().partition(".")[0]

urlpatterns = [path("admin/", admin.site.urls), path("", include("helpdesk.urls"))]
"""


def installed(release: str, folder: Path) -> str:
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable]
    lock = ROOT / f"configs/lock/helpdesk-{release}.txt"
    locked = ["--compile-bytecode", "--no-deps", "--require-hashes", "--requirement", lock]
    subprocess.run([*install, "--target", folder / release, *locked], check=True)
    return str(folder / release)


@contextmanager
def visited(project: Project, packages: str) -> Generator[dict]:
    """Send requests to one release from before this block until after it. The dict then has the
    ``failures``, and the number of ``tickets`` that each tenant has acknowledged."""
    report = {}
    with project.start("python helpdesk_visitor.py 2> visitor.log", PYTHONPATH=packages) as visitor:
        log = project.directory / "visitor.log"
        assert visitor.stdout.readline() == "no failures\n", log.read_text()
        yield report
        output, _ = visitor.communicate("")
        assert visitor.returncode == 0, log.read_text()
    report.update(json.loads(output))


def test_upgrade_and_rollback_fail_only_requests_of_which_the_command_warns(
    three: list[Node], tmp_path: Path
) -> None:
    old, new = installed(OLD, tmp_path), installed(NEW, tmp_path)
    directory = shutil.copytree(ROOT / "specs/examples/saas", tmp_path / "saas")
    shutil.copy(Path(__file__).with_name("helpdesk_visitor.py"), directory)
    (directory / "urls.py").write_text(URLS)
    with (directory / "settings.py").open("a") as settings:
        settings.write(SETTINGS)
    node = three[0]
    project = python_project(directory, node, DJANGO_SETTINGS_MODULE="settings")
    project.run("python manage.py migrate_tenants", PYTHONPATH=old)

    reports = []
    for running, target, last in ((old, "", "0045"), (new, f"helpdesk {LAST_OF_OLD}", LAST_OF_OLD)):
        with visited(project, running) as report:
            output = project.run(f"python manage.py migrate_tenants {target} 2>&1", PYTHONPATH=new)
        print(output, report)
        (column,) = re.findall(r"Warning: helpdesk_usersettings\.(\w+) ", output)
        assert output.count("Warning: ") == 1
        assert report["failures"]
        assert [failure for failure in report["failures"] if column not in failure] == []
        newest = "SELECT substr(max(name), 1, 4) FROM django_migrations WHERE app = 'helpdesk'"
        assert set(values(node, newest).values()) == {last}
        reports.append(report)
    with visited(project, old) as report:
        reports.append(report)
    assert report["failures"] == []
    for name, count in values(node, "SELECT count(*) FROM helpdesk_ticket").items():
        assert count == sum(report["tickets"].get(name, 0) for report in reports)


def values(node: Node, sql: str) -> dict[str, object]:
    with Client(node.app, [node.gateway], node.key) as client:
        results = client.query_all(sql, match="t-*")
        return {result.database: result.error or result.rows.scalar() for result in results}
