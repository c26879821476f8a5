"""A node keeps a bounded number of statements, fairly, and none of an erased database."""

from __future__ import annotations

import time
from collections import Counter

from runtime.common.channel.frames import Served
from runtime.common.channel.histogram import Histogram
from runtime.common.channel.tally import NO_STATEMENT, DatabaseTallies, Tally
from runtime.node.statistics.store import OF_DATABASE, OF_NODE, Store
from runtime.node.statistics.usage import Usage
from tests.protocol.solo import Solo


def add(store: Store, app: str, name: str, ids: range, seconds: float = 1.0) -> None:
    by_id = {str(number): Tally("SELECT ?", 1, 0, seconds, seconds) for number in ids}
    store.add(DatabaseTallies(app, name, by_id), f"{app}-{name}")


def statements(store: Store) -> Counter[str]:
    """Count the statements in the store, by APP/NAME."""
    return Counter(f"{app}/{name}" for (app, name, key), _ in store.tallies() if key)


def test_database_at_its_statement_limit_keeps_the_costliest_statements_and_its_total() -> None:
    store = Store()
    add(store, "shop", "d", range(1), seconds=9)
    for number in range(1, 1000):
        add(store, "shop", "d", range(number, number + 1))
        assert statements(store)["shop/d"] <= OF_DATABASE
    kept = dict(store.tallies())
    assert kept["shop", "d", "0"].seconds == 9
    assert kept["shop", "d", NO_STATEMENT] == Tally("", 1000, 0, 1008, 9)


def test_a_flood_evicts_only_from_the_application_and_databases_that_have_most() -> None:
    store = Store()
    add(store, "quiet", "d", range(OF_DATABASE), seconds=0.001)
    add(store, "noisy", "quiet", range(5), seconds=0.001)
    for number in range(2 * OF_NODE // OF_DATABASE):
        add(store, "noisy", f"d{number}", range(OF_DATABASE))
    kept = statements(store)
    assert (kept["quiet/d"], kept["noisy/quiet"]) == (OF_DATABASE, 5)
    assert 0.8 * OF_NODE < kept.total() <= OF_NODE


def test_a_new_database_of_the_same_name_begins_at_zero() -> None:
    store = Store()
    add(store, "shop", "d", range(3))
    store.add(DatabaseTallies("shop", "d", {"0": Tally("", 1)}), "another")
    assert [tally.requests for _, tally in store.tallies()] == [1, 1]
    store.keep({"shop-d"})
    assert list(store.tallies()) == []


def test_names_stay_when_a_later_report_has_only_errors() -> None:
    tally = Tally()
    for text, errors in (("SELECT _", 1), ("SELECT a", 0), ("SELECT _", 1)):
        tally.add(Tally(text, 1, errors))
    assert tally == Tally("SELECT a", 3, 2)


def test_a_report_from_before_an_erasure_is_not_counted_for_the_next_database() -> None:
    usage = Usage(Solo().awake().node, {}, time.time)

    def report(since: float) -> int:
        tallies = DatabaseTallies("myapp", "users", {"0": Tally("SELECT secret", 1)})
        usage.served(Served(1, (), (), tuple(Histogram().counts), 0.0, 0, 0, (tallies,), since))
        return statements(usage.statements).total()

    assert report(before := time.monotonic()) == 1
    usage.erase("myapp", "users")
    assert (report(before), report(time.monotonic())) == (0, 1)
