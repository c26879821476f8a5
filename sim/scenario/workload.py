"""Sends the queries that a scenario describes.

A client uses only its own random stream and its responses, never the state of the world.
"""

from __future__ import annotations

from sim.scenario.scenario import Moment, Traffic
from sim.world.client import Client
from sim.world.machine import Machine
from sim.world.moments import Trigger
from sim.world.world import World


class Workload:
    """All clients of one scenario. A client stops after its last round, or when ``stopped`` is
    set."""

    def __init__(self, world: World, traffic: tuple[Traffic, ...]) -> None:
        self._world = world
        self._rng = world.streams["workload"]
        self.stopped = False
        self._traffic = traffic
        self._begun: set[Traffic] = set()
        for clients in traffic:
            machine = world.machines[clients.node or next(iter(world.machines))]
            client = self._client(machine, clients)
            if isinstance(clients.at, Moment):
                self._await(machine, client, clients, clients.at)
            else:
                world.schedule.at(clients.at, self._fire, client, clients)

    def unfired(self) -> list[Traffic]:
        """Return the entries of the workload that have sent no query, because their time or moment
        has not come."""
        return [traffic for traffic in self._traffic if traffic not in self._begun]

    def _client(self, machine: Machine, traffic: Traffic) -> Client:
        app, name = traffic.database.split("/", 1)
        number = str(self._rng.randrange(traffic.among)) if traffic.among else ""
        return self._world.client(machine, app, name + number)

    def _await(self, machine: Machine, client: Client, traffic: Traffic, moment: Moment) -> None:
        def then() -> None:
            self._world.schedule.after(moment.after, self._fire, client, traffic)

        database = client.internal if moment.event and moment.event != "Write" else ""
        self._world.moments.wait(Trigger(moment.event, moment.nth, then, machine.name, database))

    def _fire(self, client: Client, traffic: Traffic) -> None:
        if self.stopped:
            return
        self._begun.add(traffic)
        for _ in range(traffic.queries):
            if traffic.among:
                client = self._client(client.machine, traffic)
            writes = self._rng.random() < traffic.writes
            client.send(writes, traffic.strong, traffic.takes, traffic.cold)
        schedule = self._world.schedule
        if traffic.every and schedule.now + traffic.every <= traffic.until:
            schedule.after(traffic.every, self._fire, client, traffic)
