"""The codec round-trips every message, rejects invalid bytes, and agrees with the published
grammar."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

import cbor2
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from protocol import limits
from protocol.wire import codec
from protocol.wire.messages import WakeIntent
from protocol.wire.rows import EpochPromise
from tests.protocol.values import values

ANY_MESSAGE = st.one_of([values(kind) for tag, kind in codec.TAGS.items() if tag in codec.WIRE])
ANY_ROW = st.one_of([values(kind) for tag, kind in codec.TAGS.items() if tag not in codec.WIRE])


@pytest.mark.slow
@given(ANY_MESSAGE)
def test_message_round_trips_through_the_codec(message: Any) -> None:
    assert codec.decode(codec.encode(message)) == message


@pytest.mark.slow
@given(ANY_ROW)
def test_row_round_trips_through_the_codec(row: Any) -> None:
    assert codec.decode_row(codec.encode(row)) == row


@given(st.binary(max_size=200))
def test_random_bytes_raise_a_codec_error(data: bytes) -> None:
    with pytest.raises(codec.CodecError):
        codec.decode(data)


@pytest.mark.slow
@given(ANY_MESSAGE, st.data())
def test_mutated_message_is_rejected_or_decodes_to_a_known_type(
    message: Any, data: st.DataObject
) -> None:
    raw = bytearray(codec.encode(message))
    raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.integers(0, 255))
    try:
        again = codec.decode(bytes(raw))
    except codec.CodecError:
        return
    assert type(again) in codec.TAGS.values()


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ([2, 20, ["a", 1]], "version 2"),
        ([True, 20, ["a", 1]], "version True"),
        ([1, 99, []], "unknown tag 99"),
        ([1, 69, []], "unknown tag 69"),
        ([1, [20], []], "unknown tag [20]"),
        ([1, 20, ["a", 1, 2]], "WakeIntent of 2 fields"),
        ([1, 20, ["a"]], "WakeIntent of 2 fields"),
        ([1, 20, ["a", "x"]], "expected int"),
        ([1, 20, ["a", True]], "expected int"),
        ({"a": 1}, "[version, tag, fields]"),
    ],
)
def test_decoding_error_says_what_was_expected(value: Any, expected: str) -> None:
    with pytest.raises(codec.CodecError, match=re.escape(expected)):
        codec.decode(cbor2.dumps(value))


def test_oversized_message_is_rejected_by_encoder_and_decoder() -> None:
    with pytest.raises(codec.CodecError, match="above the bound"):
        codec.encode(WakeIntent("x" * limits.MESSAGE_BYTES, 1))
    with pytest.raises(codec.CodecError, match="above the bound"):
        codec.decode(b"\x00" * (limits.MESSAGE_BYTES + 1))


def test_row_may_be_larger_than_a_message() -> None:
    """The bound protects a receiver from its peers, and must not make a write of the store fail."""
    row = EpochPromise("x" * limits.MESSAGE_BYTES, 1, "p1")
    assert codec.decode_row(codec.encode(row)) == row


# --- the grammar ----------------------------------------------------------------------------------


class Grammar:
    """A reader of the part of CDDL that ``specs/reference/messages.cddl`` uses, written apart from what
    generates it: rules, named array entries, ``*`` repetition, ``?`` at the end, choices, literals and the prelude's
    types."""

    PRELUDE: ClassVar[dict[str, Callable[[Any], bool]]] = {
        "int": lambda v: type(v) is int,
        "tstr": lambda v: type(v) is str,
        "bool": lambda v: type(v) is bool,
        "bstr": lambda v: type(v) is bytes,
        "null": lambda v: v is None,
    }

    def __init__(self, text: str) -> None:
        lines = [line for line in text.splitlines() if line and not line.startswith(";")]
        self.rules = dict(line.split(" = ", 1) for line in lines)

    def matches(self, value: Any, expression: str) -> bool:
        choices = self._split(self._bare(expression), "/")
        if len(choices) > 1:
            return any(self.matches(value, choice) for choice in choices)
        (term,) = choices
        if term.startswith("["):
            return self._matches_array(
                value, [entry for entry in self._split(term[1:-1], ",") if entry]
            )
        if term in self.PRELUDE:
            return self.PRELUDE[term](value)
        if term.startswith('"'):
            return bool(value == term.strip('"'))
        if term.isdigit():
            return bool(type(value) is int and value == int(term))
        return self.matches(value, self.rules[term])

    def _matches_array(self, value: Any, entries: list[str]) -> bool:
        if type(value) is not list:
            return False
        if len(entries) == 1 and entries[0].startswith("* "):
            return all(self.matches(item, entries[0][2:]) for item in value)
        kinds = [re.sub(r"^(\? )?[a-z0-9-]+: ", "", entry) for entry in entries]
        required = sum(not entry.startswith("? ") for entry in entries)
        return required <= len(value) <= len(kinds) and all(
            map(self.matches, value, kinds, strict=False)
        )

    @staticmethod
    def _bare(text: str) -> str:
        text = text.strip()
        return text[1:-1] if text.startswith("(") and text.endswith(")") else text

    @staticmethod
    def _split(text: str, at: str) -> list[str]:
        parts, depth, start = [], 0, 0
        for i, letter in enumerate(text):
            depth += letter in "[("
            depth -= letter in "])"
            if letter == at and depth == 0:
                parts.append(text[start:i].strip())
                start = i + 1
        return [*parts, text[start:].strip()]


GRAMMAR = Grammar((Path(__file__).parents[3] / "specs" / "reference" / "messages.cddl").read_text())


@pytest.mark.slow
@given(ANY_MESSAGE)
def test_grammar_accepts_what_the_codec_writes(message: Any) -> None:
    assert GRAMMAR.matches(cbor2.loads(codec.encode(message)), "message")


@pytest.mark.slow
@given(ANY_MESSAGE, st.data())
def test_grammar_and_codec_reject_the_same_messages(message: Any, data: st.DataObject) -> None:
    value = cbor2.loads(codec.encode(message))
    fields = value[2]
    assume(fields)
    where = data.draw(st.integers(0, len(fields) - 1))
    fields[where] = data.draw(st.sampled_from([None, 7, "text", True, [], [1], {}]))
    try:
        codec.decode(cbor2.dumps(value))
        decoded = True
    except codec.CodecError:
        decoded = False
    assert GRAMMAR.matches(value, "message") == decoded


def test_message_of_exactly_the_maximum_size_is_accepted() -> None:
    around = len(codec.encode(WakeIntent("x" * 50_000, 1))) - 50_000
    longest = codec.encode(WakeIntent("x" * (limits.MESSAGE_BYTES - around), 1))
    assert len(longest) == limits.MESSAGE_BYTES
    assert codec.encode(codec.decode(longest)) == longest
    with pytest.raises(codec.CodecError, match="above the bound"):
        codec.encode(WakeIntent("x" * (limits.MESSAGE_BYTES - around + 1), 1))
