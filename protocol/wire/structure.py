"""Turns values of our own classes into plain arrays, and back.

The type hints of a class define its encoding, and are compiled once to an encoder and a decoder.
Decoding checks every length, type and literal, creates only instances of the classes that a hint
names, and raises :class:`CodecError` for anything that does not fit.

A class becomes the array of its fields, and an absent value becomes null. A value whose type is a
union of several classes becomes ``[position in the union, fields]``. Sets are sorted, and mappings
become pairs in their own order. So values that were built in the same way have the same bytes in
every process.

Fields that a later protocol version has added (:class:`protocol.wire.versions.Since`) are left off
the end of the array while they have their defaults. So a value that uses nothing new has the same
bytes, and the same hash, in every release.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Mapping
from functools import cache, lru_cache
from typing import Any, Literal, Union, cast, get_args, get_origin, get_type_hints

import attrs
import cbor2

from protocol.wire.versions import Since

Encode = Callable[[Any], Any]
Decode = Callable[[Any], Any]

_PLAIN = (int, str, bool, bytes, float)
_BIGNUM_BYTES = 64


class CodecError(ValueError):
    """The bytes are not a valid encoding, or a message is too large to be sent or received."""


def _is_named_tuple(kind: Any) -> bool:
    return hasattr(kind, "_fields")


def _is_class(kind: Any) -> bool:
    return attrs.has(kind) or _is_named_tuple(kind)


@cache
def shape(kind: Any) -> tuple[tuple[str, Any], ...]:
    """Return the (name, type) of each field of an encoded class, in order. Fields that a class
    computes for itself (``init=False``) are left out."""
    hints = get_type_hints(kind)
    names: tuple[str, ...] = (
        kind._fields
        if _is_named_tuple(kind)
        else tuple(f.name for f in attrs.fields(kind) if f.init)
    )
    return tuple((name, getattr(hints[name], "__supertype__", hints[name])) for name in names)


@cache
def added(kind: Any) -> dict[str, tuple[int, Any]]:
    """Return the fields of a class that later protocol versions have added, which are marked with
    ``Since``. The result maps each field's name to its version and its default."""
    hints = get_type_hints(kind, include_extras=True)
    names = [name for name, _ in shape(kind)]
    added_in = {
        name: mark.version
        for name in names
        for mark in getattr(hints[name], "__metadata__", ())
        if isinstance(mark, Since)
    }
    if not added_in:
        return {}
    assert attrs.has(kind), f"make {kind.__name__} an attrs class, which has the same bytes"
    order = [added_in.get(name, 0) for name in names]
    assert order == sorted(order), f"the new fields of {kind.__name__} must be its last"
    defaults = {name: attrs.fields_dict(kind)[name].default for name in added_in}
    assert attrs.NOTHING not in defaults.values(), f"new fields of {kind.__name__} need defaults"
    return {name: (version, defaults[name]) for name, version in added_in.items()}


@cache
def newest_in(kind: Any) -> int:
    """Return the latest protocol version that has added a field anywhere in a type, or 0."""
    if not _is_class(kind):
        return max(map(newest_in, get_args(kind)), default=0)
    own = (version for version, _ in added(kind).values())
    return max([*own, *(newest_in(hint) for _, hint in shape(kind))], default=0)


def without_newer(value: Any, version: int) -> Any:
    """Return a message or row in which all fields that were added after ``version`` have their
    defaults."""
    kind = cast("Any", type(value))
    if kind is tuple:
        return tuple([without_newer(item, version) for item in value])
    if not attrs.has(kind) or newest_in(kind) <= version:
        return value
    fields = {name: without_newer(getattr(value, name), version) for name, _ in shape(kind)}
    fields |= {name: default for name, (since, default) in added(kind).items() if since > version}
    return attrs.evolve(value, **fields)


def _alternatives(kind: Any) -> tuple[Any, ...]:
    """Return the types that a union allows, without None. The result is empty for any other
    type."""
    if get_origin(kind) not in (Union, types.UnionType):
        return ()
    return tuple(argument for argument in get_args(kind) if argument is not types.NoneType)


def _is_repeated(arguments: tuple[Any, ...]) -> bool:
    return len(arguments) == 2 and arguments[1] is Ellipsis


def spelled(kind: Any, done: dict[Any, str] | None = None) -> str:
    """Return a text that describes a type, with the names and types of all its nested fields. Two
    programs can read each other's encodings of the type only if they get the same text."""
    done = {} if done is None else done
    if _is_class(kind):
        if kind not in done:
            done[kind] = ""
            fields = ", ".join(f"{name}: {spelled(hint, done)}" for name, hint in shape(kind))
            done[kind] = f"{kind.__name__}({fields})"
            return done[kind]
        return str(kind.__name__)
    if not get_args(kind):
        return str(getattr(kind, "__name__", kind))
    name = "union" if _alternatives(kind) else str(get_origin(kind))
    literal = get_origin(kind) is Literal
    inside = (repr(argument) if literal else spelled(argument, done) for argument in get_args(kind))
    return f"{name}[{', '.join(inside)}]"


# --- encoding -------------------------------------------------------------------------------------


def encoder(kind: Any) -> Encode | None:
    """Return a function that converts a value of the type ``kind`` to the plain lists and scalars
    that cbor2 can encode, or None if such values need no conversion."""
    if attrs.has(kind):
        return _class_encoder(kind)
    if _is_named_tuple(kind):
        assert all(encoder(hint) is None for _, hint in shape(kind)), (
            f"{kind} must hold plain values"
        )
        return None
    alternatives = _alternatives(kind)
    if len(alternatives) == 1:
        encode = encoder(alternatives[0])
        return None if encode is None else (lambda v: None if v is None else encode(v))
    if alternatives:
        return _union_encoder(alternatives)
    return _collection_encoder(get_origin(kind), get_args(kind))


@cache
def _class_encoder(kind: Any) -> Encode:
    parts = [(name, encoder(hint)) for name, hint in shape(kind)]
    getters = ", ".join(
        f"v.{name}" if part is None else f"e{i}(v.{name})" for i, (name, part) in enumerate(parts)
    )
    scope: dict[str, Any] = {f"e{i}": part for i, (_, part) in enumerate(parts) if part is not None}
    # The eval is safe, because the names come from our own classes only.
    whole = cast("Encode", eval(f"lambda v: [{getters}]", scope))
    optional = list(reversed(added(kind).items()))

    def shortest(value: Any) -> Any:
        fields = whole(value)
        for name, (_, default) in optional:
            if getattr(value, name) != default:
                break
            fields.pop()
        return fields

    return shortest if optional else whole


def _union_encoder(alternatives: tuple[Any, ...]) -> Encode | None:
    if all(alternative in _PLAIN for alternative in alternatives):
        return None
    assert all(attrs.has(alternative) for alternative in alternatives), (
        f"{alternatives} cannot be told apart"
    )
    table = {
        alternative: (position, cast("Encode", encoder(alternative)))
        for position, alternative in enumerate(alternatives)
    }

    def encode(value: Any) -> Any:
        if value is None:
            return None
        position, fields = table[type(value)]
        return [position, fields(value)]

    return encode


def _collection_encoder(origin: Any, arguments: tuple[Any, ...]) -> Encode | None:
    if origin is tuple and not _is_repeated(arguments):
        assert all(encoder(argument) is None for argument in arguments), (
            f"{arguments} must be plain values"
        )
        return None
    if origin in (tuple, list, set, frozenset):
        encode = encoder(arguments[0])
        if origin in (set, frozenset):
            assert encode is None, f"a set of {arguments[0]} has no order of its own"
            return sorted
        return None if encode is None else (lambda v: [encode(item) for item in v])
    if origin in (dict, Mapping):
        assert encoder(arguments[0]) is None, f"{arguments[0]} is no plain key"
        encode = encoder(arguments[1])
        return lambda v: [
            [key, item if encode is None else encode(item)] for key, item in v.items()
        ]
    return None


# --- decoding -------------------------------------------------------------------------------------


def _fail(expected: str, value: object) -> Any:
    raise CodecError(f"expected {expected}, got {type(value).__name__}")


def array(value: Any, count: int | None, expected: str) -> list[Any]:
    """Return the value as a list. Raises :class:`CodecError` if it is not a list, or if ``count``
    is given and the list has another length."""
    if type(value) is not list or (count is not None and len(cast("list[Any]", value)) != count):
        raise CodecError(f"expected {expected}, got {type(cast('object', value)).__name__}")
    return cast("list[Any]", value)


class _Tags(dict[int, Any]):
    """The decoders of the allowed CBOR tags. All other tags are rejected. Some of them refer to an
    earlier value, so that an attacker's few bytes could expand to a tree of any size."""

    def __missing__(self, tag: int) -> Any:
        raise CodecError(f"the tag {tag} is not allowed")


def _bignum(value: Any, _immutable: bool) -> int:
    if type(value) is not bytes or len(value) > _BIGNUM_BYTES:
        _fail(f"a number of at most {_BIGNUM_BYTES} bytes", value)
    return int.from_bytes(value)


_TAGS = _Tags({2: _bignum})


def loads(data: bytes) -> Any:
    """Parse CBOR into plain values. Raises only :class:`CodecError`, whatever the bytes are."""
    try:
        return cbor2.loads(data, semantic_decoders=_TAGS, strict_hashable_types=True)
    except (cbor2.CBORDecodeError, ValueError, RecursionError, MemoryError, OverflowError) as error:
        raise CodecError(f"not CBOR: {type(error).__name__}") from error


@lru_cache(maxsize=4096)
def _interned(text: str) -> str:
    """Return an equal string that was recently passed to this function, if there is one, so that
    equal strings share their memory."""
    return text


def decoder(kind: Any, interns: bool = False) -> Decode:
    """Return a function that converts decoded CBOR back to a value of the type ``kind``. That
    function raises :class:`CodecError`, or the error of a class's constructor. With ``interns``,
    equal strings share one object, which saves memory because every database's record repeats the
    ids and hosts of its members."""
    if _is_class(kind):
        return _class_decoder(kind, interns)
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is Literal:
        allowed = {argument: argument for argument in arguments}
        return lambda v: (
            allowed[v] if type(v) is str and v in allowed else _fail(f"one of {sorted(allowed)}", v)
        )
    if alternatives := _alternatives(kind):
        decode_one = (
            decoder(alternatives[0], interns)
            if len(alternatives) == 1
            else _union_decoder(alternatives)
        )
        absent = types.NoneType in arguments
        return lambda v: None if v is None and absent else decode_one(v)
    if origin in (tuple, list, set, frozenset, dict, Mapping):
        return _collection_decoder(origin, arguments, interns)
    if kind is str and interns:
        return lambda v: _interned(v) if type(v) is str else _fail("str", v)
    if kind is float:
        # A float may have been written as a whole number.
        return lambda v: float(v) if type(v) in (float, int) else _fail("float", v)
    if kind in _PLAIN:
        return lambda v: v if type(v) is kind else _fail(kind.__name__, v)
    raise TypeError(f"the codec does not model {kind!r}")


@cache
def _class_decoder(kind: Any, interns: bool) -> Decode:
    """Return the decoder of a class, which is compiled to a single expression. A loop over the
    fields would take half as long again, for every message."""
    scope: dict[str, Any] = {"kind": kind, "array": array, "fail": _fail, "intern": _interned}
    parts: list[str] = []
    for i, (_, hint) in enumerate(shape(kind)):
        if hint in _PLAIN and hint is not float:
            value = f"intern(v[{i}])" if hint is str and interns else f"v[{i}]"
            parts.append(
                f"{value} if type(v[{i}]) is {hint.__name__} else fail({hint.__name__!r}, v[{i}])"
            )
        else:
            scope[f"d{i}"] = decoder(hint, interns)
            parts.append(f"d{i}(v[{i}])")
    expected = f"{kind.__name__} of {len(parts)} fields"
    refuse = f"array(v, {len(parts)}, {expected!r})"
    source = "lambda v: " + "".join(
        f"kind({', '.join(parts[:count])}) if type(v) is list and len(v) == {count} else "
        for count in range(len(parts) - len(added(kind)), len(parts) + 1)
    )
    # The eval is safe, because the names come from our own classes only.
    return cast("Decode", eval(source + refuse, scope))


def _union_decoder(alternatives: tuple[Any, ...]) -> Decode:
    if all(alternative in _PLAIN for alternative in alternatives):
        # Where a hint says int, Python also allows a bool.
        allowed = {*alternatives, bool} if int in alternatives else set(alternatives)
        return lambda v: v if type(v) in allowed else _fail(f"one of {alternatives}", v)
    decoders = [decoder(alternative) for alternative in alternatives]

    def decode(value: Any) -> Any:
        position, fields = array(value, 2, "[which class, fields]")
        if type(position) is not int or not 0 <= position < len(decoders):
            raise CodecError(f"no class has the number {position!r} here")
        return decoders[position](fields)

    return decode


def _collection_decoder(origin: Any, arguments: tuple[Any, ...], interns: bool) -> Decode:
    decoders = [decoder(argument, interns) for argument in arguments if argument is not Ellipsis]
    first = decoders[0]
    if origin is tuple and not _is_repeated(arguments):

        def build(value: Any) -> Any:
            items = array(value, len(decoders), f"an array of {len(decoders)}")
            return tuple(
                [decode_item(item) for decode_item, item in zip(decoders, items, strict=True)]
            )

        return build
    if origin in (dict, Mapping):
        pairs = _collection_decoder(tuple, arguments, interns)
        return lambda v: dict([pairs(item) for item in array(v, None, "an array of pairs")])
    make = cast("Decode", origin)  # The origin is tuple, list, set or frozenset.
    return lambda v: make([first(item) for item in array(v, None, "an array")])
