"""Every parser of outside input takes time and memory in proportion to its bytes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.parsers import cost
from tests.parsers.table import PARSERS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", PARSERS)
def test_known_hostile_inputs_cost_no_more_than_the_bound(name: str) -> None:
    for seed in PARSERS[name].seeds:
        cost.check(PARSERS[name], seed, 64 << 10)


@st.composite
def samples(draw: st.DrawFn, seeds: list[bytes]) -> bytes:
    """A seed in which a few pieces are marked for repetition, or replaced."""
    name, _, data = draw(st.sampled_from(seeds)).partition(b" ")
    for _ in range(draw(st.integers(1, 3))):
        begin = draw(st.integers(0, len(data)))
        end = begin + draw(st.integers(0, 30))
        piece = draw(st.just(data[begin:end]) | st.binary(max_size=4))
        data = data[:begin] + (cost.OPEN + piece + cost.CLOSE) * draw(st.booleans()) + data[end:]
    return b"%b %b" % (name, data)


@pytest.mark.parametrize("name", PARSERS)
@given(data=st.data())
@pytest.mark.long
def test_any_input_costs_no_more_than_the_bound(name: str, data: st.DataObject) -> None:
    cost.check(PARSERS[name], data.draw(samples(PARSERS[name].seeds)), 16 << 10)
