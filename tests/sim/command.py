"""Runs ``python -m sim`` with the arguments that a developer would give it."""

from __future__ import annotations

import gc
import io
import os
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from sim.__main__ import main

ROOT = Path(__file__).parent.parent.parent


def command(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the command in this process, which saves a second of imports."""
    stdout, stderr, threshold = io.StringIO(), io.StringIO(), gc.get_threshold()
    with redirect_stdout(stdout), redirect_stderr(stderr):
        try:
            code = main(list(arguments))
        except SystemExit as exited:
            code = exited.code
        finally:
            gc.set_threshold(*threshold)
    return subprocess.CompletedProcess(arguments, code, stdout.getvalue(), stderr.getvalue())


def in_new_process(*arguments: str, cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
    """Run the command in a new process, whose string hashes differ from those of this one."""
    return subprocess.run(
        [sys.executable, "-m", "sim", *arguments],
        cwd=cwd,
        env=os.environ | {"PYTHONHASHSEED": "77", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
