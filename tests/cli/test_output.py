"""A tenant's text cannot control the terminal on which a command prints it."""

from __future__ import annotations

import csv
import io
import json

import pytest
from click.testing import CliRunner

from torpor.cli import results
from torpor.cli.admin import Admin, new_table
from torpor.cli.errors import Failed
from torpor.cli.main import main
from torpor.cli.output import echo
from torpor.cli.screen import Screen

MARKUP = "[/x][link=y]:smile:"
HOSTILE = f"\x1b[2J\x1b]52;c;eA==\x07\x9b2J\r\x08\x7f\u202e{MARKUP}"


def written(mode: str, text: str, *, terminal: bool) -> str:
    """Return the output for a result that has the text as a column's name and as its value."""
    out = io.StringIO()
    screen = Screen(file=out, width=400, force_terminal=terminal, color_system=None)
    results.write(screen, mode, [text], [(text,)])
    return out.getvalue()


def assert_harmless(output: str, copies: int) -> None:
    assert output.replace("\n", "").isprintable()
    assert output.count(MARKUP) == copies


@pytest.mark.parametrize("mode", results.MODES)
def test_names_and_values_are_escaped_at_a_terminal(mode: str) -> None:
    assert_harmless(written(mode, HOSTILE, terminal=True), 2)


@pytest.mark.parametrize("text", [HOSTILE, "a\rb", "=1+B3", ""])
def test_programs_read_names_and_values_exactly(text: str) -> None:
    assert json.loads(written("ndjson", text, terminal=False)) == {text: text}
    records = csv.reader(io.StringIO(written("csv", text, terminal=False), newline=""))
    assert [*records] == [[text], [text]]


def test_tables_and_lines_of_any_command_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    table = new_table(HOSTILE)
    table.add_row(HOSTILE)
    Admin().show(None, table, HOSTILE)
    echo(HOSTILE)
    assert_harmless(capsys.readouterr().out, 4)


def test_error_of_any_command_is_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    def reject(*_arguments: object, **_options: object) -> None:
        raise Failed(HOSTILE)

    monkeypatch.setattr(Admin, "request", reject)
    assert_harmless(CliRunner().invoke(main, ["nodes"], color=True).stderr, 1)
