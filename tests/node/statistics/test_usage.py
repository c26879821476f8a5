"""A node keeps usage statistics for each database, and discards those that it no longer needs
(R62)."""

from __future__ import annotations

from protocol.config import Config
from protocol.effects import Decision
from protocol.inputs import CreateFrom
from protocol.limits import SECOND
from protocol.wire.records import Origin, Position
from runtime.common.channel.frames import Served
from runtime.common.channel.histogram import Histogram
from runtime.node.statistics.usage import HOUR, HOURS, Usage, Use
from tests.protocol.setups import formed
from tests.protocol.solo import Solo


def test_R62_usage_does_not_count_a_creation_as_a_wake_and_discards_old_hours() -> None:
    solo, now = Solo().awake(), [0]
    usage = Usage(solo.node, {}, lambda: now[0])
    woken = Decision("woken", solo.db.internal, "", "", (("wakeup_ms", 400),))
    usage.decided(woken)
    assert usage.databases == {}
    solo.asleep()
    for _ in range(100):
        now[0] += HOUR // 2
        usage.decided(woken)
    (use,) = usage.databases.values()
    assert (use.wakes, len(use.hourly)) == (100, HOURS)
    assert usage.totals()["database_hourly_wakes_max"] == 2
    now[0] += 2 * HOUR
    assert usage.totals()["database_hourly_wakes_max"] == 0


def test_status_names_the_settings_and_the_memory_that_would_save_repeated_wakes() -> None:
    solo, now = Solo(Config("p1", replication_factor=1, max_databases=2)), [0]
    for name in "abc":
        solo.query(name)
        solo.wait(100 * SECOND)
    usage = Usage(solo.node, {}, lambda: now[0])
    for name in "abc" * 21:
        assert usage.needless_wakes() == []
        usage.decided(Decision("woken", f"myapp_{name}", "", "", (("wakeup_ms", 400),)))
    (finding,) = usage.needless_wakes()
    assert finding.summary.startswith("60 of the 63 wakes of the last 10 minutes")
    assert finding.detail == (
        "To save their CPU time, set database.max_databases to at least 3 and "
        "database.hibernation_timeout to 10m. That takes about 30 MiB more memory on this node."
    )
    now[0] += 601
    assert usage.needless_wakes() == []


def test_R62_the_first_start_of_a_fork_is_a_wake() -> None:
    world = formed()
    origin = Origin("aa-1-00", Position(1, 42))
    world.step("p1", CreateFrom, request=-1, app="myapp", name="users", origin=origin)
    world.run(SECOND)
    node = world.machines["p1"].node
    assert node is not None
    usage = Usage(node, {}, lambda: 0)
    usage.decided(Decision("woken", "myapp_users", "", "", (("wakeup_ms", 400),)))
    assert [use.wakes for use in usage.databases.values()] == [1]


def test_R62_usage_keeps_no_entry_for_a_database_that_does_not_exist() -> None:
    usage = Usage(Solo().node, {"dropped": Use(1)}, lambda: 0)
    usage.forget()
    usage.served(Served(1, (), (("shop", "typo", 1),), tuple(Histogram().counts), 0.0, 0, 0))
    assert usage.databases == {}
