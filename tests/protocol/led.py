"""A database with a leader, for the tests of elections and leases."""

from __future__ import annotations

from collections import Counter
from typing import Any
from unittest.mock import patch

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import MILLISECOND, SECOND
from protocol.state.replica import Replica
from protocol.wire.messages import LeaseRequest
from tests.protocol.setups import record, watch
from tests.protocol.several import Machine, Several


class Led(Several):
    """The members of a database that p1 has led for a while. No other member is ever elected, and
    every check of the followers finds them current."""

    def __init__(self, hibernation_timeout: int = 0, members: int = 3, **settings: Any) -> None:
        self.acknowledges_gates = True
        self.leaders_seen = Counter[str]()
        """How often each member's present rqlited has reported a leader."""
        super().__init__(members, rf=members, hibernation_timeout=hibernation_timeout, **settings)
        self.run(2 * SECOND)
        self.query("p1")
        self.run(SECOND)
        self.incarnation = record(self).incarnation
        for peer in self.machines:
            self.log_leader(peer, "p1.")
        self.run(3 * SECOND)

    def replica(self, peer: str) -> Replica:
        return self.state(peer).replicas[self.incarnation]

    def runs(self) -> dict[str, int]:
        """Return the run of each rqlited that is up, by peer."""
        return dict(self.groups[self.incarnation].running.values())

    def run_of(self, peer: str) -> dict[str, Any]:
        return {"incarnation": self.incarnation, "run": self.runs()[peer]}

    def log_leader(self, peer: str, leader: str) -> None:
        self.leaders_seen[peer] += bool(leader)
        self.step(peer, ip.LeaderChanged, **self.run_of(peer), leader=leader)

    def execute(self, machine: Machine, action: Any) -> None:
        if isinstance(action, fx.CheckFollowers):
            checked = {"incarnation": action.incarnation, "token": action.token}
            states = ("current",) * len(action.addresses)
            self.later(
                1, lambda: self.step(machine.peer, ip.FollowersChecked, **checked, states=states)
            )
        elif self.acknowledges_gates or not isinstance(action, fx.Gate):
            super().execute(machine, action)

    def responses(self, peer: str, sender: str, message: Any) -> list[Any]:
        """Deliver a message, and return those that ``peer`` sends back at once."""
        sent: list[Any] = []

        def keep(source: str, to: str, response: Any) -> bool:
            sent.extend([response] if (source, to) == (peer, sender) else [])
            return True

        with patch.object(self, "lose", keep):
            self.step(peer, ip.Received, sender=sender, message=message)
        return sent

    def vouches(self, peer: str) -> bool:
        return bool(self.responses(peer, "p1", LeaseRequest(self.now)))

    def gets_lease(self) -> bool:
        granted = watch(self, fx.LeaseGranted)
        self.step("p1", ip.LeaseWanted, incarnation=self.incarnation, again=True)
        self.run(20 * MILLISECOND)
        return bool(granted)

    def leave_unused(self) -> None:
        for peer in self.machines:
            self.step(peer, ip.UsageChanged, **self.run_of(peer), in_use=False)
        self.run(10 * MILLISECOND)
