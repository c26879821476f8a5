"""The settings for Django's own tests, and a runner that writes down what came of them."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import django
from django.test.runner import DiscoverRunner

DATABASES = {
    alias: {
        "ENGINE": "torpor.django",
        "NAME": os.environ["TORPOR_SUITE"] + alias,
        "PASSWORD": os.environ["TORPOR_KEY"],
    }
    for alias in ("default", "other")
}
SECRET_KEY = "of the tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
if django.VERSION < (6,):  # as in the settings that come with the tests
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
TEST_RUNNER = "torpor_settings.Runner"


class Runner(DiscoverRunner):
    def suite_result(self, suite: Any, result: Any, **_more: Any) -> int:
        failed = [
            (getattr(test, "test_case", test).id(), trace)
            for test, trace in (*result.errors, *result.failures)
        ]
        failed += [(test.id(), "it was expected to fail") for test in result.unexpectedSuccesses]
        left_out = len(result.skipped) + len(result.expectedFailures) + len(dict(failed))
        report = {"passed": result.testsRun - left_out, "failed": failed}
        Path(os.environ["TORPOR_SUITE_REPORT"]).write_text(json.dumps(report))
        return 0
