"""The endpoint ``/v1/database/revert``, which undoes one request as an ordinary write.

The gateway's own node finds the request's effect in history (:mod:`runtime.changes.feed`), and the
database's writer applies its inverse (:mod:`runtime.sql.session.revert`).
"""

from __future__ import annotations

import msgspec
import orjson

from runtime.changes import operations
from runtime.gateway.api import bodies, statements
from runtime.gateway.api.handlers import Handlers
from runtime.requests.calls import Call, checked
from runtime.sql import lexer
from runtime.sql.messages import Request, Statement


async def revert(sql: Handlers, call: Call) -> bytes:
    """Revert a request, or only check that no later write is in the way. Raises
    :class:`ApiError`."""
    body = bodies.decode(call.body, bodies.Revert)
    name, management = checked(call, body.database), sql.past.management
    which = operations.OneWrite(name, body.position, body.request)
    found = await management.on_database(operations.REVERTIBLE, call, which)
    recorded = msgspec.json.decode(found, type=operations.Recorded)

    verb = lexer.CHECK_REVERT if body.dry_run else lexer.REVERT
    title = f"-- revert {body.position}, request {recorded.request}"
    request = Request([Statement(title, verb, [], 0)], wake=False, database=name)
    if call.idempotency_key and not body.dry_run:
        # The digest leaves out the arguments, since later writes change them.
        request.key, request.digest = call.idempotency_key, statements.digest_of(call, request)
    arguments = [recorded.effect, recorded.reused]
    request = msgspec.structs.replace(request, statements=[Statement(title, verb, arguments, 0)])
    if not body.dry_run:
        call.audit("revert", name=name, position=body.position, request=recorded.request)
    outcome = await sql.executor.execute(msgspec.structs.replace(call, creates=False), request)
    statements.check(request.statements, outcome)
    rows = orjson.loads(outcome.results[0].json())["rows_affected"]
    return msgspec.json.encode(bodies.Reverted(recorded.request, rows, outcome.repeated))
