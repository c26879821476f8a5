"""Values of every class that goes over the wire, for property tests."""

from __future__ import annotations

import types
from typing import Any, Literal, Union, get_args, get_origin

import attrs
from hypothesis import strategies as st

from protocol.wire import codec
from protocol.wire.records import SCOPES, ApiKey, Member

API_KEYS = st.builds(
    ApiKey,
    st.from_regex(r"[0-9a-f]{8}", fullmatch=True),
    st.binary(min_size=32, max_size=32),
    st.from_regex(r"[a-z0-9]{1,9}", fullmatch=True),
    st.sampled_from(SCOPES),
    st.integers(0, 2**63 - 1),
    st.text(st.characters(categories=["L", "N"]), max_size=20),
    st.text(max_size=20),
    st.booleans(),
)
"""Only valid keys are generated, because others are rejected (``tests/protocol/cluster/test_keys.py``)."""


INTEGERS = st.integers(-(2**63), 2**63 - 1)


def values(hint: Any) -> st.SearchStrategy[Any]:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Literal:
        return st.sampled_from(arguments)
    if origin in (Union, types.UnionType):
        return st.one_of(
            [
                st.none() if argument is types.NoneType else values(argument)
                for argument in arguments
            ]
        )
    if origin is tuple and arguments[-1] is not Ellipsis:
        return st.tuples(*map(values, arguments))
    if origin is tuple:
        return st.lists(values(arguments[0]), max_size=3).map(tuple)
    if hint is ApiKey:
        return API_KEYS
    if attrs.has(hint) or hasattr(hint, "_fields"):
        parts = [values(part) for _name, part in codec.shape(hint)]
        return st.tuples(*parts).map(lambda drawn: hint(*drawn))
    return {
        int: INTEGERS,
        str: st.text(max_size=20),
        bool: st.booleans(),
        bytes: st.binary(max_size=20),
    }[hint]


def voters(incarnation: str, members: tuple[Member, ...]) -> tuple[str, ...]:
    """The node ids of these members in the first generation, as Raft's configuration has them."""
    return tuple(sorted(member.node_id(incarnation) for member in members if member.raft))
