"""The endpoints that issue and revoke the tokens of one database (R90).

A token is signed, not stored. The other nodes only confirm that the key which issues it is not
revoked. Neither call wakes its database. :mod:`runtime.common.trust.tokens` has the format, and
:mod:`protocol.cluster.tokens` the revocation.
"""

from __future__ import annotations

from typing import Final

import msgspec
import orjson
from attrs import frozen

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.operations.admin import CONFIRM_KEY
from runtime.common.requests.calls import Call, checked
from runtime.common.requests.problems import ApiError
from runtime.common.trust.tokens import BY_TOKEN
from runtime.gateway.api import bodies
from runtime.gateway.api.endpoint import DIRECTORY, Bounds, Endpoint
from runtime.gateway.callers.authentication import Callers
from runtime.gateway.routing.queues import Queues
from torpor import units

MAX_LIFETIME_S: Final = 100 * 365 * 86400.0


@frozen
class TokenEndpoints:
    """The endpoints ``create-token`` and ``revoke-tokens``, which issue and revoke tokens that open
    a single database."""

    config: WorkerConfig
    queues: Queues
    callers: Callers

    def table(self) -> tuple[Endpoint, ...]:
        bounds = Bounds(self.config.query_timeout_s, self.config.body_bytes)
        example = {"database": "docs-example"}
        return (
            Endpoint(
                "create-token",
                ("POST",),
                "admin",
                self._create,
                bounds,
                bodies.CreateToken,
                bodies.CreatedToken,
                problems=(*DIRECTORY, "unavailable"),
                summary="Issue a token for one database",
                example=example | {"scope": "read", "expires_in": "1h"},
            ),
            Endpoint(
                "revoke-tokens",
                ("POST",),
                "admin",
                self._revoke,
                bounds,
                bodies.Named,
                bodies.Success,
                problems=DIRECTORY,
                summary="Revoke all tokens of a database",
                example=example,
            ),
        )

    async def _create(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.CreateToken)
        expires_in = body.expires_in
        lifetime_s = units.seconds(expires_in) if isinstance(expires_in, str) else expires_in
        if lifetime_s is None and expires_in is not None:
            detail = "expires_in must be a number of seconds, or a duration such as 15m or 30d"
            raise ApiError("bad-request", detail)
        name = checked(call, body.database)
        limit = {"row_limit": body.row_limit} if body.row_limit else {}
        call.audit("token create", name=name, scope=body.scope, expires_in=lifetime_s, **limit)
        if body.row_limit and body.scope != "write":
            raise ApiError("bad-request", "a row limit needs the scope write")
        # A token that could issue tokens could outlive its own expiry.
        if call.caller.key_id == BY_TOKEN:
            raise ApiError(
                "forbidden", "a token cannot issue tokens: use an API key of scope admin"
            )
        if lifetime_s is not None and not 1 <= lifetime_s <= MAX_LIFETIME_S:
            raise ApiError(
                "bad-request",
                "expires_in must be between 1 s and 100 years: leave it out for a token that "
                "never expires",
            )
        await self.queues.operate(CONFIRM_KEY, call, b"{}")
        database = await self.queues.describe_for(call, name)
        call.caller.check()
        issued = self.callers.tokens.issue(
            call.app, name, database, body.scope, lifetime_s, body.row_limit
        )
        return msgspec.json.encode(bodies.CreatedToken(*issued))

    async def _revoke(self, call: Call) -> bytes:
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        call.audit("token revoke", name=name)
        database = await self.queues.describe_for(call, name)
        call.caller.check()
        await self.queues.revoke_tokens(database.incarnation, call.deadline)
        return orjson.dumps({"success": True})
