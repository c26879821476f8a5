"""Parses a YAML file into values that keep their line number, for precise errors (R13).

Scalars follow the YAML 1.2 core schema instead of PyYAML's 1.1, so ``yes`` and ``5:30`` are
strings. Duplicate keys, merge keys and tags are errors."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import yaml
from attrs import frozen
from yaml import MappingNode, Node, ScalarNode, SequenceNode

from torpor import texts

LARGEST: Final = 1 << 20
"""The maximum size of a configuration file in bytes. A larger file was probably named by
mistake."""

_TAG: Final = "tag:yaml.org,2002:"
_INT: Final = re.compile(r"[-+]?[0-9]+")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")


class SettingsError(Exception):
    """The configuration cannot be used. Its text is one line: ``file:line: key: what is wrong and
    what to write``."""

    def __init__(self, location: Location, key: str, reason: str) -> None:
        super().__init__(f"{location}: {key}: {reason}" if key else f"{location}: {reason}")
        self.location = location
        self.key = key
        self.reason = reason


@frozen
class Location:
    """Where a setting was written: the name of a file, and a line counted from 1. The line is 0 for
    a source that has no lines, such as ``--set``."""

    source: str
    line: int = 0

    def __str__(self) -> str:
        return f"{self.source}:{self.line}" if self.line else self.source


@frozen
class Value:
    """A YAML value with its location. ``data`` is the parsed value, and ``written`` its source text
    for error messages. The value of an entry in a mapping has the location of that entry's key."""

    location: Location
    data: bool | int | float | str | tuple[Value, ...] | Mapping[str, Value] | None
    written: str


def read_file(path: Path) -> Mapping[str, Value]:
    """Return the top-level mapping of a file, which is empty for an empty file. Raises
    :class:`SettingsError` if the file cannot be read or parsed."""
    whole_file = Location(str(path))
    try:
        with path.open("rb") as file:
            raw = file.read(LARGEST + 1)
    except OSError as error:
        raise SettingsError(whole_file, "", f"cannot be read: {error.strerror or error}") from None
    if len(raw) > LARGEST:
        raise SettingsError(
            whole_file, "", f"is larger than {LARGEST} bytes; check that this is the settings file"
        )
    try:
        node = _compose(texts.decode(raw))
    except texts.NotText as error:
        raise SettingsError(Location(str(path), error.line), "", error.reason) from None
    except RecursionError:
        raise SettingsError(whole_file, "", "is nested too deeply to be a configuration") from None
    except yaml.YAMLError as error:
        raise _syntax_error(whole_file, error) from None
    if node is None or (isinstance(node, ScalarNode) and _scalar(node.value, node.style) is None):
        return {}
    value = _value(node, str(path), _line(node), "")
    if not isinstance(value.data, Mapping):
        raise SettingsError(
            value.location,
            "",
            "expected sections such as `node:` and `database:`, each with its keys below it",
        )
    return value.data


def read_text(text: str, source: str, *, collection: bool) -> Value:
    """Parse the value of a ``--set`` option. With ``collection``, the text is a list or mapping in
    YAML's flow style. Otherwise it is taken as one scalar, so that ``[::1]:8080`` needs no quotes.
    Raises :class:`SettingsError`."""
    location = Location(source)
    try:
        node = _compose(text) if collection else None
    except yaml.YAMLError as error:
        raise SettingsError(location, "", _syntax_error(location, error).reason) from None
    if node is not None:
        return _value(node, source, 0, "")
    # `--set logging.file=` is the empty text, not a value that was forgotten.
    return Value(location, _scalar(text, None if text else '"'), text)


def _compose(text: str) -> Node | None:
    # BaseLoader returns every scalar as text, and _scalar decides its type.
    return yaml.compose(text, Loader=yaml.BaseLoader)


def _syntax_error(whole_file: Location, error: yaml.YAMLError) -> SettingsError:
    if isinstance(error, yaml.MarkedYAMLError):
        mark = error.problem_mark or error.context_mark
        problem = " ".join(
            " ".join(part for part in (error.context, error.problem) if part).split()
        )
        return SettingsError(
            Location(whole_file.source, mark.line + 1 if mark else 0),
            "",
            f"is not valid YAML: {problem}",
        )
    return SettingsError(whole_file, "", f"is not valid YAML: {str(error).splitlines()[0]}")


def _line(node: Node) -> int:
    return node.start_mark.line + 1


def _value(node: Node, source: str, line: int, key: str) -> Value:
    """Convert a YAML node to a value. ``line`` is 0 for a source without lines. ``key`` is the
    dotted key, which error messages name."""
    location = Location(source, line)
    if isinstance(node, ScalarNode) and node.tag == f"{_TAG}str":
        return Value(location, _scalar(node.value, node.style), node.value)
    if isinstance(node, SequenceNode) and node.tag == f"{_TAG}seq":
        items = enumerate(node.value)
        return Value(
            location,
            tuple(_value(item, source, line and _line(item), f"{key}[{n}]") for n, item in items),
            "a list",
        )
    if isinstance(node, MappingNode) and node.tag == f"{_TAG}map":
        return Value(location, _mapping(node.value, source, line, key), "a section")
    raise SettingsError(location, key, f"the tag {node.tag} is not understood; write a plain value")


def _mapping(
    content: list[tuple[Node, Node]], source: str, line: int, key: str
) -> Mapping[str, Value]:
    entries: dict[str, Value] = {}
    for key_node, part in content:
        here = Location(source, line and _line(key_node))
        if not isinstance(key_node, ScalarNode):
            raise SettingsError(here, key, "a key has to be plain text")
        name = key_node.value
        dotted = f"{key}.{name}" if key else name
        if name in entries:
            raise SettingsError(
                here,
                dotted,
                f"appears twice, first on line {entries[name].location.line}; remove one of them",
            )
        entries[name] = _value(part, source, here.line, dotted)
    return entries


def _scalar(text: str, style: str | None) -> bool | int | float | str | None:
    """Interpret a scalar by YAML's core schema. Only a plain scalar, whose ``style`` is None, is
    interpreted. Any other scalar is text."""
    if style is not None:
        return text
    if text in ("", "~", "null", "Null", "NULL"):
        return None
    if text in ("true", "True", "TRUE", "false", "False", "FALSE"):
        return text.lower() == "true"
    if _INT.fullmatch(text):
        return int(text)
    return float(text) if _FLOAT.fullmatch(text) else text
