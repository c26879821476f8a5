"""The kinds of mutants, and the switches that turn one of them on in a running process."""

from __future__ import annotations

import ast
import builtins
import operator
import sys
from collections.abc import Callable, Collection, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import Any, Final, NamedTuple

_BOUNDARIES: Final = {
    ast.Lt: ("lt", "le"),
    ast.LtE: ("le", "lt"),
    ast.Gt: ("gt", "ge"),
    ast.GtE: ("ge", "gt"),
}
"""For each comparison, its function in :mod:`operator` and that of its mutant."""
_JUMPS: Final = (ast.Return, ast.Raise, ast.Continue, ast.Break)
_LOGGING: Final = ("turn.decide(", "log.", "_log.", "self._log.")
"""The beginnings of the calls that only write to the log, and are not skipped."""


class Mutant(NamedTuple):
    path: str
    line: int
    column: int
    change: str
    """The kind of mistake, a colon, and the code that it changes."""

    def __str__(self) -> str:
        return f"{self.path}:{self.line} {self.change[:140]}"


class Switches:
    """The functions that mutated code calls, each with the number of a mutant. They behave as the
    original code does, unless that mutant is ``active``."""

    def __init__(self) -> None:
        self.active = -1
        self.differing: set[int] = set()
        """The mutants that would have behaved differently from the original code. A test that adds
        no mutant here cannot catch it."""

    def is_on(self, number: int) -> bool:
        self.differing.add(number)
        return number == self.active

    def condition(self, number: int, value: Any, forced: bool) -> Any:
        return forced if bool(value) != forced and self.is_on(number) else value

    def comparison(self, number: int, left: Any, right: Any, original: str, other: str) -> Any:
        result = getattr(operator, original)(left, right)
        return self.condition(number, result, getattr(operator, other)(left, right))

    def handler(self, number: int, kinds: Any) -> Any:
        """Return what an ``except`` catches. Python evaluates that only during an exception."""
        error = sys.exception()
        passes = isinstance(error, Exception) and not isinstance(error, kinds)
        return Exception if passes and self.is_on(number) else kinds


SWITCHES: Final = Switches()


def _is_empty(value: ast.expr) -> bool:
    """Return whether an operand is a default such as that in ``names or ()``, which is false
    without a mutant too."""
    return ast.unparse(value) in ("()", "[]", "{}", "''", "b''", "0", "None")


class _Mutator(ast.NodeTransformer):
    """Lists the mutants of one file in ``found``, and adds a switch for each that is in
    ``numbers``. Only the bodies of functions are mutated, because the rest has run at the import."""

    def __init__(self, path: str, numbers: dict[Mutant, int]) -> None:
        self._path = path
        self._numbers = numbers
        self._depth = 0
        self.found: list[Mutant] = []

    def _switch(self, node: Any, change: str, method: str, *arguments: Any) -> ast.expr | None:
        """Note a mutant at ``node``. If it is chosen, return the call of its switch."""
        mutant = Mutant(self._path, node.lineno, node.col_offset, " ".join(change.split()))
        if not self._depth:
            return None
        self.found.append(mutant)
        if mutant not in self._numbers:
            return None
        values = [
            value if isinstance(value, ast.expr) else ast.Constant(value)
            for value in (self._numbers[mutant], *arguments)
        ]
        function = ast.Attribute(ast.Name("__switches__", ast.Load()), method, ast.Load())
        return ast.copy_location(ast.Call(function, values, []), node)

    def _dropped(self, condition: ast.expr, *, forced: bool) -> ast.expr:
        """Return ``condition`` with a mutant that makes it always ``forced``. Compound conditions
        get one for each part instead. Tests for None get none, because pyright checks those."""
        text = ast.unparse(condition)
        mutated = self.visit(condition)
        if isinstance(condition, ast.BoolOp) or text.endswith((" is None", " is not None")):
            return mutated
        change = f"always {forced}: {text}"
        return self._switch(condition, change, "condition", mutated, forced) or mutated

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> ast.AST:
        self._depth += 1
        node.body = [*map(self.visit, node.body)]
        self._depth -= 1
        return node

    visit_AsyncFunctionDef = visit_FunctionDef  # noqa: N815 (the name is that of `ast`)

    def visit_Assert(self, node: ast.Assert) -> ast.AST:
        return node

    def visit_BoolOp(self, node: ast.BoolOp) -> ast.AST:
        is_and = isinstance(node.op, ast.And)
        node.values = [
            value if _is_empty(value) else self._dropped(value, forced=is_and)
            for value in node.values
        ]
        return node

    def visit_If(self, node: ast.If) -> ast.AST:
        """Without its condition, a guard never leaves early, and any other branch always runs."""
        node.test = self._dropped(node.test, forced=not isinstance(node.body[-1], _JUMPS))
        node.body = [*map(self.visit, node.body)]
        node.orelse = [*map(self.visit, node.orelse)]
        return node

    def visit_comprehension(self, node: ast.comprehension) -> ast.AST:
        node.iter = self.visit(node.iter)
        node.ifs = [self._dropped(condition, forced=True) for condition in node.ifs]
        return node

    def visit_Compare(self, node: ast.Compare) -> ast.AST:
        change = f"other boundary: {ast.unparse(node)}"
        self.generic_visit(node)
        names = _BOUNDARIES.get(type(node.ops[0]))
        if names is None or len(node.ops) > 1:
            return node
        return (
            self._switch(node, change, "comparison", node.left, *node.comparators, *names) or node
        )

    def visit_Expr(self, node: ast.Expr) -> ast.AST:
        text = ast.unparse(node)
        if text.startswith(_LOGGING) or not isinstance(node.value, ast.Call | ast.Await):
            return node
        self.generic_visit(node)
        switch = self._switch(node, f"skipped: {text}", "is_on")
        return ast.copy_location(ast.If(switch, [ast.Pass()], [node]), node) if switch else node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        text = ast.unparse(node)
        self.generic_visit(node)
        name = node.func.id if isinstance(node.func, ast.Name) else ""
        other = {"min": "max", "max": "min"}.get(name)
        if other and (switch := self._switch(node, f"{other} for {name}: {text}", "is_on")):
            node.func = ast.IfExp(switch, ast.Name(other, ast.Load()), node.func)
        is_narrow = name == "suppress" and text != "suppress(Exception)"
        if is_narrow and (switch := self._switch(node, f"catches all: {text}", "is_on")):
            wider = ast.Tuple([ast.Name("Exception", ast.Load())], ast.Load())
            added = ast.IfExp(switch, wider, ast.Tuple([], ast.Load()))
            node.args.append(ast.Starred(added, ast.Load()))
        return node

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> ast.AST:
        self.generic_visit(node)
        if node.type and (kinds := ast.unparse(node.type)) not in ("Exception", "BaseException"):
            switch = self._switch(node, f"catches all: except {kinds}", "handler", node.type)
            node.type = switch or node.type
        return node


def mutants_of(path: Path) -> list[Mutant]:
    """Return all mutants of a file, whose path is relative to the current directory."""
    mutator = _Mutator(str(path), {})
    mutator.visit(ast.parse(path.read_text("utf-8")))
    return sorted(mutator.found)


class _Loader(SourceFileLoader):
    """Compiles a module with its switches. It neither reads nor writes cached bytecode."""

    def __init__(self, name: str, path: str, mutate: Callable[[ast.AST], Any]) -> None:
        super().__init__(name, path)
        self._mutate = mutate

    def get_code(self, fullname: str) -> CodeType:
        tree = self._mutate(ast.parse(Path(self.path).read_text("utf-8")))
        return compile(ast.fix_missing_locations(tree), self.path, "exec", dont_inherit=True)


class _Finder:
    def __init__(self, mutants: Collection[Mutant]) -> None:
        self._numbers = {mutant: number for number, mutant in enumerate(mutants)}
        self._paths = {str(Path(mutant.path).resolve()): mutant.path for mutant in mutants}

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target)
        if spec is None or spec.origin not in self._paths:
            return None
        mutator = _Mutator(self._paths[spec.origin], self._numbers)
        spec.loader = _Loader(name, spec.origin, mutator.visit)
        return spec


def install(mutants: Sequence[Mutant]) -> None:
    """Give the modules that are imported from now on a switch for each of ``mutants``. A mutant's
    number is its index."""
    vars(builtins)["__switches__"] = SWITCHES
    sys.meta_path.insert(0, _Finder(mutants))
