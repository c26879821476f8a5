"""The client cannot import the server, so it repeats the rule for names. Both must agree."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from protocol.ids import DatabaseName, InvalidName
from protocol.limits import NAME_LENGTH
from torpor.calls import NAME


@pytest.mark.slow
@given(st.text("az09_-A./\né", max_size=4))
@example("a" * NAME_LENGTH)
@example("a" * (NAME_LENGTH + 1))
def test_client_accepts_the_same_names_as_the_server(name: str) -> None:
    try:
        DatabaseName("app", name)
    except InvalidName:
        assert not NAME.fullmatch(name)
    else:
        assert NAME.fullmatch(name)
