"""Writes the fixtures of this release. See the package's docstring."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from runtime import __version__
from tests.formats import HERE, ROOT, directory, fixtures


def main() -> None:
    if f"## [{__version__}] - Unreleased" not in (ROOT / "CHANGELOG.md").read_text("utf-8"):
        sys.exit(f"{__version__} is released, so its fixtures stay: begin the next version first")
    with TemporaryDirectory() as scratch:
        new = Path(scratch) / "fixtures"
        new.mkdir()
        fixtures.write(new)
        trio.run(directory.make, Path(scratch) / "node", new)
        shutil.rmtree(HERE / __version__, ignore_errors=True)
        shutil.copytree(new, HERE / __version__)
    print(f"wrote tests/formats/{__version__}/")


if __name__ == "__main__":
    main()
