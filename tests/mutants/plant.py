"""Where small mistakes can be made in a source file, and what they look like. A
mistake is one that a person makes and a reviewer overlooks. The file still compiles, and no
message, name or comment is touched.

Each class is found by the shape of the code alone, and one is drawn by its class first: comparisons
are many, rows to be written few."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from random import Random
from typing import Final

from attrs import frozen

TURNED: Final[dict[type[ast.cmpop], tuple[str, ...]]] = {
    ast.Lt: ("<=",),
    ast.LtE: ("<",),
    ast.Gt: (">=",),
    ast.GtE: (">",),
    ast.Eq: ("!=", ">="),
    ast.NotEq: ("==",),
    ast.In: ("not in",),
    ast.NotIn: ("in",),
    ast.Is: ("is not",),
    ast.IsNot: ("is",),
}
AGAINST: Final[dict[type[ast.cmpop], tuple[str, ...]]] = {
    ast.Lt: (">=",),
    ast.LtE: (">",),
    ast.Gt: ("<=",),
    ast.GtE: ("<",),
}
"""How a comparison with the time is turned. Nobody could see a deadline of one microsecond more, so
``<=`` in place of ``<`` would be no mistake there; to look at it the wrong way round is one."""
NEIGHBOURS: Final[dict[str, tuple[str, ...]]] = {
    "granted": ("refused", "standings"),
    "votes": ("reports", "reached"),
    "reports": ("votes",),
    "known": ("nodes",),
    "peers": ("idle",),
    "closing": ("vote", "following"),
    "vote": ("closing",),
    "following": ("closing",),
    "stopping": ("vote",),
    "min": ("max",),
    "max": ("min",),
    "any": ("all",),
    "all": ("any",),
    "add": ("discard",),
}
"""A set, a field or a function, and what stands beside it."""
SILENT: Final = frozenset(("decide", "assert"))
"""Calls that only report."""


@frozen
class Mistake:
    """``old`` at ``start`` (a byte offset) becomes ``new``. ``kind``: its class; ``where``: line
    and function."""

    kind: str
    start: int
    old: str
    new: str
    line: int
    function: str
    reached: int | None = None
    """Whoever gets to this offset may meet the mistake. None: to ``start``."""

    def planted(self, source: bytes) -> bytes:
        old = self.old.encode()
        assert source[self.start : self.start + len(old)] == old
        return source[: self.start] + self.new.encode() + source[self.start + len(old) :]

    def __str__(self) -> str:
        old, new = (" ".join(text.split())[:110] for text in (self.old, self.new))
        return f"{self.kind}, in {self.function}: `{old}` became `{new}`"


class _Source:
    def __init__(self, source: bytes) -> None:
        self.bytes = source
        self._lines = [0]
        for line in source.splitlines(keepends=True):
            self._lines.append(self._lines[-1] + len(line))

    def span(self, node: ast.expr | ast.stmt) -> tuple[int, int]:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        return self._lines[node.lineno - 1] + node.col_offset, self._lines[
            node.end_lineno - 1
        ] + node.end_col_offset

    def text(self, node: ast.expr | ast.stmt) -> str:
        start, end = self.span(node)
        return self.bytes[start:end].decode()


def mistakes(source: bytes) -> list[Mistake]:
    """All that can be made in the functions of a file."""
    read, found = _Source(source), list[Mistake]()
    for function in _functions(ast.parse(source)):
        for node in _inside(function):
            for kind, old, new in _of(read, node):
                start, _ = read.span(old)
                found.append(Mistake(kind, start, read.text(old), new, old.lineno, function.name))
    return found


def draw(source: bytes, chance: Random) -> Mistake | None:
    """One of them, by its class first."""
    found = mistakes(source)
    if not found:
        return None
    kind = chance.choice(sorted({one.kind for one in found}))
    return chance.choice([one for one in found if one.kind == kind])


def by_hand(source: bytes, old: str, new: str, story: str) -> Mistake:
    """A mistake that a person has written down. ``old`` stands once in the file."""
    if source.count(old.encode()) != 1:
        raise ValueError(f"this does not stand exactly once in its file: {old!r}")
    start = source.index(old.encode())
    same = next((n for n, letter in enumerate(old) if letter != new[n : n + 1]), len(old))
    changed = start + len(old[:same].rstrip().encode())
    line = source.count(b"\n", 0, changed) + 1
    before = [one for one in _functions(ast.parse(source)) if one.lineno <= line]
    function = before[-1]
    first, _ = _Source(source).span(function.body[0])
    return Mistake(story, start, old, new, line, function.name, first)


MARK: Final = "_planted_mistake_reached"
"""A call that says so, with the mistake's number."""


def marked(source: bytes, planted: dict[int, Mistake]) -> ast.Module:
    """The module with a mark before the statement of each mistake."""
    read, tree = _Source(source), ast.parse(source)
    for number, mistake in planted.items():
        best: tuple[int, list[ast.stmt], ast.stmt] | None = None
        for node in ast.walk(tree):
            for body in (
                getattr(node, name, None) for name in ("body", "orelse", "handlers", "finalbody")
            ):
                for one in body if isinstance(body, list) else ():
                    if (
                        isinstance(one, ast.stmt)
                        and hasattr(one, "end_lineno")
                        and not hasattr(one, "mark")
                    ):
                        start, end = read.span(one)
                        if start <= (mistake.reached or mistake.start) < end and (
                            best is None or end - start < best[0]
                        ):
                            best = end - start, body, one
        assert best is not None
        _, body, one = best
        call = ast.parse(f"{MARK}({number})").body[0]
        call.mark = True  # type: ignore[attr-defined]
        for part in ast.walk(call):
            ast.copy_location(part, one)
        body.insert(body.index(one), call)
    return tree


def _functions(tree: ast.Module) -> Iterator[ast.FunctionDef]:
    for node in tree.body:
        if isinstance(node, ast.FunctionDef):
            yield node
        elif isinstance(node, ast.ClassDef):
            yield from (one for one in node.body if isinstance(one, ast.FunctionDef))


def _inside(function: ast.FunctionDef) -> Iterator[ast.AST]:
    """What is decided or done in it: not its signature, nor what is only reported."""
    todo: list[ast.AST] = list(function.body)
    places = [part.slice for part in ast.walk(function) if isinstance(part, ast.Subscript)]
    places += [part.upper for part in places if isinstance(part, ast.Slice) and part.upper]
    while todo:
        node = todo.pop()
        if isinstance(node, (ast.Assert, ast.Raise, ast.JoinedStr)) or _only_reports(node):
            continue
        if isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.USub) and node not in places:
            continue  # -1 stands for none, and -2 would as well: both are looked for by `< 0`
        yield node
        if isinstance(node, ast.AnnAssign):
            todo += [node.value] if node.value else []
        elif isinstance(node, ast.AugAssign) and isinstance(node.value, ast.Constant):
            continue  # most counters only give numbers that differ: counted by two, they still do
        else:
            todo += ast.iter_child_nodes(node)


def _only_reports(node: ast.AST) -> bool:
    value = node.value if isinstance(node, ast.Expr) else None
    if isinstance(value, ast.Constant):
        return True
    if isinstance(node, ast.If):
        return all(_only_reports(one) for one in (*node.body, *node.orelse))
    if isinstance(value, ast.Call) and isinstance(value.func, ast.Attribute):
        return value.func.attr in SILENT
    names = node.targets if isinstance(node, ast.Assign) else []
    return any(
        isinstance(name, ast.Name) and name.id in ("because", "detail", "what", "seconds")
        for name in names
    )


def _of_time(node: ast.AST) -> bool:
    """Whether it reads the time of the step."""
    return any(isinstance(part, ast.Attribute) and part.attr == "now" for part in ast.walk(node))


Change = tuple[str, "ast.expr | ast.stmt", str]


def _of(read: _Source, node: ast.AST) -> Iterator[Change]:
    """(class, what is replaced, by what)."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]):
            kinds = AGAINST if _of_time(node) and type(operator) in AGAINST else TURNED
            for turned in kinds[type(operator)]:
                if (
                    turned == ">="
                    and isinstance(right, ast.Constant)
                    and isinstance(right.value, str)
                ):
                    continue  # nobody writes that of a name
                yield (
                    "a comparison turned",
                    node,
                    f"({read.text(left)}) {turned} ({read.text(right)})",
                )
        case ast.BoolOp(op=operator, values=values):
            texts = [f"({read.text(value)})" for value in values]
            word, other = (" and ", " or ") if isinstance(operator, ast.And) else (" or ", " and ")
            yield "and for or", node, f"({other.join(texts)})"
            for number in range(len(texts)):
                yield (
                    "a condition dropped",
                    node,
                    f"({word.join(texts[:number] + texts[number + 1 :])})",
                )
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield "a not dropped", node, f"({read.text(operand)})"
        case ast.If(test=test, body=[ast.Return(value=None)], orelse=[]):
            yield "a guard left out", test, "False"
        case ast.BinOp(left=left, op=ast.Add() | ast.Sub(), right=ast.Constant(value=1)):
            yield "off by one", node, f"({read.text(left)})"
        case ast.AugAssign(value=ast.Constant(value=int()) as step):
            yield "off by one", step, "0"
        case ast.Constant(value=int(value)) if not isinstance(value, bool):
            yield "off by one", node, str(value + 1)
        case ast.Attribute(value=value, attr=name) if (
            name in NEIGHBOURS and read.text(value) != "self"
        ):
            for other in NEIGHBOURS[name]:
                yield "its neighbour", node, f"{read.text(value)}.{other}"
        case ast.Call(func=ast.Name(id=name) as function) if name in NEIGHBOURS:
            for other in NEIGHBOURS[name]:
                yield "its neighbour", function, other
        case ast.Expr(value=ast.Call(func=ast.Attribute(attr="write" | "erase"))):
            yield "a row not written", node, "pass"
        case ast.Expr(value=ast.Call()):
            yield "a statement left out", node, "pass"
        case ast.Assign(targets=[ast.Attribute()]):
            yield "a statement left out", node, "pass"
        case _:
            return
