"""Uploads and jobs of Django's tenants, with a real S3 server and real workers. Each test runs a
pytest of its own inside the example project."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.blocks import ROOT
from tests.examples.project import Project, python_project
from tests.launcher import Node
from tests.node.history.bucket.seaweed import BUCKET, seaweed

pytestmark = pytest.mark.real


@pytest.fixture
def here(three: list[Node], tmp_path: Path) -> Project:
    directory = shutil.copytree(ROOT / "specs/examples/saas", tmp_path / "saas")
    for name in ("django_files.py", "django_jobs.py", "django_queues.py"):
        shutil.copy(Path(__file__).with_name(name), directory)
    return python_project(directory, three[0], DJANGO_SETTINGS_MODULE="settings")


@pytest.mark.tools
def test_uploads_stay_in_their_tenant(here: Project, tmp_path: Path) -> None:
    (tmp_path / "s3").mkdir()
    with seaweed(tmp_path / "s3") as server:
        # The proxy in front of the server has no HEAD, which django-storages needs.
        direct = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.cloud.upstream}", "BUCKET": BUCKET}
        here.run("python -m pytest -q --tb short django_files.py", **server.environment | direct)


def test_jobs_run_in_the_tenant_that_enqueued_them(here: Project) -> None:
    here.run(
        "python -m pytest -q --tb short django_jobs.py",
        DJANGO_SETTINGS_MODULE="settings_with_queue",
    )
