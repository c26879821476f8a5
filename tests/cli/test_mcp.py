"""``torpor mcp`` without its optional package. tests/examples has the tests with real nodes."""

from __future__ import annotations

import sys

import pytest
from click.testing import CliRunner

from torpor.cli.main import main


def test_mcp_command_without_its_package_names_the_extra_to_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "mcp", None)
    done = CliRunner().invoke(main, ["mcp", "shop"])
    assert done.exit_code == 1
    assert "the extra [mcp]" in done.stderr
