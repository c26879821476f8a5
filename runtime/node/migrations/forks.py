"""Gives a fork of the present the migrations that its source has only shown."""

from __future__ import annotations

from runtime.common.operations import migrations as operations
from runtime.common.operations.declaration import Rejected
from runtime.common.requests.problems import ApiError
from runtime.common.sql.sets import set_of
from runtime.common.sql.work import STORE_SHOWN_ENDPOINT
from runtime.node.migrations.lease import SetLease
from runtime.node.services.service import Service, handles
from runtime.node.workers.workers import GatewayHost


class Forks(Service):
    def __init__(self, lease: SetLease, gateway: GatewayHost) -> None:
        self._lease = lease
        self._gateway = gateway

    @handles(operations.BEFORE_FORK)
    async def before_fork(self, arguments: operations.BeforeFork) -> None:
        sets = await self._lease.current(arguments.app)
        migration_set = set_of(sets, arguments.name)
        if migration_set is None:
            return
        # A fork within the set shows the same migrations, so its source can sleep on.
        has_own_baseline = arguments.name in migration_set.plan.baselines
        if set_of(sets, arguments.fork) is migration_set and not has_own_baseline:
            return
        name = arguments.name.encode()
        timeout_s = operations.BEFORE_FORK.timeout_s
        try:
            await self._gateway.submit(arguments.app, STORE_SHOWN_ENDPOINT, name, timeout_s)
        except ApiError as problem:
            raise Rejected(problem.detail, problem.type, limit=problem.limit) from None
