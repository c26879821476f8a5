"""What a key of a smaller scope may do. No worker: the endpoint decides before it reads
anything."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from protocol.wire.records import SCOPES
from runtime.gateway.api.endpoint import CALLER, REQUEST
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.api.routes import endpoints_of
from runtime.gateway.calls import Caller
from runtime.gateway.problems import ApiError
from runtime.gateway.worker_config import WorkerConfig

NEEDS = {
    "query": "read",
    "sql": "read",
    "create": "write",
    "schema": "read",
    "list": "read",
    "info": "read",
    "export": "read",
    "exec": "write",
    "transaction": "read",
    "settings": "read",
    "create-table": "write",
    "drop-table": "write",
    "import": "admin",
    "drop": "admin",
}


def test_R36_each_endpoint_needs_its_scope_and_each_scope_implies_the_smaller_ones() -> None:
    nothing: Any = None
    exports: Any = type("Exports", (), {"run": None})
    table = endpoints_of(Handlers(WorkerConfig({}), *[nothing] * 5, exports, *[nothing] * 3))
    assert {each.path: each.scope for each in table} == NEEDS
    assert [[have for have in SCOPES if Caller("app", have).may(need)] for need in SCOPES] == [
        ["read", "write", "admin"],
        ["write", "admin"],
        ["admin"],
    ]

    async def receive() -> Any:
        pytest.fail("it read the body of a request that may not be")

    async def refused(path: str, scope: str) -> ApiError:
        endpoint = next(each for each in table if each.path == path)
        request = {
            "path": f"/v1/database/{path}",
            "method": "POST",
            CALLER: Caller("app", scope),
            REQUEST: "id",
        }
        with pytest.raises(ApiError) as raised:
            await endpoint(request, receive, cast("Any", None))
        return raised.value

    for path, need in NEEDS.items():
        for scope in SCOPES[: SCOPES.index(need)]:
            problem = asyncio.run(refused(path, scope))
            assert (problem.type, problem.status) == ("forbidden", 403)
            assert need in problem.detail
