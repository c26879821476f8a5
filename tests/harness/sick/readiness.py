"""Follows what each node answers at ``/readyz``, and what the load balancer makes of it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import httpx
import trio

from tests.harness.machines import Machine

_INTERVAL: Final = 0.5
_TIMEOUT: Final = 5.0
_READY: Final = "200"


def name_of(machine: Machine) -> str:
    """The name of the machine's node in the status, which is also that of its directory."""
    return machine.node.settings["node"]["name"]


class Readiness:
    """All nodes are taken to be ready at first. ``log`` gets each change."""

    def __init__(
        self, machines: Sequence[Machine], balancer_log: Path, log: Callable[[str], None]
    ) -> None:
        self.ready = dict.fromkeys(machines, True)
        self.outages = dict.fromkeys(machines, 0)
        """How often each node has stopped being ready."""
        self.had_no_gateway = False
        self._balancer_log = balancer_log
        self._log = log

    async def follow(self) -> None:
        """Poll until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_balancer)
            for machine in self.ready:
                nursery.start_soon(self._follow_node, machine)

    async def _follow_node(self, machine: Machine) -> None:
        previous = _READY
        async with machine.node.client(timeout=_TIMEOUT) as http:
            while True:
                answer = await _probe(http)
                if answer != previous:
                    self._log(f"/readyz of {name_of(machine)}: {answer}")
                    self.ready[machine] = answer == _READY
                    if previous == _READY:
                        self.outages[machine] += 1
                previous = answer
                await trio.sleep(_INTERVAL)

    async def _follow_balancer(self) -> None:
        seen = len(self._balancer_lines())
        while True:
            for line in self._balancer_lines()[seen:]:
                seen += 1
                self.had_no_gateway |= "torpor/" in line and " 0 active " in line
                for machine in self.ready:
                    line = line.replace(f"torpor/db{machine.number}", name_of(machine))  # noqa: PLW2901
                self._log(f"HAProxy: {line.partition(' : ')[2].partition('. ')[0]}")
            await trio.sleep(_INTERVAL)

    def _balancer_lines(self) -> list[str]:
        *complete, _ = self._balancer_log.read_text().split("\n")
        return complete


async def _probe(http: httpx.AsyncClient) -> str:
    try:
        response = await http.get("/readyz")
    except httpx.TransportError:
        return "no response"
    return _READY if response.is_success else f"{response.status_code} {response.json()['detail']}"
