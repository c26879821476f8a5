"""``python -m tests.mutants``: plants small mistakes in the engine, one at a time, and says which
ones nobody noticed.

    python -m tests.mutants [--count 20] [--first 1] [--seconds 40] [--only sleep.py] [--jobs 1]

Mistakes are numbered: the same number is the same mistake as long as the file is the same. Over
each are laid the tests of the engine, the scenarios that are kept and seeds of every family. A
mistake that nobody notices changes nothing that anybody could see, or is a hole in the net: look at
it."""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from random import Random
from typing import Final

import pytest
from attrs import define

from tests.mutants.net import Net
from tests.mutants.plant import Mistake, by_hand, draw

ROOT: Final = Path(__file__).parents[2]
DESCRIPTIVE: Final = frozenset(
    (
        "describe.py",
        "views.py",
        "deadlines.py",
        "invariants.py",
        "recording.py",
        "structure.py",
        "chart.py",
    )
)
"""What shows, checks or records the engine, and decides nothing; and the chart, whose declaration
has no such places."""
LEFT_OUT: Final = ("test_charts.py",)
"""No mistake is planted in the chart."""


def chosen(number: int, only: str) -> tuple[Path, Mistake]:
    """The mistake of this number. Longer files have more of them."""
    chance = Random(f"torpor/mutants/{number}")
    files = [
        path
        for path in sorted((ROOT / "protocol").rglob("*.py"))
        if path.name not in DESCRIPTIVE and only in str(path)
    ]
    while True:
        (path,) = chance.choices(files, [path.stat().st_size for path in files])
        if mistake := draw(path.read_bytes(), chance):
            return path, mistake


def listed(file: Path) -> list[tuple[Path, Mistake]]:
    """The mistakes of a JSON list. Each has ``file``, ``old``, ``new`` and ``story``."""
    found = json.loads(file.read_text("utf-8"))
    paths = [ROOT / one.pop("file") for one in found]
    return [
        (path, by_hand(path.read_bytes(), **one)) for path, one in zip(paths, found, strict=True)
    ]


@define
class Search:
    """As a plugin of pytest: in place of running the tests that were collected, it lays them over
    the mistakes."""

    given: argparse.Namespace
    passed: int = 0

    def pytest_sessionstart(self) -> None:
        """How small an example may be is of no interest here."""
        from hypothesis import (
            Phase,
            settings,
        )  # after pytest's own plugin, which wants to be the first

        settings.register_profile(
            "mutants", settings.get_profile("ci"), phases=(Phase.explicit, Phase.generate)
        )
        settings.load_profile("mutants")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        given = self.given
        planted = (
            listed(given.list)
            if given.list
            else [
                chosen(number, given.only)
                for number in range(given.first, given.first + given.count)
            ]
        )
        net = Net(planted, session.items, given.seconds, given.jobs, not given.tests)

        def report(place: int, why: str) -> None:
            path, mistake = planted[place]
            label = f"{given.first + place} {path.relative_to(ROOT)}:{mistake.line}: {mistake}"
            print(
                f"{'caught' if why else 'PASSED'}  {label}" + f"\n        {why}" * bool(why),
                flush=True,
            )
            self.passed += not why

        net.judge(report)
        count = len(planted)
        caught = count - self.passed
        print(f"\n{count} mistakes, {caught} caught: {caught / count:.0%}", flush=True)
        return True


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.mutants", description=(__doc__ or "").split("\n\n")[0]
    )
    parser.add_argument("--count", type=int, default=20, help="how many mistakes (20)")
    parser.add_argument("--first", type=int, default=1, help="the number of the first (1)")
    parser.add_argument("--seconds", type=float, default=40.0, help="CPU time for each (40)")
    parser.add_argument("--list", type=Path, help="mistakes that a person has written down")
    parser.add_argument("--tests", nargs="+", help="only these tests, and no scenarios")
    parser.add_argument("--only", default="", help="files with this in their path alone")
    parser.add_argument(
        "--jobs", type=int, default=1, help="mistakes that are judged at a time (1)"
    )
    search = Search(parser.parse_args())
    ignored = [f"--ignore={ROOT}/tests/protocol/{name}" for name in LEFT_OUT]
    pytest.main(
        [
            "-qq",
            "-s",
            "-p",
            "no:cacheprovider",
            *ignored,
            f"--rootdir={ROOT}",
            *(search.given.tests or [f"{ROOT}/tests/protocol"]),
        ],
        plugins=[search],
    )
    return 1 if search.passed else 0


if __name__ == "__main__":
    sys.exit(main())
