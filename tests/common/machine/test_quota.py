"""The quota decides what a database may still write when it has reached its size limit."""

from __future__ import annotations

from runtime.common.machine.quota import KEYED, NOTHING, SLACK, Quota

MOST = 1 << 30


def test_database_is_full_only_at_or_above_its_limit() -> None:
    quota = Quota(lambda _: MOST)
    assert quota.full({"small": MOST - 1, "full": MOST}) == {"full": KEYED}
    assert quota.full({"small": MOST - 1, "full": MOST - 1}) == {}
    assert Quota(lambda _: 0).full({"large": 1 << 60}) == {}, "there is no limit"


def test_full_database_that_grows_beyond_its_slack_may_add_nothing_until_it_shrinks() -> None:
    quota = Quota(lambda _: MOST)
    assert quota.full({"it": 5 * MOST}) == {"it": KEYED}, "one large statement has led there"
    assert quota.full({"it": 5 * MOST + SLACK}) == {"it": KEYED}
    assert quota.full({"it": 5 * MOST + SLACK + 1}) == {"it": NOTHING}
    assert quota.full({"it": 4 * MOST}) == {"it": KEYED}
    assert quota.full({"it": 4 * MOST + SLACK + 1}) == {"it": NOTHING}, "from the least on"
    assert quota.full({"it": MOST - 1}) == {}
    assert quota.full({"it": MOST + SLACK + 1}) == {"it": KEYED}, "it had room between"
    small = Quota(lambda _: 800)
    assert [small.full({"it": size}) for size in (800, 900, 901)] == [
        {"it": KEYED},
        {"it": KEYED},
        {"it": NOTHING},
    ]
