"""Reads a scenario from YAML.

The loader works on YAML nodes, so that each error can give the file, the line and what was
expected. Unknown keys are errors, because a misspelled expectation would otherwise always pass.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, get_args

import yaml

from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import Cause
from protocol.limits import MILLISECOND, SECOND
from sim.scenario.scenario import (
    ALL,
    MAX_NODES,
    NOBODY,
    VERBS,
    Expect,
    Fault,
    Machines,
    Moment,
    OwnSettings,
    Scenario,
    Traffic,
)
from sim.world import moments

SCENARIOS: Final = Path(__file__).resolve().parents[2] / "configs" / "scenarios"
"""The folder of the scenarios that were written by hand, with a subfolder for each subject."""
CORPUS: Final = SCENARIOS.parent / "corpus"
"""The folder of the regression scenarios: runs that once failed in a search with the fuzzer."""

_LOADER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The class that parses YAML. It is libyaml's if PyYAML was built with that, because it is ten
times as fast."""
_DURATION = re.compile(r"(\d+(?:\.\d+)?)(us|ms|s|m)")
_UNITS: Final = {"us": 1, "ms": MILLISECOND, "s": SECOND, "m": 60 * SECOND}

Parse = Callable[[yaml.Node], Any]


class ScenarioError(ValueError):
    """A scenario cannot be read. The message is one line: ``file:line: what is wrong``."""


class _Invalid(Exception):
    """A mistake at one YAML node. :func:`loads` turns it into a ScenarioError with the file's
    name."""

    def __init__(self, node: yaml.Node, text: str) -> None:
        super().__init__(text)
        self.line = node.start_mark.line + 1 if node.start_mark else 1


def stored() -> dict[str, Path]:
    """Return the path of every scenario below ``SCENARIOS`` and ``CORPUS``, by its file name
    without the suffix. Raises ScenarioError if two files have the same name."""
    files: dict[str, Path] = {}
    for path in sorted((*SCENARIOS.rglob("*.yaml"), *CORPUS.rglob("*.yaml"))):
        if path.stem in files:
            raise ScenarioError(f"{path}: {files[path.stem]} has the same name; rename one of them")
        files[path.stem] = path
    return files


def find(name: str) -> Path:
    """Return the file of a scenario. ``name`` is a path, or the name of a stored scenario, with or
    without ``.yaml``. Raises ScenarioError if there is no such file, or if the names of the stored
    scenarios are not unique."""
    if Path(name).is_file():
        return Path(name)
    files = stored()
    if path := files.get(name.removesuffix(".yaml")):
        return path
    known = ", ".join(sorted(path.stem for path in SCENARIOS.rglob("*.yaml")))
    raise ScenarioError(f"{name}: no such scenario; there are {known}")


def load(path: Path) -> Scenario:
    """Read a scenario from a file. Raises ScenarioError if the file is unreadable or invalid."""
    try:
        return loads(path.read_text(encoding="utf-8"), str(path))
    except OSError as error:
        raise ScenarioError(f"{path}: {error.strerror}") from error


def loads(text: str, name: str = "scenario") -> Scenario:
    """Parse a scenario from YAML text. Raises ScenarioError if the text is invalid, with ``name``
    as the file name in its message."""
    try:
        root = yaml.compose(text, Loader=_LOADER)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ScenarioError(f"{name}:{line}: not YAML: {error.problem}") from error
    try:
        if root is None:
            raise ScenarioError(f"{name}:1: the file is empty")
        return _scenario(root)
    except _Invalid as error:
        raise ScenarioError(f"{name}:{error.line}: {error}") from error


# --- values ---------------------------------------------------------------------------------------


def _text(node: yaml.Node) -> str:
    if not isinstance(node, yaml.ScalarNode):
        raise _Invalid(node, "expected a single value, not a list or a mapping")
    return str(node.value)


def duration(text: str) -> int:
    """Convert a duration such as ``250ms``, ``3s``, ``1m``, ``5us`` or ``0`` to microseconds.
    Raises ValueError for any other form."""
    match = _DURATION.fullmatch(text)
    if match is None and text != "0":
        raise ValueError(f"expected a duration such as 250ms, 3s or 1m, got {text!r}")
    return round(float(match[1]) * _UNITS[match[2]]) if match else 0


def _duration(node: yaml.Node) -> int:
    try:
        return duration(_text(node))
    except ValueError as error:
        raise _Invalid(node, str(error)) from error


def _number(node: yaml.Node) -> int:
    text = _text(node)
    if not re.fullmatch(r"\d+", text):
        raise _Invalid(node, f"expected a whole number, got {text!r}")
    return int(text)


def _share(node: yaml.Node) -> float:
    text = _text(node)
    if not re.fullmatch(r"[01](\.\d+)?", text) or float(text) > 1:
        raise _Invalid(node, f"expected a fraction from 0 to 1, got {text!r}")
    return float(text)


def _flag(node: yaml.Node) -> bool:
    text = _text(node)
    if text not in ("true", "false"):
        raise _Invalid(node, f"expected true or false, got {text!r}")
    return text == "true"


def _one_of(allowed: tuple[str, ...]) -> Parse:
    def parse(node: yaml.Node) -> str:
        text = _text(node)
        if text not in allowed:
            raise _Invalid(node, f"expected one of {', '.join(allowed)}, got {text!r}")
        return text

    return parse


def _database(node: yaml.Node) -> str:
    text = _text(node)
    app, slash, name = text.partition("/")
    try:
        if not slash:
            raise InvalidName("expected application/database")
        DatabaseName(app, name)
    except InvalidName as error:
        raise _Invalid(node, f"{text!r}: {error}") from error
    return text


def _list(of: Parse) -> Parse:
    def parse(node: yaml.Node) -> tuple[Any, ...]:
        if not isinstance(node, yaml.SequenceNode):
            raise _Invalid(node, "expected a list")
        return tuple(of(item) for item in node.value)

    return parse


def _mapping(node: yaml.Node, keys: Mapping[str, Parse]) -> dict[str, Any]:
    """Parse a YAML mapping. ``keys`` has the parser for each allowed key, and any other key is an
    error."""
    if not isinstance(node, yaml.MappingNode):
        raise _Invalid(node, "expected a mapping, such as {key: value}")
    values: dict[str, Any] = {}
    for key_node, value in node.value:
        key = _text(key_node)
        if key not in keys:
            raise _Invalid(key_node, f"unknown key {key!r}; there are {', '.join(sorted(keys))}")
        if key in values:
            raise _Invalid(key_node, f"key {key!r} appears twice")
        values[key] = keys[key](value)
    return values


# --- parts ----------------------------------------------------------------------------------------

_MOMENT: Final[dict[str, Parse]] = {
    "event": _text,
    "nth": _number,
    "after": _duration,
    "effect": _number,
}


def _when(node: yaml.Node) -> int | Moment:
    if isinstance(node, yaml.ScalarNode):
        return _duration(node)
    values = _mapping(node, _MOMENT)
    if "effect" in values:
        return Moment("", values["effect"], values.get("after", 0))
    if "event" not in values:
        raise _Invalid(
            node, "a moment needs `event`: the name of an input, an effect or a decision"
        )
    if values.get("nth", 1) < 1:
        raise _Invalid(node, "`nth` counts from 1")
    name = values["event"]
    if name[:1].isupper() and name not in moments.EFFECTS and name not in moments.INPUTS:
        raise _Invalid(node, f"no input or effect is called {name!r}")
    return Moment(**values)


def _own_settings(node: yaml.Node) -> OwnSettings:
    values = _mapping(
        node,
        {
            "node": _text,
            "health_interval": _duration,
            "max_databases": _number,
            "leader_timeout": _duration,
        },
    )
    if "node" not in values:
        raise _Invalid(node, "an entry of `own` needs `node`")
    return OwnSettings(**values)


def _machines(node: yaml.Node) -> Machines:
    values = _mapping(
        node,
        {
            "names": _list(_text),
            "count": _number,
            "replication_factor": _number,
            "health_interval": _duration,
            "founders": _number,
            "late": _list(_text),
            "skew": _duration,
            "drift": _number,
            "workers": _number,
            "hibernation_timeout": _duration,
            "max_databases": _number,
            "stop_timeout": _duration,
            "wake_deadline": _duration,
            "replace_after": _duration,
            "rebalance_after": _duration,
            "maintenance": _duration,
            "wake_behind": _duration,
            "bucket": _flag,
            "evict_after": _duration,
            "leader": _text,
            "zones": _list(_text),
            "cores": _number,
            "shared_cores": _flag,
            "full_costs": _flag,
            "flush": _duration,
            "asleep": _number,
            "megabytes": _number,
            "release": _one_of(VERBS["install"]),
            "own": _list(_own_settings),
        },
    )
    if not values.get("names", ("n1",)):
        raise _Invalid(node, "`names` needs at least one node")
    if "count" in values:
        if "names" in values or not 1 <= values["count"] <= MAX_NODES:
            raise _Invalid(
                node,
                f"`count` must be from 1 to {MAX_NODES}, and cannot be combined with `names`, "
                "because its nodes are called n1, n2, …",
            )
        values["names"] = tuple(f"n{i}" for i in range(1, values["count"] + 1))
    if not 1 <= values.get("replication_factor", 1) <= max(1, values.get("count", 0)):
        raise _Invalid(node, "`replication_factor` must be from 1 to the `count` of nodes")
    machines = Machines(**values)
    if unknown := [own.node for own in machines.own if own.node not in machines.names]:
        raise _Invalid(node, f"`own` names {unknown[0]}, which is not one of the nodes")
    return machines


def _traffic(node: yaml.Node) -> Traffic:
    values = _mapping(
        node,
        {
            "database": _database,
            "among": _number,
            "node": _text,
            "at": _when,
            "until": _duration,
            "every": _duration,
            "queries": _number,
            "writes": _share,
            "strong": _flag,
            "takes": _duration,
            "cold": _flag,
            "optional": _flag,
        },
    )
    for key in ("database", "at"):
        if key not in values:
            raise _Invalid(node, f"an entry of `workload` needs `{key}`")
    if ("until" in values) != ("every" in values):
        raise _Invalid(node, "only one of `until` and `every` is given; give both or neither")
    if "every" in values and isinstance(values["at"], Moment):
        raise _Invalid(
            node, "queries at an event cannot repeat; remove `every`, or give `at` a time"
        )
    return Traffic(**values)


def _fault(node: yaml.Node) -> Fault:
    keys: dict[str, Parse] = {verb: _one_of(targets) for verb, targets in VERBS.items()}
    keys |= {
        "at": _when,
        "node": _text,
        "database": _database,
        "for": _duration,
        "times": _number,
        "factor": _number,
        "optional": _flag,
    }
    keys |= {
        "side": _list(_text),
        "source": _text,
        "into": _database,
        "key": _text,
        "replicas": _number,
        "loss": _share,
        "twice": _share,
        "slowest": _duration,
    }
    keys |= {
        "cause": _one_of(get_args(Cause)),
        "back": lambda n: None if _text(n) == "never" else _duration(n),
    }
    values = _mapping(node, keys)
    verbs = [verb for verb in VERBS if verb in values]
    if len(verbs) != 1 or "at" not in values:
        raise _Invalid(node, f"a fault needs `at` and one of {', '.join(VERBS)}")
    if verbs == ["clone"] and "source" not in values:
        raise _Invalid(node, "a clone needs the `source`: the node whose store is copied")
    if values.get("revoke") == "tokens" and "database" not in values:
        raise _Invalid(node, "name the `database` whose tokens are revoked")
    if "key" in (values.get("create"), values.get("revoke")) and "key" not in values:
        raise _Invalid(node, "name the `key` that an operator creates or revokes")
    if verbs == ["resize"] and not {"database", "replicas"} <= values.keys():
        raise _Invalid(node, "a resize needs the `database`, and its new number of `replicas`")
    if verbs[0] in ("drop", "restore", "recover") and "database" not in values:
        raise _Invalid(node, f"name the `database` that an operator {verbs[0]}s")
    if verbs == ["fork"] and not {"database", "into"} <= values.keys():
        raise _Invalid(node, "a fork needs the source `database`, and the new name as `into`")
    if "for" in values:
        values["lasts"] = values.pop("for")
    return Fault(verbs[0], values.pop(verbs[0]), **values)


_EXPECT: Final[dict[str, tuple[str, Parse]]] = {
    "state": ("text", _text),
    "seen": ("text", _text),
    "never": ("text", _text),
    "acknowledged": ("times", _number),
    "answered": ("times", lambda node: -1 if _text(node) == "all" else _number(node)),
    "failed": ("times", _number),
    "error": ("text", _text),
    "slowest": ("within", _duration),
    "max_wait": ("within", _duration),
    "processes": ("times", _number),
    "spread": ("times", _number),
    "paused": ("times", _number),
    "starts": ("times", _number),
    "between": ("text", _text),
    "accepts": ("text", _text),
    "rejects": ("text", _text),
    "cold": ("times", _number),
    "requests": ("times", _number),
    "files": ("times", _number),
}
"""Each kind of expectation → the field of :class:`Expect` that gets its value, and the parser of
that value."""


def _expect(node: yaml.Node) -> Expect:
    keys = {kind: parse for kind, (_, parse) in _EXPECT.items()}
    keys |= {
        "database": _database,
        "node": _text,
        "at": _duration,
        "after": _duration,
        "times": _number,
        "at_most": _number,
        "among": _number,
    }
    keys |= {"and": _text, "within": _duration}
    values = _mapping(node, keys)
    kinds = [kind for kind in _EXPECT if kind in values]
    if len(kinds) != 1:
        raise _Invalid(node, f"an expectation needs one of {', '.join(_EXPECT)}")
    if "and" in values:
        values["other"] = values.pop("and")
    values[_EXPECT[kinds[0]][0]] = values.pop(kinds[0])
    return Expect(kinds[0], **values)  # type: ignore[arg-type]


def _scenario(root: yaml.Node) -> Scenario:
    values = _mapping(
        root,
        {
            "title": _text,
            "story": _text,
            "show": _one_of(("decisions", "states")),
            "seed": _number,
            "lasts": _duration,
            "nodes": _machines,
            "workload": _list(_traffic),
            "faults": _list(_fault),
            "expect": _list(_expect),
            "final_clients": _list(_text),
            "digest": _text,
        },
    )
    if "title" not in values:
        raise _Invalid(root, "a scenario needs a `title`")
    if "nodes" in values:
        values["machines"] = values.pop("nodes")
    scenario = Scenario(**values)
    for item in (*scenario.workload, *scenario.faults, *scenario.expect):
        if item.node and item.node not in (
            *scenario.machines.names,
            *((ALL,) if isinstance(item, Fault) else ()),
        ):
            raise _Invalid(
                root,
                f"no node is called {item.node!r}; there are {', '.join(scenario.machines.names)}",
            )
    sources = tuple(fault.source for fault in scenario.faults if fault.source)
    for name in (
        *scenario.machines.late,
        *filter(None, [scenario.machines.leader]),
        *sources,
        *(name for name in scenario.final_clients if name != NOBODY),
        *(name for fault in scenario.faults for name in fault.side),
    ):
        if name not in scenario.machines.names:
            raise _Invalid(
                root, f"no node is called {name!r}; there are {', '.join(scenario.machines.names)}"
            )
    return scenario
