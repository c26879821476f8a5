"""Reads the migrations that a push sends to the node, which parses them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from torpor import texts

type Folder = str | os.PathLike[str]
type Recording = dict[str, tuple[str, Sequence[str]]]
"""The heading and the statements of each revision of an Alembic project, by its name."""


def migration_files(folder: Folder, recorded: Sequence[object] = ()) -> dict[str, str]:
    """Read a migration tool's folder, or one file, and return the files' texts by relative path.
    ``recorded`` has the ``migrations`` of ``migration/recorded``, which only an Alembic project
    needs.

    A file whose contents the node does not need has an empty text. Its name is still sent, so that
    the node can reject a folder that it would understand only in part. Raises OSError, and
    ValueError for a file that is neither UTF-8 nor UTF-16, or an Alembic project that fails."""
    path = Path(folder)
    if ini := alembic_ini(path):
        return {"alembic.sql": _alembic_sql(ini, recorded)}
    root = path.parent
    paths = [path]
    if path.is_dir():
        root = path
        paths = list[Path]()
        for directory, subfolders, names in os.walk(path, onerror=_raise, followlinks=True):
            subfolders[:] = [name for name in subfolders if not name.startswith((".", "__"))]
            paths += [Path(directory, name) for name in names if not name.startswith(".")]
    files: dict[str, str] = {}
    for file in paths:
        try:
            # Only SQL files and drizzle-kit's journal are read. For any other file, the node needs
            # only the name.
            has_text = file.suffix == ".sql" or file.name == "_journal.json"
            # The tools hash a file with its byte order mark, and the node has to get their hashes.
            text = texts.decode(file.read_bytes(), keep_mark=True) if has_text else ""
        except texts.NotText as error:
            raise ValueError(f"{file}: {error}") from None
        files[file.relative_to(root).as_posix()] = text
    return files


def _raise(error: OSError) -> None:
    raise error


def alembic_ini(folder: Folder) -> Path | None:
    """Return the settings of an Alembic project, if ``folder`` is that file, the folder that has
    it, or the folder that has ``env.py``."""
    path = Path(folder).absolute()
    if path.suffix == ".ini":
        return path
    folders = [path, *path.parents] if (path / "env.py").exists() else [path]
    candidates = (parent / "alembic.ini" for parent in folders)
    return next((ini for ini in candidates if ini.exists()), None)


def _alembic_sql(ini: Path, recorded: Sequence[object]) -> str:
    if find_spec("alembic") is None:
        raise ValueError(
            f"{ini} is an Alembic project, and {sys.executable} has no Alembic: install "
            "torpor-client in the project's own environment, and run it from there"
        )
    first = _run_alembic(ini, recorded, None)
    return recording_sql(_run_alembic(ini, recorded, first))


def _run_alembic(ini: Path, recorded: Sequence[object], first: Recording | None) -> Recording:
    with TemporaryDirectory() as directory:
        file = Path(directory, "recording.json")
        command = [sys.executable, "-P", "-m", "torpor.alembic_project", ini, file]
        done = subprocess.run(
            command,
            input=json.dumps([recorded, first]).encode(),
            cwd=ini.parent,
            env=os.environ | {"PYTHONHASHSEED": "0"},  # The order of a set is no random value.
            capture_output=True,
            check=False,
        )
        if done.returncode:
            raise ValueError(f"{ini}:\n{done.stderr.decode(errors='replace').strip()}")
        return json.loads(file.read_bytes())


def recording_sql(recording: Recording) -> str:
    parts: list[str] = []
    for heading, statements in recording.values():
        # The semicolon has its own line, because a statement may end with a comment.
        parts += [heading, *(f"{sql}\n;" for sql in statements)]
    return "\n".join(parts)
