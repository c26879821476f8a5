"""Writes the fixtures of this release. See the package's docstring."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from runtime import __version__
from tests.formats import HERE, ROOT, cluster, directory, fixtures
from tests.harness.network import unshare


def main() -> None:
    if f"## [{__version__}] - Unreleased" not in (ROOT / "CHANGELOG.md").read_text("utf-8"):
        sys.exit(f"{__version__} is released, so its fixtures stay: begin the next version first")
    with TemporaryDirectory() as scratch:
        new = Path(scratch) / "fixtures"
        new.mkdir()
        fixtures.write(new)
        trio.run(directory.make, Path(scratch) / "node", new)
        private = unshare("--net") or sys.exit("this machine allows no network namespace")
        subprocess.run([*private, sys.executable, "-m", cluster.__name__, new], check=True)
        shutil.rmtree(HERE / __version__, ignore_errors=True)
        shutil.copytree(new, HERE / __version__)
    print(f"wrote tests/formats/{__version__}/")


if __name__ == "__main__":
    main()
