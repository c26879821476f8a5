"""The blocking client is generated from the asynchronous one, by ``make client``."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

GENERATOR = Path(__file__).parents[2] / "configs" / "tools" / "generate_client.py"


def test_the_generated_blocking_client_is_current() -> None:
    """The generated files are committed, so a change to only one client would go unnoticed."""
    result = subprocess.run(
        [sys.executable, GENERATOR, "--check"], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
