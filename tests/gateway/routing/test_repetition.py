"""A write without an idempotency key runs once, on whichever path its response is lost."""

from __future__ import annotations

import asyncio
import socket
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from protocol.workers import Hop
from runtime.common.channel.frames import Gate
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import Outcome
from runtime.gateway.database.gates import Gates
from runtime.gateway.database.write_lock import Services
from runtime.gateway.pool.storage import Storage
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.link import IncomingLink, Link
from runtime.gateway.routing.router import Router
from runtime.gateway.routing.routes import Routes
from runtime.gateway.routing.siblings import Siblings
from tests.common.pages.replica import LIMITS, request

HOPS = Hop("a", "a:8443", b""), Hop("b", "b:8443", b"")


class Members(Forwarding):
    """The other members' gateways, on socket pairs, and the node that names them. The next write
    that runs anywhere meets the ``fault``."""

    def __init__(self) -> None:
        super().__init__(None, time.monotonic)
        self.runs = 0
        self.needs_detour = False
        self.fault = ""
        self.ends: list[IncomingLink] = []

    async def _connect(self, hop: Hop, link: Link) -> None:
        ours, theirs = socket.socketpair()
        loop = asyncio.get_running_loop()
        self.ends.append(IncomingLink(self.write, set()))
        await loop.connect_accepted_socket(lambda: self.ends[-1], theirs)
        await loop.create_unix_connection(lambda: link, sock=ours)

    def disconnect(self) -> None:
        for end in self.ends:
            end.transport.abort()

    async def write(self, received: Call, *_: object) -> Outcome:
        if self.needs_detour and not (received.relay or received.stand_in):
            raise ApiError("not-leading", "the leader is unreachable")
        self.runs += 1
        fault = self.fault
        self.fault = ""
        if fault == "broken link":
            self.disconnect()
        elif fault == "unknown outcome":
            raise ApiError("may-have-committed", "rqlited did not respond", may_have_committed=True)
        return Outcome()

    async def way(self, *_: object, **_options: object) -> tuple[Hop, ...]:
        return HOPS

    others = way


@pytest.mark.parametrize("key", ["", "key"])
@pytest.mark.parametrize("knows_leader", [False, True])
@pytest.mark.parametrize(
    ("leader", "fault"),
    [
        ("remote", "broken link"),
        ("remote", "unknown outcome"),
        ("relayed", "unknown outcome"),
        ("local", "unknown outcome"),
        ("successor", "unknown outcome"),
        ("sibling", "unknown outcome"),
    ],
)
def test_write_in_doubt_is_repeated_only_with_a_key(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    leader: str,
    fault: str,
    knows_leader: bool,
    key: str,
) -> None:
    """Another member would take the write a second time. Only a key makes that harmless."""

    monkeypatch.setattr("runtime.gateway.routing.router.DETOUR_AFTER_S", -1)
    is_remote = leader in ("remote", "relayed")

    async def story() -> None:
        nothing: Any = None
        members = Members()
        gates = Gates(1, 1e6, lambda _frame: None, time.monotonic)
        siblings = Siblings(members.write)
        members.needs_detour = leader == "relayed"
        if not is_remote:
            file = str(tmp_path / "rqlite" / "db.sqlite")
            gates.update(Gate("s1-1-aa", "shop", "users", 1, True, "rqlited", file))
        services = Services(gates, SimpleNamespace(limits=LIMITS), Storage(), nothing, 3600)
        config = WorkerConfig(worker=1, keys={})
        routes = Routes(time.monotonic)
        router = Router(
            config, services, members, nothing, routes, members, siblings, lambda _: None
        )
        sibling = Siblings(members.write)
        if leader == "successor":
            router.leave()
        if leader in ("sibling", "successor"):
            assert sibling.claim(router.local(gates.enter("shop", "users")).claim)

        async def write() -> object:
            deadline = time.monotonic() + 60
            sent = Call(Caller("shop"), "", "", b"", 60, deadline, writes=True, idempotency_key=key)
            insert = request("INSERT INTO t VALUES (1)")
            insert.database = "users"
            try:
                return await router.run(sent, insert, "writer", members.write)
            except ApiError as error:
                return "in doubt" if error.may_have_committed else error.type

        if knows_leader:
            await write()
        members.runs = 0
        members.fault = fault
        outcome = await write()
        members.disconnect()
        await siblings.end()
        await sibling.end()
        # A member that reports an unknown outcome has already made its own attempts.
        is_repeated = key and (fault == "broken link" or not is_remote)
        assert (outcome, members.runs) == ((Outcome(), 2) if is_repeated else ("in doubt", 1))

    asyncio.run(story())
