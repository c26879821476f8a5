"""Every code block of the documentation works as it is written. Each one is run by a test below, or
by ``test_session.py``, which runs the commands on real nodes."""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
import yaml

from protocol import limits
from protocol.replica.transitions import Subject
from runtime.cli.spawned.node import write_settings
from runtime.common.settings.load import load
from sim.scenario import loader, play
from tests.ablations.switches import replaced
from tests.docs.blocks import ROOT, Block, blocks, files_in, settings_in_sentences
from tests.protocol.replica import test_lifecycle

KINDS = {
    "settings": "loaded below",
    "scenario": "played below",
    "test": "run below",
    "sh": "run in test_session.py",
    "python": "run in test_session.py",
    "example": "run in tests/examples",
    "ts": "run in tests/examples",
    "json": "starts torpor mcp in tests/examples",
    "excerpt": "compared below with a program that tests/examples runs",
    "mermaid": "a diagram: there is nothing to run",
}


def test_every_kind_of_code_block_is_run_by_some_test() -> None:
    unknown = [f"{block}: {block.kind or 'no language'}" for block in blocks()]
    unknown = [text for text in unknown if text.partition(": ")[2] not in KINDS]
    assert not unknown, f"say in KINDS how these are run: {unknown}"
    assert {block.kind for block in blocks()} == set(KINDS)


@pytest.mark.parametrize("block", blocks("excerpt"), ids=str)
def test_an_excerpt_is_part_of_an_example(block: Block) -> None:
    suffix = {"python": "py"}.get(block.language, block.language)
    patterns = ("*", "*/*", "saas/*/*")
    programs = [
        path for depth in patterns for path in ROOT.glob(f"specs/examples/{depth}.{suffix}")
    ]
    excerpt = " ".join(block.text.split())
    assert any(excerpt in " ".join(path.read_text("utf-8").split()) for path in programs)


def test_the_settings_of_a_page_are_accepted_alone_and_together(tmp_path: Path) -> None:
    """The settings are also tested together, because a reader adds the later blocks of a page to
    the file that the page shows first."""
    pages: defaultdict[str, list[str]] = defaultdict(list)
    for block in blocks("settings", "sh"):
        pages[block.page] += [block.text] if block.kind == "settings" else files_in(block)
    for page, setting in settings_in_sentences():
        pages[page].append(setting)
    assert sum(map(len, pages.values())) >= 5
    path = tmp_path / "node.yaml"
    for page, parts in pages.items():
        together: defaultdict[str, dict[str, Any]] = defaultdict(dict)
        for part in parts:
            path.write_text(part)
            assert load(path), page
            for section, values in yaml.safe_load(path.read_text()).items():
                together[section] |= values
            assert load(write_settings(path, together)), page


@pytest.fixture
def rule(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The rule that specs/design/README.md adds as an example, as a switch."""
    before = Subject.nothing_in_flight.fget
    assert before is not None

    def awake_for_long(subject: Subject) -> bool:
        assert subject.replica is not None
        at_least = 1500 * limits.MILLISECOND
        return before(subject) and subject.turn.now >= subject.replica.process.woken_at + at_least

    return replaced(Subject, "nothing_in_flight", property(awake_for_long))


def test_example_test_of_the_documentation_passes_only_with_its_rule(rule: Any) -> None:
    for block in blocks("test"):
        names = dict(vars(test_lifecycle))
        exec(compile(block.text, str(block), "exec"), names)
        (name,) = re.findall(r"^def (test_\w+)", block.text, re.MULTILINE)
        with rule():
            names[name]()
        with pytest.raises(AssertionError):
            names[name]()


@pytest.mark.parametrize("block", blocks("scenario"), ids=str)
def test_example_scenario_of_the_documentation_holds_only_with_its_rule(
    block: Block, rule: Any
) -> None:
    scenario = loader.loads(block.text)
    with rule():
        assert play.play(scenario).held
    assert not play.play(scenario).held
