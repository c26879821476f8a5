"""``migrate_tenants`` on three real nodes. The test runs a pytest of its own inside the example."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.blocks import ROOT
from tests.examples.project import python_project
from tests.launcher import Node

pytestmark = pytest.mark.real

MORE_SETTINGS = 'INSTALLED_APPS += ["django.contrib.auth", "django.contrib.sites"]\n'


def test_deploy_gives_each_tenant_its_migrations(three: list[Node], tmp_path: Path) -> None:
    directory = shutil.copytree(ROOT / "specs/examples/saas", tmp_path / "saas")
    shutil.copy(Path(__file__).with_name("django_deploys.py"), directory)
    with (directory / "settings.py").open("a") as settings:
        settings.write(MORE_SETTINGS)
    here = python_project(directory, three[0], DJANGO_SETTINGS_MODULE="settings")
    here.run("python -m pytest -qx --tb short django_deploys.py")
