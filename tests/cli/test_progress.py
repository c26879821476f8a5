"""A progress bar appears only at a terminal."""

from __future__ import annotations

import io
import threading

import pytest

from torpor.cli.errors import NodeRejected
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


def test_progress_bar_shows_the_present_step_also_after_a_failed_poll(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    polls, shown = list[None](), threading.Event()

    def doing() -> str:
        polls.append(None)
        if len(polls) == 1:
            raise NodeRejected("the node is busy", "busy")
        if len(polls) == 3:
            shown.set()
        return "starting it"

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("torpor.cli.progress._POLL_S", 0.001)
    monkeypatch.setattr("sys.stderr", stream := io.StringIO())
    monkeypatch.setattr(stream, "isatty", lambda: True)
    with progress("Forking", doing=doing):
        assert shown.wait(30)
    assert "Forking: starting it" in stream.getvalue()
