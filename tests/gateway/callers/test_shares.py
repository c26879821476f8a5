"""The pools of a worker are shared fairly, stay within their totals, and leak nothing."""

from __future__ import annotations

import asyncio
import math
from collections import Counter

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from runtime.common.requests.calls import Call, Caller, Ticket, checked
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Shares, Tenant
from runtime.gateway.callers.admission import BODIES, Admission
from runtime.gateway.edge.exchange import Exchange

TENANTS = st.tuples(st.sampled_from("ab"), st.sampled_from(["", "x", "y", "z"]))


def ignore(_tenant: Tenant, _pool: str) -> None:
    pass


class Pool(RuleBasedStateMachine):
    """Tenants take, wait, give up and release in any order, also between a grant and the moment at
    which its waiter runs."""

    @initialize(total=st.integers(1, 40), most=st.none() | st.integers(1, 10))
    def create(self, total: int, most: int | None) -> None:
        self.loop = asyncio.new_event_loop()
        self.shares, self.most = Shares("units", total, ignore, most), most or total
        self.held: list[tuple[Tenant, int]] = []
        self.waiting: dict[asyncio.Task[None], Tenant] = {}

    @rule(tenant=TENANTS, amount=st.integers(1, 8))
    def take(self, tenant: Tenant, amount: int) -> None:
        if self.shares.try_take(tenant, amount):
            self.held.append((tenant, amount))
        else:
            assert self.shares.used or amount > 1, "an empty pool rejects nobody"

    @rule(tenant=TENANTS, overdue=st.booleans())
    def wait(self, tenant: Tenant, overdue: bool) -> None:
        async def wait() -> None:
            await self.shares.wait(tenant, 0 if overdue else self.loop.time() + 1e6)
            self.held.append((tenant, 1))

        self.waiting[self.loop.create_task(wait())] = tenant

    @precondition(lambda self: self.waiting)
    @rule(data=st.data())
    def cancel(self, data: st.DataObject) -> None:
        [*self.waiting][data.draw(st.integers(0, len(self.waiting) - 1))].cancel()

    @precondition(lambda self: self.held)
    @rule(data=st.data())
    def release(self, data: st.DataObject) -> None:
        self.shares.release(*self.held.pop(data.draw(st.integers(0, len(self.held) - 1))))

    @rule()
    def settle(self) -> None:
        for _ in range(5):
            self.loop.run_until_complete(asyncio.sleep(0))
        for task in [task for task in self.waiting if task.done()]:
            del self.waiting[task]
            assert task.cancelled() or isinstance(task.exception(), ApiError | None)
        assert self.shares.used == sum(amount for _, amount in self.held)
        assert self.held or not self.waiting, "nobody waits for an empty pool"

    @invariant()
    def sums_are_bounded(self) -> None:
        sums = Counter[Tenant]()
        for tenant, amount in self.held:
            sums[tenant] += amount
        assert sums.total() <= self.shares.used <= self.shares.total
        assert max(sums.values(), default=0) <= self.most

    def teardown(self) -> None:
        if not hasattr(self, "loop"):
            return
        for task in self.waiting:
            task.cancel()
        self.settle()
        for held in self.held:
            self.shares.release(*held)
        self.loop.close()
        assert (self.shares.used, self.shares._of_app, self.shares._of_tenant) == (0, {}, {})


TestPool = pytest.mark.slow(Pool.TestCase)


def fill(shares: Shares, tenant: Tenant, amount: int = 1) -> int:
    """Take all that the tenant may have, and return how much that is."""
    taken = 0
    while shares.try_take(tenant, amount):
        taken += amount
    return taken


def test_tenant_that_is_alone_gets_most_of_a_pool_and_leaves_room_for_many_others() -> None:
    shares = Shares("requests", 3_000, ignore)
    assert fill(shares, ("shop", "loud")) > 0.8 * 3_000
    for number in range(15):
        assert fill(shares, ("shop", f"loud{number}")) > 1
    assert shares.try_take(("shop", "quiet"))
    while shares.try_take(("shop", f"new{shares.used}")):
        pass
    assert fill(shares, ("another", "quiet")) > 50


def test_waiter_that_holds_least_is_served_first() -> None:
    async def story() -> None:
        shares, never = Shares("sandboxes", 2, ignore), asyncio.get_running_loop().time() + 1e6
        shares.take(("a", "loud"))
        shares.take(("b", "other"))
        loud = asyncio.create_task(shares.wait(("a", "loud"), never))
        quiet = asyncio.create_task(shares.wait(("c", "quiet"), never))
        await asyncio.sleep(0)
        shares.release(("b", "other"))
        await quiet
        assert not loud.done()
        shares.release(("a", "loud"))
        await loud

    asyncio.run(story())


def test_waiter_that_is_cancelled_after_its_grant_releases_the_unit() -> None:
    async def story() -> None:
        shares = Shares("sandboxes", 1, ignore)
        shares.take(("a", "first"))
        waiter = asyncio.create_task(shares.wait(("a", "second"), math.inf))
        await asyncio.sleep(0)
        shares.release(("a", "first"))
        assert shares.used == 1
        waiter.cancel()
        await asyncio.wait([waiter])
        assert shares.used == 0

    asyncio.run(story())


def entered(admission: Admission, name: str, **fields: bool) -> Ticket:
    ticket = Ticket(("shop", name), **fields)
    admission.enter(ticket)
    return ticket


def flood(admission: Admission, name: str, **fields: bool) -> list[Ticket]:
    tickets: list[Ticket] = []
    with pytest.raises(ApiError, match="busy"):  # noqa: PT012 (it ends the loop)
        while True:
            tickets.append(entered(admission, name, **fields))
    return tickets


def test_commit_is_admitted_when_its_own_database_has_used_its_share() -> None:
    reported: list[tuple[Tenant, str]] = []
    admission = Admission(3_000, lambda *report: reported.append(report))
    flood(admission, "loud")
    assert reported == [(("shop", "loud"), "requests in flight")]
    entered(admission, "loud", essential=True)
    assert len(flood(admission, "loud", essential=True)) > 256, "each session can commit"
    entered(admission, "quiet")


def test_request_with_a_key_of_all_databases_is_charged_to_the_database_that_it_names() -> None:
    admission = Admission(100, ignore)

    def request(name: str) -> Ticket:
        ticket = entered(admission, "")
        ticket.readmit = admission.readmit
        admission.hold(ticket, 1_000)
        try:
            checked(Call(Caller("shop"), "", "", b"", 1, math.inf, ticket=ticket), name)
        except ApiError:
            admission.leave(ticket)
            raise
        return ticket

    tickets: list[Ticket] = []
    with pytest.raises(ApiError, match="this database has reached its share"):  # noqa: PT012
        while True:
            tickets.append(request("loud"))
    for ticket in (*tickets, request("quiet")):
        admission.leave(ticket)
    assert (admission.requests.used, admission.bodies.used) == (0, 0)


def test_large_bodies_of_one_database_are_bounded_together() -> None:
    class Endless(Exchange):
        async def read(self) -> bytes:
            return bytes(1 << 20)

    def rejection(name: str) -> tuple[str, Ticket]:
        exchange = Endless("POST", "/", b"", {})
        exchange.admission, exchange.ticket = admission, entered(admission, name)
        with pytest.raises(ApiError) as ended:
            asyncio.run(exchange.read_all(8 << 20))
        return ended.value.type, exchange.ticket

    admission, unfinished = Admission(3_000, ignore), list[Ticket]()
    while (ended := rejection("loud"))[0] == "too-large":
        unfinished.append(ended[1])
    assert ended[0] == "busy"
    assert 0.8 * BODIES < admission.bodies.used < BODIES
    assert rejection("quiet")[0] == "too-large"
    for ticket in unfinished[:4]:
        admission.leave(ticket)
    assert rejection("loud")[0] == "too-large"
