"""Rejects a line that assigns several unrelated values, such as ``a, b = x, y`` (``make lint``).

A reader has to count commas to see which value goes where. Unpacking one value, as in
``a, b = pair``, is allowed. So is an exchange, in which a value reads one of the targets, as in
``batch, self._waiting = self._waiting, []``.

The arguments are the folders whose Python files are checked.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

_CANDIDATE: Final = re.compile(r"^[^#=\n]*,[^#=\n]* = (?:\($|.*,)", re.MULTILINE)
"""Only the files with such a line are parsed, because parsing all of them takes seconds."""


def findings(text: str) -> Iterator[ast.Assign]:
    """Yield each statement of a module that has to be split."""
    if not _CANDIDATE.search(text):
        return
    for node in ast.walk(ast.parse(text)):
        match node:
            case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple() as values):
                written = {ast.unparse(target) for target in targets}
                read = {ast.unparse(part) for part in ast.walk(values)}
                if written.isdisjoint(read):
                    yield node
            case _:
                pass


def main(folders: Sequence[str]) -> int:
    """Print all findings. Returns the exit status: 1 if there are any."""
    errors = [
        f"{path}:{node.lineno}: assign one thing on a line\n"
        for folder in folders
        for path in sorted(Path(folder).rglob("*.py"))
        for node in findings(path.read_text(encoding="utf-8"))
    ]
    sys.stdout.writelines(errors)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
