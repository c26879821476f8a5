"""The client allows no Django or SQLAlchemy beyond those that CI runs."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

ROOT = Path(__file__).parents[2]


def locked(lock: str, package: str) -> Version:
    """Return the version that a lock installs."""
    text = (ROOT / "configs/lock" / lock).read_text()
    (version,) = re.findall(rf"^{package}==(\S+)", text, re.MULTILINE)
    return Version(version)


@pytest.mark.parametrize("package", ["django", "sqlalchemy"])
def test_allowed_versions_range_from_the_oldest_lock_to_the_newest_series(package: str) -> None:
    project = tomllib.loads((ROOT / "runtime/client/pyproject.toml").read_text())["project"]
    (allowed,) = project["optional-dependencies"][package]
    oldest = locked("oldest.txt", package)
    newest = locked("dev.txt", package)
    tested = SpecifierSet(f">={oldest},<{newest.major}.{newest.minor + 1}")
    assert Requirement(allowed).specifier == tested
