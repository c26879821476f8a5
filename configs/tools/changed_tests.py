"""Prints the tests that ``make check`` runs, which it chooses by the imports of what has changed.

The command is ``python configs/tools/changed_tests.py BASE KIND``, at the root of the repository.
A file has changed if it differs from the commit at which this branch left ``BASE``, whether the
change is committed or not. The output has one path for pytest on each line.

``KIND`` is ``compute`` or ``real``. A test that only computes is chosen if it imports a changed
module, however indirectly. That rule would choose nearly all real tests, because a node runs nearly
all of our code. So for them only the direct importers count, and CI may find what they miss.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import grimp

TESTS: Final = Path("tests")
CLIENT: Final = Path("runtime/client")
PACKAGES: Final = (*map(Path, ("protocol", "runtime", "sim", "specs", "tests")), CLIENT / "torpor")

TESTED_IN: Final = {
    "runtime/sandbox": ("sandbox", "node/migrations", "common/sql"),
    "configs/corpus": ("sim",),
    "configs/scenarios": ("sim",),
    "configs/console": ("console",),
    "configs/monitoring": ("console",),
    "configs/install": ("wheels",),
    "configs/node.yaml": ("common/settings",),
    "configs/tools": ("tools",),
    "specs/examples": ("examples",),
    "specs": ("docs",),
    "tests/scripts": ("sim", "node/rqlited"),
}
"""The folders of ``tests/`` for what imports cannot tell: files that tests read or run, and the
sandbox, which real tests reach through SQL. The first entry that matches a file applies."""

LAUNCHERS: Final = ("tests.launcher", "runtime.cli.spawned.node")
"""These start real nodes, and so depend on nearly everything. Many tests import them for a constant
or a helper, so what they import does not count. The smoke tests cover it."""

_QUOTED_NAME: Final = re.compile(r'"(\w+(?:\.\w+)+)"')


def changed_files(base: str) -> list[Path]:
    """Return the changed, deleted and untracked files. A file that was moved has both its names.
    Raises CalledProcessError if git does not know ``base``."""
    tracked = _git("diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--")
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard")
    return [Path(name) for name in (tracked + untracked).split("\0") if name]


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True)


def module_of(file: Path) -> str:
    """Return the name under which a file of Python is imported."""
    root = CLIENT if file.is_relative_to(CLIENT) else Path()
    return ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")


class Imports:
    """Which of our files import which. A module's name in quotes counts as an import, because that
    is how a subprocess, such as a sandbox or a gateway worker, gets its program."""

    def __init__(self) -> None:
        # grimp finds packages on this path, which may otherwise lead to another checkout.
        sys.path[:] = [str(Path.cwd()), str(CLIENT.absolute())]
        self._graph = grimp.build_graph(*(package.name for package in PACKAGES), cache_dir=None)
        modules = self._graph.modules
        files = (file for package in PACKAGES for file in package.rglob("*.py"))
        self._files = {module_of(file): file for file in files if module_of(file) in modules}

        for importer, file in self._files.items():
            for name in _QUOTED_NAME.findall(file.read_text(encoding="utf-8")):
                for imported in {name, f"{name}.__main__"} & self._files.keys():
                    self._graph.add_import(importer=importer, imported=imported)
        for launcher in self._files.keys() & LAUNCHERS:
            for imported in self._graph.find_modules_directly_imported_by(launcher):
                self._graph.remove_import(importer=launcher, imported=imported)

    def importers(self, file: Path, *, indirect: bool) -> list[Path]:
        """Return the files that import this one. There are none for a deleted file, whose
        importers have had to change too."""
        if file not in self._files.values():
            return []
        if indirect:
            modules = self._graph.find_downstream_modules(module_of(file))
        else:
            modules = self._graph.find_modules_that_directly_import(module_of(file))
        return [self._files[module] for module in modules & self._files.keys()]


def tests_of(file: Path) -> list[Path]:
    """Return the folders or files that test this file, by its place. They may not exist."""
    for place, folders in TESTED_IN.items():
        if file.is_relative_to(place):
            return [TESTS / folder for folder in folders]
    match file.parts:
        case ("tests", *_) if file.match("test_*.py"):
            return [file]
        case ("tests" | "runtime", ("node" | "common") as process, folder, _, *_):
            return [TESTS / process / folder]
        case ("tests" | "runtime", "node", _):
            return list((TESTS / "node").glob("test_*.py"))
        case ("tests" | "runtime", folder, _, *_) | (("protocol" | "sim") as folder, *_):
            return [TESTS / folder]
        case _ if file.suffix == ".md":
            return [TESTS / "docs"]
        case _:
            return []


def choose(files: list[Path], *, real: bool) -> set[Path]:
    """Return the folders and files whose real tests, or whose other tests, have to run."""
    imports = Imports()
    chosen = set[Path]()
    for file in files:
        chosen.update(tests_of(file))
        if file.suffix != ".md":
            # These are the smoke tests, and those that read the source instead of importing it.
            chosen.update(TESTS.glob("test_*.py"))
        for importer in imports.importers(file, indirect=not real):
            # Each test of a folder uses the folder's conftest.py, without an import.
            if real or importer.match("test_*.py") or importer.name == "conftest.py":
                chosen.update(tests_of(importer))
    return {path for path in chosen if path.exists() and chosen.isdisjoint(path.parents)}


def main(base: str, kind: str) -> None:
    try:
        files = changed_files(base)
    except subprocess.CalledProcessError:
        sys.exit(f"torpor: git cannot compare with {base}; name a branch or a commit with BASE=")
    sys.stdout.writelines(f"{path}\n" for path in sorted(choose(files, real=kind == "real")))


if __name__ == "__main__":
    main(*sys.argv[1:])
