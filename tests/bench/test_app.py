"""The programs and the comparison of answers of ``python -m tests.bench app``."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.bench.app import CLIENTS, create_shop, small_works
from tests.bench.programs import OURS, SQLITE, System
from tests.bench.systems import HERE
from tests.bench.tpch import same_rows
from tests.launcher import Node


@pytest.mark.real
@pytest.mark.tools
@pytest.mark.long
async def test_each_client_commits_its_transactions_and_has_figures_beside_sqlite(
    three: list[Node], tmp_path: Path
) -> None:
    compared = [System(SQLITE, SQLITE, [str(tmp_path)]), System.of_nodes(OURS, three, HERE)]
    for system in compared:
        await create_shop(system)
    figures = await small_works(compared, ["transaction"], CLIENTS, turns=1, seconds=0)
    assert [figure.name for figure in figures] == [
        f"{client}_transaction{kind}_beside_sqlite" for client in CLIENTS for kind in ("", "_cpu")
    ]
    assert all(figure.ratio > 0 for figure in figures)
    # A client has run four rounds through each gateway: two to warm up, and two in its turn.
    transactions = len(CLIENTS) * 4 * len(three)
    counts = "SELECT (SELECT sum(n) FROM item) AS updates, count(*) AS inserts FROM entry"
    assert await three[0].rows("shop", counts) == [
        {"updates": transactions, "inserts": 3 * transactions}
    ]


def test_answers_are_equal_only_with_the_same_rows_in_the_same_order() -> None:
    expected = [["a", 0.3], ["b", None]]
    assert same_rows([["a", 0.3], ["b", None]], expected, 0)
    assert same_rows([["a", 0.1 + 0.2], ["b", None]], expected, 1e-9)
    assert not same_rows([["a", 0.1 + 0.2], ["b", None]], expected, 0)
    for rows in (expected[::-1], expected[:1], [["a"], ["b"]], [["a", 0.3], ["b", 0.0]]):
        assert not same_rows(rows, expected, 1e-9)
