"""The command line of the explorer: ``python -m tests.explore``.

The exit code is 0 if all invariants held, 1 if one was violated, 2 for a bad argument, and 130
after Ctrl-C.
"""

from __future__ import annotations

import argparse
import sys

from sim.search import workers
from tests.explore import command


def _positive(text: str) -> int:
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a whole number above 0, got {text!r}")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.explore",
        description="Search all message orders, losses and a crash of small stories.",
    )
    parser.add_argument("stories", nargs="*", metavar="STORY", help="which (all)")
    parser.add_argument(
        "--without",
        action="append",
        default=[],
        metavar="INVARIANT",
        help="disable the guards of this invariant, e.g. P31",
    )
    parser.add_argument(
        "--depth",
        type=_positive,
        default=command.DEPTH,
        metavar="N",
        help="the maximum number of actions on a path",
    )
    parser.add_argument(
        "--states",
        type=_positive,
        default=command.STATES,
        help=f"of each search ({command.STATES})",
    )
    parser.add_argument("--jobs", type=_positive, default=1, help="processes, a story each (1)")
    return parser


def main(arguments: list[str] | None = None) -> int:
    chosen = _parser().parse_args(arguments)
    workers.tune_gc()
    try:
        broken = command.run(
            chosen.stories,
            chosen.without,
            chosen.depth,
            chosen.states,
            chosen.jobs,
            lambda text: print(text, flush=True),
        )
    except command.UnknownName as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    return 1 if broken else 0


if __name__ == "__main__":
    raise SystemExit(main())
