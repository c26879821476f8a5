"""The timeline of a recording or a scenario lists what happened, and a browser can show it
(R65)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from playwright.sync_api import expect, sync_playwright

from protocol import recording
from protocol.effects import Effects, Send
from protocol.inputs import Received, Tick
from protocol.limits import MILLISECOND, SECOND
from protocol.node import Node
from protocol.wire.messages import ReplicaStatusRequest
from sim.__main__ import main
from sim.timeline import command, page
from sim.timeline.story import Row, Story
from tests.console.console_world import program
from tests.protocol.replaced import REPLACE_AFTER
from tests.protocol.several import Several

STEPS = 40
"""The number of steps in each recorded file."""


class RecordingCluster(Several):
    """Five engines, and all inputs that each of them has had."""

    def __init__(self) -> None:
        self.inputs: dict[str, list[Any]] = defaultdict(list)
        super().__init__(5, replace_after=REPLACE_AFTER, hibernation_timeout=0)

    def step(self, peer: str, kind: Callable[..., Any], /, **fields: Any) -> None:
        if self.machines[peer].node is not None:
            self.inputs[peer].append(kind(now=self.now, **fields))
        super().step(peer, kind, **fields)


@cache
def replacement() -> RecordingCluster:
    """Return a cluster in which p3 and p5 have crashed, and p4 has replaced the member p3."""
    world = RecordingCluster()
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    world.crash("p3")
    world.crash("p5")
    world.run(13 * SECOND)
    return world


def recorded(root: Path, peer: str, behind: int = 0) -> Path:
    """Write this node's recording while p4 replaces p3. Each message takes a millisecond."""
    world = replacement()
    node, inputs = Node(world.machines[peer].config), world.inputs[peer]
    (root / peer).mkdir()
    for number, first in enumerate(range(0, len(inputs), STEPS)):
        now, writer = inputs[first].now, recording.Writer()
        header = recording.Header(
            recording.SHAPE, "0", 1_800_000_000 * SECOND + now - behind, now, number
        )
        data = writer.begin(header, recording.checkpoint(node))
        data += b"".join(
            writer.frame(recording.step_as_bytes(given, node.step(given)))
            for given in inputs[first : first + STEPS]
        )
        (root / peer / f"{number + 1:06d}.rec").write_bytes(data)
    return root / peer


def events(shown: page.Page, event: str) -> list[Row]:
    return [row for row in shown.rows if row.event == event]


def test_R65_timeline_shows_each_decision_once_and_each_message_with_its_recipients(
    tmp_path: Path,
) -> None:
    peers = ("p1", "p2", "p4")
    places = [recorded(tmp_path, peer) for peer in peers]
    shown = command.of_recordings([*places, places[0]], "", {"p3": "third"})
    log = replacement().log
    decided = [
        (peer, decision.event, decision.because) for _, peer, decision in log if peer in peers
    ]
    rows = [(row.node, row.event, row.because) for row in shown.rows if row.kind == "decision"]
    assert sorted(rows) == sorted(decided)
    (needed,) = events(shown, "ReplacementNeeded")
    assert needed.database == "myapp/users"
    assert needed.to == {"p2": MILLISECOND, "p4": MILLISECOND, "p3": "unknown", "p5": "unknown"}
    assert {row.node for row in events(shown, "CreateResponse")} == {"p2", "p3", "p4", "p5"}
    assert shown.notes == ["No recording of p5, third was given, so only messages are shown there."]


def test_R65_timeline_corrects_clock_skew_so_no_message_arrives_before_it_is_sent(
    tmp_path: Path,
) -> None:
    places = [recorded(tmp_path, "p1"), recorded(tmp_path, "p4", behind=7 * SECOND)]
    shown = command.of_recordings(places, "myapp/users", {})
    wanted = ["ReplacementNeeded", "ReplacementOffer", "JoinOrder", "copy begun"]
    assert [row.event for row in shown.rows if row.event in wanted] == wanted
    assert "p4 was behind. Its times are moved by 6,999 ms" in shown.notes[0]


def test_R65_timeline_tells_lost_from_late_among_identical_messages() -> None:
    story, request = Story(), ReplicaStatusRequest("a-1-b")
    for second in (1, 2, 3, 9):
        story.step(second * SECOND, "a", Tick(0), Effects(sends=(Send("b", request),)))
    for at in (2 * SECOND + 5, 5 * SECOND):
        story.step(at, "b", Received(0, "a", request), Effects())
    story.spans["b"] = [[0, 6 * SECOND]]
    assert [(row.to["b"], row.because) for row in story.rows({})] == [
        ("lost", ""),
        (5, ""),
        (2 * SECOND, ""),
        (2 * SECOND, "arrives late"),
        ("unknown", ""),
    ]


def test_R65_damaged_file_is_left_out_and_the_rest_is_shown(tmp_path: Path) -> None:
    place = recorded(tmp_path, "p1")
    (place / "000002.rec").write_bytes(b"something else")
    shown = command.of_recordings([place], "", {})
    assert "000002.rec: it does not begin with" in shown.notes[0]
    assert [row.database for row in events(shown, "rqlited runs")] == ["myapp/users"]


def test_R61_invalid_timeline_arguments_give_one_error_line_and_overwrite_no_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, html = recorded(tmp_path, "p4") / "000001.rec", tmp_path / "a.html"
    before = file.read_bytes()
    for arguments, output in (
        ((html, tmp_path), "no recording"),
        ((html, tmp_path / "nothing"), "No such file"),
        ((html, __file__), "does not begin with"),
        ((html, file, "--database", "a/typo"), "nothing about a/typo"),
        ((file, file), "has to end in .html"),
        ((tmp_path / "no/a.html", file), "No such file"),
    ):
        assert main(["timeline", "--html", *map(str, arguments)]) == 2
        (line,) = capsys.readouterr().err.splitlines()
        assert output in line
    assert (file.read_bytes(), html.exists()) == (before, False)


@pytest.mark.tools
def test_R65_browser_shows_a_scenario_and_a_long_hostile_recording(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario, long = tmp_path / "scenario.html", tmp_path / "long.html"
    assert main(["scenario", "failover_without_spare_node", "--html", str(scenario)]) == 0
    evil = "</script><img src=x onerror=alert(1)><!-- $data"
    start = Row(0, "n", "start", "rqlited starts", "a/b")
    many = [Row(at, "n", "decision", f"event {at}", f"a/{at % 2}", evil) for at in range(1, 701)]
    monkeypatch.setattr(page, "MAX_ROWS", 600)
    command.write(
        page.Page(evil, evil, {"n": "n"}, [evolve(start, kind="boot", database=""), start, *many]),
        long,
    )
    expect.set_options(timeout=90_000)
    requested: list[str] = []
    with sync_playwright() as driver:
        tab = driver.chromium.launch(executable_path=program("chromium")).new_page()
        tab.set_default_timeout(180_000)
        tab.on("request", lambda request: requested.append(request.url))
        tab.on("pageerror", lambda error: requested.append(str(error)))
        tab.goto(scenario.as_uri())
        tab.locator(".track .fault").click()
        expect(tab.locator(":focus")).to_contain_text("the machine loses power")
        commit = tab.locator("li", has_text="SleepCommit").first
        expect(commit).to_contain_text("never reached n1")
        expect(commit.locator(".arrow.left.lost")).to_have_count(1)
        expect(commit.locator(".lane.runs")).to_have_count(2)
        tab.uncheck("#messages")
        expect(tab.locator(".arrow")).to_have_count(0)
        tab.fill("#search", "p13")
        expect(tab.locator("#rows li")).to_contain_text(["new database serves"] * 3)
        expect(tab.locator("#rows li")).to_have_count(3)

        tab.set_viewport_size({"width": 360, "height": 740})
        tab.goto(long.as_uri())
        expect(tab.locator("h1")).to_have_text(evil)
        expect(tab.locator("#notes")).to_contain_text("The first 102 events are left out")
        expect(tab.locator("#rows li").last.locator(".lane.runs")).to_have_count(1)
        tab.select_option("#database", "a/1")
        tab.press("#later", "Enter")
        expect(tab.locator("#rows li").last).to_contain_text(f"event 699 — {evil}")
        assert tab.evaluate("document.documentElement.scrollWidth") == 360
    assert requested == [scenario.as_uri(), long.as_uri()]
