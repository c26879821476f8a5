"""One message or row of each tag. Its fields differ from each other, so that a swap shows."""

from __future__ import annotations

import types
from collections.abc import Iterator
from itertools import count
from typing import Any, Literal, Union, get_args, get_origin

import attrs

from protocol.wire import codec
from protocol.wire.records import ApiKey


def _sample(hint: Any, numbers: Iterator[int]) -> Any:
    origin, arguments, number = get_origin(hint), get_args(hint), next(numbers)
    if origin is Literal:
        return arguments[number % len(arguments)]
    if origin in (Union, types.UnionType):
        return _sample(arguments[0], numbers)
    if origin is tuple:
        return tuple(
            _sample(argument, numbers) for argument in arguments if argument is not Ellipsis
        )
    if hint is ApiKey:  # it validates its fields
        return ApiKey("0123abcd", bytes(range(32)), "shop", "read", number, "name", "store", True)
    if attrs.has(hint) or hasattr(hint, "_fields"):
        return hint(*(_sample(part, numbers) for _, part in codec.shape(hint)))
    return {int: number, str: f"s{number}", bytes: b"b%d" % number, bool: number % 2 == 0}[hint]


def by_field(value: Any) -> Any:
    """A value in JSON's types, with the names of its fields."""
    kind: Any = type(value)
    if attrs.has(kind) or hasattr(kind, "_fields"):
        return {name: by_field(getattr(value, name)) for name, _ in codec.shape(kind)}
    if kind is tuple:
        return [by_field(item) for item in value]
    return value.hex() if kind is bytes else value


def has(value: Any, expected: Any) -> bool:
    """Whether a result of :func:`by_field` has what is expected. It may have further fields."""
    if isinstance(expected, dict):
        return all(has(value[name], wanted) for name, wanted in expected.items())
    if isinstance(expected, list):
        return len(value) == len(expected) and all(map(has, value, expected, strict=True))
    return type(value) is type(expected) and value == expected


def of_each_tag() -> dict[str, object]:
    """Class name → ``tag``, ``bytes`` in hex, and ``fields``."""
    found: dict[str, object] = {}
    for tag, kind in codec.TAGS.items():
        value = _sample(kind, count(1))
        data = codec.encode(value).hex()
        found[kind.__name__] = {"tag": tag, "bytes": data, "fields": by_field(value)}
    return found
