"""On a system other than Linux, each way to start a node gives the same error."""

from __future__ import annotations

import platform
import runpy
from collections.abc import Callable
from pathlib import Path

import pytest

from runtime.cli import start_commands

STARTS: dict[str, Callable[[], object]] = {
    "node": lambda: runpy.run_module("runtime.node", run_name="__main__"),
    "up": lambda: start_commands.up.main(["--fresh"]),
    "init": lambda: start_commands.init.main(["--no-start"]),
    "join": lambda: start_commands.join.main(["https://127.0.0.1:1", "--no-start"]),
}


@pytest.mark.parametrize("start", STARTS)
def test_node_does_not_start_on_another_system(
    start: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(platform, "system", lambda: "Darwin")
    with pytest.raises(SystemExit, match="2"):
        STARTS[start]()
    (line,) = capsys.readouterr().err.splitlines()
    assert "a node needs Linux, and this system is Darwin" in line
    assert not any(tmp_path.iterdir())
