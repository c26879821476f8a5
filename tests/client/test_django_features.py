"""What Django may send depends on the server's SQLite, and not on the one of its own process."""

import subprocess
import sys

import pytest

FLAGS = """
import sqlite3.dbapi2
sqlite3.sqlite_version_info = sqlite3.dbapi2.sqlite_version_info = {}
from torpor.django.base import DatabaseFeatures as features
print([(name, value) for name in dir(features) if type(value := getattr(features, name)) is bool])
"""


@pytest.mark.slow
def test_feature_flags_do_not_depend_on_the_sqlite_of_the_client():
    old, new = (
        subprocess.check_output([sys.executable, "-c", FLAGS.format(version)], text=True)
        for version in ((3, 37, 0), (3, 99, 0))
    )
    assert "supports_over_clause" in new
    assert old == new
