"""Rejects words that this project once used in place of the field's terms (``make lint``).

It reads the name and the text of every file that git tracks or would add, below the paths given as
arguments. Identifiers are split into words, so ``on_birth`` and ``DoorAck`` are found too. Only
words without a legitimate use here are listed: "copy", "ask" or "look" need a reviewer.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

TERMS: Final = {
    "hosted": "replica",
    "birth births": "creation",
    "born": "created",
    "unborn": "not created yet",
    "stillborn": "aborted",
    "forsaken": "orphaned",
    "door doors": "gate",
    "passage passages": "permit",
    "law laws": "invariant",
    "patience": "timeout",
    "newcomer newcomers": "candidate, or new node",
    "vain": "backoff, or without success",
    "greed greedy": "CPU share, or heavy",
    "choked": "overloaded",
    "standstill standstills": "stall",
    "stranger strangers": "unknown peer, or untrusted",
    "mend mends mended mending": "fix, or repair",
    "safeguard safeguards": "guard, or ablation",
    "refusal refusals": "error, or rejection",
    "vet vets vetted vetting": "validate",
    "changeover changeovers": "reconfiguration",
    "processor processors": "CPU",
}
"""Rejected words, and the term to use instead."""

ALLOWED: Final = (
    "virtual_hosted_style_request",
    # Names in structlog and SQLAlchemy, and a term of queueing theory.
    r"structlog\.[\w.]+",
    r"\bprocessors=",
    r"\bcontext_processors\b",
    r"\b(bind|result|literal)_processor\b",
    r"generalized processor sharing",
    r" -vet=off\b",  # a flag of `go test`
    # Seeds a random stream: another text would change the scenario of every recorded seed.
    r"torpor/births/",
    # Seeds the nonce of an incarnation: with another text, existing recordings would not replay.
    r'entropy, "birth",',
)
"""Patterns for text that must stay: names of third parties, and keys of stored data."""

SKIPPED: Final = (
    "configs/tools/terms.py",
    "tests/tools/test_terms.py",
    "configs/lock/",
    "configs/console/package-lock.json",
    "runtime/console/vendor/",
    "specs/examples/package-lock.json",
    "specs/examples/applications/package-lock.json",
    "specs/examples/go/go.sum",
)

_INSTEAD: Final = {word: term for words, term in TERMS.items() for word in words.split()}
_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_CARRY: Final = frozenset(("carry", "carries", "carried", "carrying"))


def findings(text: str) -> Iterator[tuple[int, str, str]]:
    """Yield the line number, the rejected word, and the term to use, for each occurrence."""
    previous = ""
    for number, line in enumerate(re.sub("|".join(ALLOWED), "", text).split("\n"), 1):
        for word in map(str.lower, _WORD.findall(line)):
            if word in _INSTEAD:
                yield number, word, _INSTEAD[word]
            elif word == "out" and previous in _CARRY:
                yield number, f"{previous} out", "run, or execute"
            previous = word


def main(paths: Sequence[str]) -> int:
    """Print all findings. Returns the exit status: 1 if there are any."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    names = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    errors: list[str] = []
    for name in names.split("\0"):
        if name.startswith(SKIPPED) or not Path(name).is_file():
            continue
        content = Path(name).read_bytes()
        found = [("file name", word, term) for _, word, term in findings(name)]
        if b"\0" not in content:  # not a binary file
            found += findings(content.decode(errors="replace"))
        errors += [f'{name}:{at}: "{word}" is not used here; write {to}' for at, word, to in found]
    sys.stdout.writelines(f"{error}\n" for error in errors)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
