"""The encoding of each kind of type hint, which other releases and stored rows rely on."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NamedTuple

import cbor2
import pytest
from attrs import field, frozen, make_class

from protocol.wire import structure
from protocol.wire.structure import CodecError
from protocol.wire.versions import Since


class Pair(NamedTuple):
    name: str
    number: int


@frozen
class Old:
    text: str
    ratio: float = 0.5
    computed: int = field(default=0, init=False)


@frozen
class New:
    number: Annotated[int, "a mark that is no version"]
    third: Annotated[int, Since(3)] = 0
    fifth: Annotated[str, Since(5)] = ""


@frozen
class Outer:
    items: tuple[New, ...]


@pytest.mark.parametrize(
    ("kind", "value", "plain"),
    [
        (Old, Old("a"), ["a", 0.5]),
        (New, New(1), [1]),
        (New, New(1, third=2), [1, 2]),
        (New, New(1, fifth="x"), [1, 0, "x"]),
        (Pair, Pair("a", 1), ["a", 1]),
        (Old | None, None, None),
        (Old | None, Old("a"), ["a", 0.5]),
        (int | None, 1, 1),
        (Old | New, Old("a"), [0, ["a", 0.5]]),
        (Old | New | None, New(1), [1, [1]]),
        (Old | New | None, None, None),
        (int | str, True, True),
        (Literal["a", "b"], "b", "b"),
        (tuple[str, int], ("a", 1), ["a", 1]),
        (tuple[New, ...], (New(1), New(2)), [[1], [2]]),
        (list[int], [2, 1], [2, 1]),
        (frozenset[int], frozenset({8, 1}), [1, 8]),
        (dict[str, New], {"b": New(1), "a": New(2)}, [["b", [1]], ["a", [2]]]),
        (dict[str, int], {"a": 1}, [["a", 1]]),
        (int, 1 << 511, 1 << 511),
    ],
)
def test_value_has_its_documented_encoding(kind: Any, value: Any, plain: Any) -> None:
    encode = structure.encoder(kind)

    data = cbor2.dumps(value if encode is None else encode(value))

    assert data == cbor2.dumps(plain)
    assert structure.decoder(kind)(structure.loads(data)) == value


@pytest.mark.parametrize("interns", [False, True])
@pytest.mark.parametrize(
    ("kind", "plain"),
    [
        (str, 1),
        (int, True),
        (float, "1"),
        (Old, [1, 0.5]),
        (New, []),
        (New, [1, 2, "x", 4]),
        (Literal["a"], "b"),
        (Literal["a"], ["a"]),
        (int | str, None),
        (str | bytes, True),
        (Old | New, [2, [1]]),
        (Old | New, [-1, [1]]),
        (Old | New, [True, [1]]),
        (tuple[str, int], ["a"]),
        (tuple[str, ...], "ab"),
    ],
)
def test_value_of_another_type_is_rejected(kind: Any, plain: Any, interns: bool) -> None:
    with pytest.raises(CodecError):
        structure.decoder(kind, interns)(plain)


def test_whole_number_is_accepted_for_a_float() -> None:
    assert structure.decoder(float)(1) == 1.0
    assert structure.decoder(Old)(["a", 1]) == Old("a", 1.0)


@pytest.mark.parametrize("value", [1 << 512, cbor2.CBORTag(2, [1]), cbor2.CBORTag(28, [])])
def test_huge_number_and_unknown_tag_are_rejected(value: Any) -> None:
    """With these, a few bytes of an attacker could cost much time or memory."""
    with pytest.raises(CodecError):
        structure.loads(cbor2.dumps(value))


def test_type_without_an_encoding_has_no_decoder() -> None:
    with pytest.raises(TypeError, match="does not model"):
        structure.decoder(complex)


@pytest.mark.parametrize(("version", "kept"), [(2, New(1)), (3, New(1, 2)), (5, New(1, 2, "x"))])
def test_nested_fields_of_later_versions_are_reset(version: int, kept: New) -> None:
    """A node of an older release would reject the whole message."""
    assert structure.without_newer(Outer((New(1, 2, "x"),)), version) == Outer((kept,))


@pytest.mark.parametrize(
    ("one", "other"),
    [(int, str), (Literal["a"], Literal["b"]), (list[int], set[int]), (int | str, int | bytes)],
)
def test_classes_whose_fields_differ_are_spelled_differently(one: Any, other: Any) -> None:
    """The text decides whether a program may read what another one has recorded."""
    first = make_class("Row", {"value": field(type=one)})
    second = make_class("Row", {"value": field(type=other)})

    assert structure.spelled(first) != structure.spelled(second)


@pytest.mark.parametrize(("kind", "place"), [(Old, "text"), (tuple[str], 0)])
@pytest.mark.parametrize("interns", [False, True])
def test_equal_strings_share_their_memory_only_on_request(
    kind: Any, place: Any, interns: bool
) -> None:
    """Records repeat the same few names, but the strings of any peer must not fill the table."""
    plain = ["a name", 0.5] if kind is Old else ["a name"]
    values = [structure.decoder(kind, interns)(cbor2.loads(cbor2.dumps(plain))) for _ in range(2)]
    first, second = (getattr(value, place) if kind is Old else value[place] for value in values)

    assert (first is second) == interns


def test_value_without_later_fields_is_not_copied() -> None:
    value = Outer((New(1, 2, "x"),))

    assert structure.without_newer(value, 5) is value


def test_named_tuple_with_a_field_that_needs_a_conversion_has_no_encoder() -> None:
    """cbor2 would get the field as it is, and fail only when a message has one."""
    with pytest.raises(AssertionError, match="plain values"):
        structure.encoder(NamedTuple("Nested", [("old", Old)]))
