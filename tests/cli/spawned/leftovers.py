"""Processes that a program has left running."""

from __future__ import annotations

import os
from pathlib import Path

import psutil

REPOSITORY = Path(__file__).resolve().parents[3]


def leftovers(directory: Path) -> list[str]:
    found: list[str] = []
    for process in psutil.process_iter():
        try:
            text = " ".join(process.cmdline())
        except psutil.Error:
            continue
        if str(directory) in text and process.pid != os.getpid():
            found.append(text)
    return found
