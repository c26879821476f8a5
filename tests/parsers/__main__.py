"""Fuzzes one parser with atheris: ``python -m tests.parsers NAME MINUTES``.

The corpus is kept in ``.hypothesis/atheris/``, and an input that fails is written to ``failures/``.
"""

from __future__ import annotations

import logging
import sys
from pathlib import Path

import atheris
import structlog

with atheris.instrument_imports(include=["runtime", "protocol", "jwt"]):
    from tests.parsers import cost
    from tests.parsers.table import PARSERS

SIZE = 8 << 10
SLOWDOWN = 3
"""The factor by which instrumented code is slower."""


def main(name: str, minutes: float) -> None:
    parser, corpus = PARSERS[name], Path(".hypothesis", "atheris", name)
    corpus.mkdir(parents=True, exist_ok=True)
    Path("failures").mkdir(exist_ok=True)
    for number, seed in enumerate(parser.seeds):
        corpus.joinpath(f"seed-{number}").write_bytes(seed)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    options = [
        f"-max_total_time={round(60 * minutes)}",
        f"-artifact_prefix=failures/{name}-",
        "-max_len=4096",
        "-print_final_stats=1",
    ]
    atheris.Setup(
        [sys.argv[0], *options, str(corpus)],
        lambda sample: cost.check(parser, sample, SIZE, SLOWDOWN),
    )
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
