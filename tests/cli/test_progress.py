"""A progress bar appears only at a terminal."""

from __future__ import annotations

import io

import pytest

from torpor.cli.progress import progress


@pytest.mark.parametrize("terminal", [False, True])
def test_progress_bar_is_drawn_only_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, terminal: bool
) -> None:
    class Stream(io.StringIO):
        def isatty(self) -> bool:
            return terminal

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stderr", stream := Stream())
    with progress("Copying [a]", 5, unit="items") as advance:
        advance(2)
        advance(1)
    drawn = stream.getvalue()
    assert ("Copying [a]" in drawn and "3/5" in drawn) if terminal else drawn == ""
