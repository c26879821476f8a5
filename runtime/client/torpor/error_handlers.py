"""Finds the code that would catch the error of a statement.

An empty database raises few of the errors that rows cause, so running a migration does not show
what it would do after one. Its source does."""

from __future__ import annotations

import ast
import inspect
import linecache
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Final

_LIBRARIES: Final = ("alembic", "sqlalchemy", "torpor", "contextlib")
"""These packages pass a statement's error on."""
_MANAGERS: Final = frozenset(
    {"batch_alter_table", "autocommit_block", "begin", "begin_nested", "begin_transaction"}
    | {
        "session",
        "sessionmaker",
        "no_autoflush",
        "closing",
        "open",
        "nullcontext",
        "catch_warnings",
    }
)
"""The lower-case names of the context managers that are known to pass an error on."""


def catcher(frame: FrameType | None, outermost: CodeType) -> str:
    """Return the file and line of a ``try`` or ``with`` that may catch an error which is raised in
    ``frame``, before that reaches ``outermost``. Returns an empty string if there is none."""
    while frame and frame.f_code is not outermost:
        code = frame.f_code
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if code.co_exceptiontable and package not in _LIBRARIES:
            if not linecache.getlines(code.co_filename):
                return code.co_filename
            for block in _blocks(code):
                if _encloses(block, frame.f_lineno) and _may_catch(block, frame):
                    return f"{Path(code.co_filename).name}:{block.lineno}"
        frame = frame.f_back
    return ""


type _Block = ast.Try | ast.TryStar | ast.With


@lru_cache(maxsize=16)
def _blocks_of(source: str) -> list[_Block]:
    nodes = ast.walk(ast.parse(source))
    return [node for node in nodes if isinstance(node, ast.Try | ast.TryStar | ast.With)]


def _blocks(code: CodeType) -> Iterator[_Block]:
    """Yield the ``try`` and ``with`` statements of a function."""
    lines = {line for _, _, line in code.co_lines()}
    linecache.checkcache(code.co_filename)
    source = "".join(linecache.getlines(code.co_filename))
    return (block for block in _blocks_of(source) if block.lineno in lines)


def _encloses(block: _Block, line: int) -> bool:
    return block.lineno <= line <= (block.body[-1].end_lineno or line)


def _may_catch(block: _Block, frame: FrameType) -> bool:
    if isinstance(block, ast.With):
        return not all(_passes_on(item.context_expr, frame) for item in block.items)
    if any(not isinstance(handler.body[-1], ast.Raise) for handler in block.handlers):
        return True
    nodes = (node for part in (*block.handlers, *block.finalbody) for node in ast.walk(part))
    return any(isinstance(node, ast.Return | ast.Break | ast.Continue) for node in nodes)


def _passes_on(manager: ast.expr, frame: FrameType) -> bool:
    """Return whether a context manager is a known one, or a generator that catches nothing."""
    while isinstance(manager, ast.Call):
        manager = manager.func
    name = ast.unparse(manager)
    function = inspect.unwrap(frame.f_locals.get(name, frame.f_globals.get(name, len)))
    if inspect.isgeneratorfunction(function):
        blocks = _blocks(function.__code__)
        return not any(isinstance(b, ast.With) or _may_catch(b, frame) for b in blocks)
    # A project gives its sessionmaker any name, such as SessionLocal.
    return not _MANAGERS.isdisjoint((name.rpartition(".")[2].lower(), type(function).__name__))
