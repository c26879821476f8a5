"""The structure of the code: the core is pure, dependencies
point inward, files keep one concern. What import-linter cannot see is seen here: calls of builtins,
and what a step really touches while it runs.
"""

from __future__ import annotations

import ast
import builtins
import os
import random
import re
import socket
import time
import tokenize
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from protocol.charts import CHARTS
from protocol.limits import SECOND
from tests.protocol.solo import Solo
from tests.tripwires import Touched, tripwires

ROOT = Path(__file__).parent.parent
PACKAGES = ("protocol", "runtime", "sim")

PURE = {
    # Ours, and the three libraries of the core.
    *("protocol", "attrs", "cbor2", "statemachine"),
    # Of the standard library only what computes: no clock, socket, file, thread, entropy.
    *(
        "__future__",
        "bisect",
        "collections",
        "contextlib",
        "enum",
        "functools",
        "hashlib",
        "heapq",
        "inspect",
        "itertools",
    ),
    *("math", "operator", "re", "types", "typing", "zlib"),
}
DESCRIBE = {"sys", "textwrap"}
"""protocol/report/describe.py is a program that writes the generated pages; nothing of the core imports
it."""

NAMELESS = re.compile(r"utils?|helpers?|managers?|base|common|misc")
CLIENT = ROOT / "runtime" / "client"
NAMED_BY_DJANGO = CLIENT / "torpor" / "django" / "base.py"
"""Django looks for a file of this name."""


def modules(*packages: str) -> list[Path]:
    return [path for package in packages for path in sorted((ROOT / package).rglob("*.py"))]


def imports(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module or ""


@pytest.mark.parametrize("path", modules("protocol"), ids=lambda path: path.stem)
def test_engine_imports_only_pure_modules(path: Path) -> None:
    tree = ast.parse(path.read_text(encoding="utf-8"))
    allowed = PURE | DESCRIBE if path.name == "describe.py" else PURE
    assert {name.partition(".")[0] for name in imports(tree)} <= allowed
    assert "protocol.report.describe" not in set(imports(tree))
    called = {
        node.func.id
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)
    }
    forbidden = {"open", "input", "print", "breakpoint", "__import__", "exec", "id", "hash"}
    # `id` and `hash` of text differ from process to process: an order that rests on them would not
    # replay.
    assert not called & forbidden or path.name == "describe.py"


def test_no_two_files_of_the_engine_import_each_other() -> None:
    graph = grimp.build_graph("protocol", cache_dir=None)
    needs = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    TopologicalSorter(needs).prepare()


def test_node_never_takes_a_disk_error_for_a_missing_file() -> None:
    """These methods of ``pathlib`` do, so the node uses :mod:`runtime.common.machine.lookup`."""
    lenient = re.compile(r"(?<!entry)\.(exists|is_file|is_dir)\(\)|\.r?glob\(")
    files = modules("runtime/node", "runtime/common", "runtime/sandbox", "runtime/gateway")
    users = {
        path.relative_to(ROOT).as_posix() for path in files if lenient.search(path.read_text())
    }
    assert users == {"runtime/gateway/api/console.py"}  # It lists files of Torpor itself.


OWNERS = {
    "state": "replica",
    "process": "replica",
    "epochs": "cluster",
    "gate": "serve",
    "sleep": "hibernate",
    "membership": "membership",
    "drop": "drop",
    "fence": "reconfigure",
}
"""A part of :class:`protocol.state.replica.Replica` → the folder that writes it."""
OTHER_WRITERS = {
    "process": {"local/bootstrap", "membership/startup", "dispatch/outcomes"},
    "epochs": {"local/promises"},
    "gate": {"local/gates", "hibernate/current", "dispatch/requests"},
    "sleep": {"local/hibernation"},
    "membership": {"local/membership", "planner/observe", "reconfigure/sleepers"},
    "drop": {"local/endings"},
}
"""The files that also write a part, and that the engine's layers place outside its folder."""
MUTATORS = {"add", "discard", "remove", "clear", "pop", "update", "append", "setdefault"}
MUTATORS |= {"keep", "admit", "close", "acknowledge"}  # of its readers


def written(tree: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """The parts that this code assigns to or mutates, also through a local alias."""
    path = re.compile(rf"\b(?:replica|here|one)\.({'|'.join(OWNERS)})\b")
    aliases = {
        node.targets[0].id: ast.unparse(node.value)
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name)
        if isinstance(node.value, ast.Attribute)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute | ast.Subscript):
            if not isinstance(node.ctx, ast.Load) or getattr(node, "attr", "") in MUTATORS:
                first, dot, rest = ast.unparse(node).partition(".")
                if found := path.match(aliases.get(first, first) + dot + rest):
                    yield found[1], node


def test_each_part_of_a_replica_is_written_only_by_its_owners() -> None:
    writes = [
        (part, path, node)
        for path in modules("protocol")
        for part, node in written(ast.parse(path.read_text(encoding="utf-8")))
    ]
    assert {part for part, _, _ in writes} == OWNERS.keys()
    misplaced = [
        f"{path}:{node.lineno}"
        for part, path, node in writes
        if path.parent.name != OWNERS[part]
        and f"{path.parent.name}/{path.stem}" not in OTHER_WRITERS.get(part, ())
    ]
    assert misplaced == []
    states = [n for _, _, n in writes if getattr(n, "attr", "") in ("state", "stage")]
    of_replica = len(CHARTS) - 1  # a reconfiguration's state belongs to its coordinator's round
    assert len(states) == of_replica, "only the function that fires a chart assigns its state"


def a_life() -> list[str]:
    """Create, use, sleep, wake, die, restart; every effect and reason of it."""
    solo = Solo()
    solo.awake()
    solo.used()
    solo.asleep()
    solo.query()
    solo.wait(3 * SECOND)
    solo.boot()
    solo.query()
    solo.query("orders")
    solo.wait(10 * SECOND)
    return [repr(entry) for entry in solo.log] + [
        f"{key}={value.hex()}" for key, value in sorted(solo.rows.items())
    ]


def test_a_step_touches_no_clock_entropy_file_or_socket() -> None:
    with tripwires():
        life = a_life()
    assert len(life) > 50


def test_tripwires_detect_clock_entropy_socket_and_file_access() -> None:
    with tripwires():
        for touch in (time.monotonic, lambda: os.urandom(1), socket.socket, random.random):
            with pytest.raises(Touched):
                touch()
        with pytest.raises(Touched):
            builtins.open(0)  # noqa: SIM115 (it is the builtin that has to be gone)


def test_every_module_has_a_descriptive_name() -> None:
    nameless = [path for path in modules(*PACKAGES) if NAMELESS.fullmatch(path.stem)]
    assert nameless == [NAMED_BY_DJANGO], "name a module for what it does"


def has_docstring(path: Path) -> bool:
    """Only the first token is read, because parsing all modules would take seconds."""
    with path.open(encoding="utf-8") as file:
        tokens = tokenize.generate_tokens(file.readline)
        first = next(token for token in tokens if token.type not in (tokenize.COMMENT, tokenize.NL))
    return first.type == tokenize.STRING and bool(ast.literal_eval(first.string).strip())


def test_every_module_has_a_docstring() -> None:
    assert [path for path in modules(*PACKAGES) if not has_docstring(path)] == []


def test_each_folder_has_a_map_that_names_its_modules() -> None:
    """The client is left out, because its docstrings are written for its users."""
    missing = []
    for path in modules(*PACKAGES):
        entry = path.parent if path.name == "__init__.py" else path
        folder_map = entry.with_name("__init__.py")
        if path.is_relative_to(CLIENT) or entry.stem == "__main__" or not folder_map.exists():
            continue
        if not re.search(rf"[`./]{entry.stem}(\.py|/)?`", folder_map.read_text(encoding="utf-8")):
            missing.append(str(entry.relative_to(ROOT)))
    assert missing == []


DECOMPRESSING = {
    "runtime/common/pages/compression.py",
    "protocol/recording.py",  # has its own limit, since the engine imports nothing of ours
    "runtime/cli/importing/sources.py",  # unpacks the user's own file to the user's disk
}


def test_only_the_listed_modules_decompress_data() -> None:
    compressing = {"compress", "crc32", "ZstdCompressor"}
    libraries = {"zlib", "gzip", "zstandard", "bz2", "lzma", "zipfile", "tarfile", "brotli"}

    def may_decompress(node: ast.AST) -> bool:
        match node:
            case ast.Attribute(value=ast.Name(id=library), attr=name):
                return library in libraries and name not in compressing
            case ast.ImportFrom(module=str(module)):
                return module in libraries or module == "wsproto.extensions"
            case ast.alias(name=library, asname=str()):
                return library in libraries
            case _:
                return False

    assert {
        str(path.relative_to(ROOT))
        for path in modules("protocol", "runtime")
        if re.search("|".join(libraries) + "|wsproto", text := path.read_text(encoding="utf-8"))
        if any(map(may_decompress, ast.walk(ast.parse(text))))
    } == DECOMPRESSING


def test_no_test_module_imports_another_test_module() -> None:
    """A change to one test must not affect others, so shared helpers belong in a file of their
    own."""
    statement = re.compile(r"^ *(?:from|import) tests\.(?:\w+\.)*test_\w+", re.MULTILINE)
    borrowed = [
        f"{path.relative_to(ROOT)}: {found}"
        for path in modules("tests")
        for found in statement.findall(path.read_text(encoding="utf-8"))
    ]
    assert borrowed == []
