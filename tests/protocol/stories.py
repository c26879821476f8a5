"""Short runs of one database, called *stories*, which record every input of every node.

The database has the members p1, p2 and p3, and p1 leads its Raft group. p4 and p5 have no replica.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any

from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.wire.messages import DropPrepared, RollbackNotice
from tests.protocol.replaced import REPLACE_AFTER
from tests.protocol.setups import drop, lose, order, record
from tests.protocol.several import Several, only

TIMEOUT = 5 * SECOND
"""The hibernation timeout of the stories in which the database sleeps."""


class Recorded(Several):
    """A cluster that records its inputs. It has ``more`` additional databases, and p4 and p5 are
    then decommissioned so that all databases get the same members."""

    def __init__(self, timeout: int = 0, replicas: int = 3, more: int = 0) -> None:
        super().__init__(5, replicas, (), replace_after=REPLACE_AFTER, hibernation_timeout=timeout)
        self.inputs: dict[str, list[Any]] = defaultdict(list)
        self.now = 100_000 * SECOND  # so that something may have happened hours ago
        for peer in self.machines:
            self.boot(peer)
        self.run(2 * SECOND)
        for peer in ("p4", "p5") if more else ():
            self.command(peer, ip.Decommission, peer=peer, begin=True)
        for name in ("users", *(f"more{number}" for number in range(more))):
            self.query("p1", name)
        self.run(2 * SECOND + SECOND // 7)
        self.begun = self.now
        """Moments are searched from this time on, because the setup is the same in many stories."""

    def step(self, peer: str, kind: Callable[..., Any], /, **fields: Any) -> None:
        if self.machines[peer].node is not None:
            self.inputs[peer].append(kind(now=self.now, **fields))
        super().step(peer, kind, **fields)

    def after(self, seconds: int) -> Recorded:
        self.run(seconds * SECOND)
        return self

    def resized(self, replicas: int) -> Recorded:
        preference = {
            "incarnation": record(self).incarnation,
            "sleep_after": -1,
            "replicas": replicas,
        }
        self.command("p1", ip.SetPreference, inherited=True, **preference)
        return self.after(5)


Story = Callable[[], Recorded]


def created() -> Recorded:
    world = Recorded()
    world.begun -= 3 * SECOND
    return world


def new_life() -> Recorded:
    world = Recorded()
    world.step("p2", ip.Received, sender="p1", message=RollbackNotice("", 2, "", 0))
    return world.after(7)


def woken_from_outside() -> Recorded:
    world = _asleep()
    world.query("p4")
    return world.after(2)


def falls_asleep() -> Recorded:
    return Recorded(TIMEOUT).after(7)


def _asleep() -> Recorded:
    world = falls_asleep()
    world.begun = world.now
    return world


def woken() -> Recorded:
    world = _asleep()
    world.query("p1")
    return world.after(2)


def read_asleep() -> Recorded:
    world = _asleep()
    world.step("p1", ip.ReadSealed, worker=1, app="myapp", name="users")
    return world.after(1)


def rebuilt() -> Recorded:
    world = Recorded(10 * TIMEOUT)
    lose(world, "p3")
    return world.after(4)


def replaced() -> Recorded:
    world = Recorded()
    world.crash("p3")
    world.crash("p5")
    return world.after(13)


def replaced_asleep() -> Recorded:
    world = _asleep()
    world.crash("p3")
    world.crash("p5")
    return world.after(16)


def _three_lose_a_member(world: Recorded) -> Recorded:
    world.command("p4", ip.Decommission, peer="p4", begin=False)
    world.crash("p3")
    world.retire("p1", "p3")
    return world.after(3)


def three_replaced() -> Recorded:
    return _three_lose_a_member(Recorded(more=2))


def put_to_sleep() -> Recorded:
    world = Recorded(60 * SECOND)
    world.command("p1", ip.PutToSleep, incarnation=record(world).incarnation)
    return world.after(3)


def shrunk() -> Recorded:
    """The database shrinks from five members to four."""
    return Recorded(replicas=5).resized(4)


def grown() -> Recorded:
    """The database grows from one member to two."""
    world = Recorded(replicas=1)
    for peer in ("p4", "p5", "p3"):
        world.command(peer, ip.Decommission, peer=peer, begin=True)
    return world.resized(2)


def leader_drained() -> Recorded:
    world = Recorded()
    world.command("p1", ip.Decommission, peer="p1", begin=True)
    return world.after(8)


def dropped() -> Recorded:
    world = Recorded()
    drop(world, "p4")
    return world


def drop_unanswered() -> Recorded:
    world = Recorded()
    world.lose = only(DropPrepared)
    order(world, "p4")
    return world.after(11)
