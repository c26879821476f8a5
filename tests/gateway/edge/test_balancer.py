"""The shipped HAProxy file, in front of three real listeners. Their application is the test's own,
so that a test decides what ``/readyz`` responds, and when a request ends."""

from __future__ import annotations

import asyncio
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from attrs import define
from starlette.responses import PlainTextResponse

from tests import balancer
from tests.client.relay import Relay
from tests.gateway.edge_world import authenticate, serve
from tests.gateway.tls_world import Authority
from tests.launcher import WAIT_TIMEOUT
from tests.waits import until

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.long]


class Machine:
    """Responds with its name. A request for ``/held`` waits for :meth:`release`."""

    def __init__(self, name: str, tls: ssl.SSLContext, stack: ExitStack) -> None:
        self.name = name
        self.ready = True
        self.holding = threading.Event()
        self._released = asyncio.Event()
        self.served = stack.enter_context(serve(self._respond, tls=tls))
        self.relay = stack.enter_context(closing(Relay(self.served.address[1])))
        self.gateway = f"https://{self.relay.host}"

    def release(self) -> None:
        self.served.call(self._released.set)

    async def _respond(self, scope: Any, receive: Any, send: Any) -> None:
        authenticate(scope, "shop")
        if scope["path"] == "/held":
            self.holding.set()
            await self._released.wait()
        status = 503 if scope["path"] == "/readyz" and not self.ready else 200
        await PlainTextResponse(self.name, status)(scope, receive, send)


@define
class Site:
    machines: list[Machine]
    url: str
    threads: ThreadPoolExecutor

    def post(self, path: str = "/") -> Future[httpx.Response]:
        """Begin a request on a new connection."""
        return self.threads.submit(httpx.post, self.url + path, timeout=WAIT_TIMEOUT, verify=False)

    def hold_requests(self) -> list[Future[httpx.Response]]:
        """Begin requests until each machine has one in progress."""
        held = [self.post("/held") for _ in self.machines]
        until(lambda: all(machine.holding.is_set() for machine in self.machines))
        return held

    def serving(self) -> set[str]:
        """Return the machines that get new requests."""
        return responders([self.post() for _ in range(6)])


def responders(requests: list[Future[httpx.Response]]) -> set[str]:
    """Return the machines that have served these requests, all of which have to succeed."""
    return {request.result().raise_for_status().text for request in requests}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    authority = Authority()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.pair(host=balancer.HOST).write(tmp_path))
    with ThreadPoolExecutor(16) as threads, ExitStack() as stack:
        machines = [Machine(name, tls, stack) for name in "abc"]
        url = stack.enter_context(balancer.haproxy(tmp_path, machines, authority))
        yield Site(machines, url, threads)


def test_no_request_fails_while_all_gateways_are_starved(site: Site) -> None:
    held = site.hold_requests()
    for machine in site.machines:
        # The gateway gets no CPU time, for long enough to fail two checks.
        machine.served.call(time.sleep, 7)
        machine.release()
    assert site.serving()
    assert responders(held) == {"a", "b", "c"}


def test_a_node_that_is_not_ready_finishes_its_requests_and_gets_new_ones_only_if_none_is_ready(
    site: Site,
) -> None:
    first, second, third = site.machines
    held = site.hold_requests()
    first.ready = False
    until(lambda: site.serving() == {"b", "c"})

    second.ready = False
    third.ready = False
    until(lambda: site.serving() == {"a", "b", "c"})

    first.ready = True
    until(lambda: site.serving() == {"a"})
    for machine in site.machines:
        machine.release()
    assert responders(held) == {"a", "b", "c"}


def test_a_dead_machine_fails_its_request_in_progress_and_no_new_one(site: Site) -> None:
    dead, *others = site.machines
    held = site.hold_requests()
    dead.relay.fall_silent()
    assert site.serving() == {"b", "c"}
    for machine in others:
        machine.release()
    assert sorted(request.result().status_code for request in held) == [200, 200, 502]
