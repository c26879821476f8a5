"""The examples of the pages: every fenced block, and every setting that a sentence names with its
value."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from attrs import frozen

ROOT: Final = Path(__file__).resolve().parents[2]
_NOT_RUN: Final = frozenset({"node_modules", "contributing"})
"""The blocks of the contributors' pages start test suites, or quote the source.
``test_documents.py`` checks that what they name exists."""
PAGES: Final = [
    ROOT / "README.md",
    *sorted(page for page in (ROOT / "specs").rglob("*.md") if _NOT_RUN.isdisjoint(page.parts)),
]

EXAMPLES: Final = {
    "specs/guide/connecting.md": (
        "TypeScript and Drizzle",
        "Prisma",
        "Better Auth",
        "Payload",
        "Mastra",
        "Go",
        "Python with libsql",
    ),
    "specs/guide/django.md": (
        "Set up the project",
        "Sign up and serve",
        "Migrate all tenants",
        "Work on one tenant",
        "Run jobs",
        "Run your tests",
    ),
    "specs/guide/fastapi.md": ("Sessions", "Sign up and serve", "Deploy", "Roll back"),
    "specs/guide/getting-started.md": ("Give each test a database",),
    "specs/guide/query-all.md": ("Mirror your data",),
    "specs/guide/page-cache.md": (
        "Read offline with Turso Sync",
        "Read from an embedded replica",
        "A copy in Python's memory",
    ),
}
"""The sections about the programs in ``specs/examples``, by page."""


@frozen
class Part:
    """The sections of a page, or all of it, whose commands need a test of their own."""

    page: str
    sections: tuple[str, ...] = ()

    def __contains__(self, block: Block) -> bool:
        return block.page == self.page and (not self.sections or block.section in self.sections)


BUCKET: Final = Part("specs/guide/cluster-backup.md")
"""These commands need a bucket, and a cluster to lose, so
``tests/node/history/bucket/test_real_nodes.py`` runs them."""
EXTRACT: Final = Part("specs/guide/export.md", ("Get your data out without a running node",))
"""These commands need a stopped node and a bucket, so
``tests/node/history/bucket/test_extract.py`` runs them."""
FIRST: Final = Part(
    "specs/guide/getting-started.md",
    (
        "Install",
        "Run your first queries",
        "TypeScript",
        "Python",
        "Watch it hibernate",
        "In a container",
    ),
)
"""``tests/docs/test_getting_started.py`` pastes these commands into one shell."""
MACHINES: Final = Part(
    "specs/guide/three-machines.md",
    (
        "Start the first node",
        "Join the other two",
        "Log in, and run a query",
        "Connect an application",
        "Add a load balancer",
        "Restart a node",
        "Add a machine later",
    ),
)
"""These commands need four machines, which ``tests/wheels/hosts.py`` provides."""

RULE_NUMBER: Final = re.compile(
    r"(?<![A-Za-z0-9])(?:[RP](?:[1-4]\d\d|\d{1,2})|H[1-9])(?![A-Za-z0-9])"
)
"""The number of a rule in ``specs/design/rules.md``, as code, tests and scenarios cite it."""

_FENCED: Final = re.compile(r"^( *)```(\S*)[^\n]*\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
_SECTION: Final = re.compile(r"^## (.+)$", re.MULTILINE)
_SETTING: Final = re.compile(r"`([a-z]+)\.([a-z_]+): ([^`\n]+)`")
_YAML_FILE: Final = re.compile(r"<<END\n(.*?)^END$", re.MULTILINE | re.DOTALL)


@frozen
class Block:
    """A code block of a page. ``line`` is the line on which it begins, and ``section`` is the last
    heading of the second level before it, if any."""

    page: str
    line: int
    section: str
    language: str
    text: str

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    @property
    def kind(self) -> str:
        """The kind of the block, which is usually its language. YAML is a scenario or settings, and
        Python may be a test. In a section about an example, a block either runs the example or
        quotes it."""
        if self.section in EXAMPLES.get(self.page, ()):
            return "example" if self.language == "sh" else "excerpt"
        if self.language == "yaml":
            return "scenario" if self.text.startswith("title:") else "settings"
        if self.language == "python" and self.text.startswith("def test_"):
            return "test"
        return self.language


def blocks(*kinds: str) -> list[Block]:
    """All blocks of these kinds, or of all kinds."""
    return [block for page in PAGES for block in _of(page) if not kinds or block.kind in kinds]


def _of(page: Path) -> Iterator[Block]:
    text = page.read_text("utf-8")
    for found in _FENCED.finditer(text):
        line = text.count("\n", 0, found.start()) + 1
        headings = _SECTION.findall(text, 0, found.start())
        section = headings[-1] if headings else ""
        yield Block(str(page.relative_to(ROOT)), line, section, found[2], textwrap.dedent(found[3]))


def settings_in_sentences() -> list[tuple[str, str]]:
    """(page, a file with this one setting) for each."""
    return [
        (str(page.relative_to(ROOT)), f"{found[1]}:\n  {found[2]}: {found[3]}\n")
        for page in PAGES
        for found in _SETTING.finditer(page.read_text("utf-8"))
    ]


def files_in(block: Block) -> list[str]:
    """The files of settings that a shell block writes."""
    return _YAML_FILE.findall(block.text)
