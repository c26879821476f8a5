"""Prints the tests that ``make check`` runs: those of the folders that have changed.

The command is ``python configs/tools/changed_tests.py BASE``, at the root of the repository. A file
has changed if it differs from the commit at which this branch left ``BASE``, whether the change is
committed or not. The output has one path for pytest on each line.

The choice goes by folders, and does not follow imports. A change can therefore break a test that
is not chosen, and only CI will find that.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

TESTS: Final = Path("tests")
SMOKE: Final = TESTS / "test_smoke.py"

TESTED_IN: Final = {
    "protocol": ("protocol", "sim"),
    "sim": ("sim",),
    "runtime/channel": ("gateway",),
    "runtime/sandbox": ("sandbox", "migrations", "sql"),
    "runtime/scans": ("fleet", "migrations"),
    "runtime/trust": ("gateway",),
    "configs/corpus": ("sim",),
    "configs/scenarios": ("sim",),
    "configs/console": ("console",),
    "configs/monitoring": ("console",),
    "configs/install": ("wheels",),
    "configs/node.yaml": ("settings",),
    "configs/tools": ("tools",),
    "specs/examples": ("examples",),
    "specs": ("docs",),
    "tests/ablations": ("sim", "simulation"),
    "tests/explore": ("sim",),
    "tests/scripts": ("sim", "rqlited"),
}
"""The folders of ``tests/`` for the places that have none of their own name. The first entry
that matches a file applies. ``tests/sim/`` runs the scenarios and the ablations."""


def changed_files(base: str) -> list[Path]:
    """Return the changed, deleted and untracked files. A file that was moved has both its names.
    Raises CalledProcessError if git does not know ``base``."""
    tracked = _git("diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--")
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard")
    return [Path(name) for name in (tracked + untracked).split("\0") if name]


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True)


def tests_of(file: Path) -> list[Path]:
    """Return the folders or files that test this file. They may have been deleted."""
    for place, folders in TESTED_IN.items():
        if file.is_relative_to(place):
            return [TESTS / folder for folder in folders]
    match file.parts:
        case ("tests", name) if name.startswith("test_"):
            return [file]
        case ("tests", folder, _, *_):
            return [TESTS / folder]
        case ("runtime", folder, _, *_) if (TESTS / folder).is_dir():
            return [TESTS / folder]
        case _ if file.suffix == ".md":
            return [TESTS / "docs"]
        case _:
            # Everything depends on the rest, such as the lock files and the tests' launcher.
            return [SMOKE]


def main(base: str) -> None:
    try:
        files = changed_files(base)
    except subprocess.CalledProcessError:
        sys.exit(f"torpor: git cannot compare with {base}; name a branch or a commit with BASE=")
    chosen = {path for file in files for path in tests_of(file) if path.exists()}
    sys.stdout.writelines(f"{path}\n" for path in sorted(chosen))


if __name__ == "__main__":
    main(sys.argv[1])
