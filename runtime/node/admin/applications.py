"""The operations on API keys, and on the limits of applications."""

from __future__ import annotations

import hmac
import time
from typing import Any, Final

import msgspec

from protocol.cluster import quotas
from protocol.inputs import CreateKey, SetLimits
from protocol.report import views
from protocol.wire.records import UNSET, ApiKey, LimitKind
from runtime.common.machine import clock
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Arguments, Changed, Identity, OfApp, Rejected
from runtime.common.requests.rates import Rates
from runtime.common.sql.sets import SYSTEM_APP
from runtime.common.trust.key_ring import id_of, new_key
from runtime.node.admin import status
from runtime.node.admin.revocations import Revocations
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Page, Request, Service, handles

KEYS: Final = 10_000
"""How many valid API keys a cluster may have. Revoked and expired ones do not count. Concurrent
requests may together create a few more."""
KEYS_OF_APP: Final = KEYS // 10
"""An application can create API keys for itself only while it has fewer valid keys than this. The
same number of the cluster's :data:`KEYS` is reserved for keys that operators create."""
KEYS_A_DAY: Final = 2 * KEYS_OF_APP
"""How many keys an application may create on one node in a day. Every key leaves a row for ever, so
a loop that creates and revokes keys would otherwise fill the memory of all nodes."""
_KEYS_PAGE: Final = 5_000
_LIMITS: Final[tuple[LimitKind, ...]] = ("size", "databases", "rate")


class Applications(Service):
    """``secret`` is one that all nodes share, and that no rotation replaces."""

    def __init__(self, node: LocalNode, secret: bytes) -> None:
        self._node = node
        self._revocations = Revocations(node)
        self._secret = hmac.digest(secret, b"torpor key ids 1", "sha256")
        self._creations = Rates[str](KEYS_A_DAY / 86400, KEYS_A_DAY, KEYS)

    @handles(operations.LIST_APPS)
    def applications(self, arguments: OfApp) -> list[dict[str, Any]]:
        """List each application that has databases or limits, with its number of databases and its
        limits. A limit that is not set is None."""
        state = self._node.state
        stored = [limit for limit in state.quotas.values() if limit.kind in _LIMITS]
        limited = {limit.app for limit in stored if limit.value != UNSET}
        return [
            {"app": app, "databases": state.catalog.per_app[app]}
            | {
                f"max_{kind}": None if (value := quotas.value(state, app, kind)) == UNSET else value
                for kind in _LIMITS
            }
            for app in sorted(limited.union(state.catalog.per_app))
            if arguments.app == app or (not arguments.app and app != SYSTEM_APP)
        ]

    @handles(operations.SET_LIMITS)
    async def set_limits(self, arguments: operations.SetLimits) -> Changed:
        changed = msgspec.to_builtins(arguments)
        values: tuple[tuple[LimitKind, int], ...] = tuple(
            (kind, changed[kind]) for kind in _LIMITS if kind in changed
        )
        if not values:
            raise Rejected("nothing to change: give size, databases or rate", "bad-request")
        return Changed(
            await self._node.command(lambda number: SetLimits(0, number, arguments.app, values))
        )

    @handles(operations.LIST_KEYS)
    def keys(self, arguments: operations.ListKeys) -> Page:
        """Return a page of keys. The cursor is the id of the previous page's last key."""
        listed = [view for view in views.keys(self._node.state) if arguments.app in ("", view.app)]
        if arguments.cursor:
            ids = [view.id for view in listed]
            if arguments.cursor not in ids:
                raise Rejected(
                    "this node does not know the cursor: list again from the first page",
                    "bad-request",
                )
            del listed[: ids.index(arguments.cursor) + 1]
        page = listed[:_KEYS_PAGE]
        cursor = page[-1].id if len(page) < len(listed) else ""
        return Page([status.of(view) for view in page], cursor)

    @handles(operations.CREATE_KEY)
    async def create_key(
        self, arguments: operations.CreateKey, request: Request
    ) -> operations.NewKey:
        """Create an API key. The engine gets only the key's digest, so no recording contains its
        text. A caller never chooses the digest, because with the digest of another key it could
        change what that key may do."""
        await self._revocations.check(request.caller)
        derived_id = self._derived_id(arguments.app, request) if request.idempotency_key else ""
        valid = self._valid_keys()
        if request.caller.scope != "operator":
            self._check_own_key(request.caller, arguments.expires, valid)
        elif len(valid) >= KEYS:
            raise Rejected(f"the cluster has {KEYS} valid keys: revoke some first")
        text, digest = new_key(derived_id)
        key_id = id_of(text) or ""
        key_fields = (
            arguments.app,
            arguments.scope,
            arguments.expires,
            arguments.name,
            arguments.databases,
            arguments.row_limit,
        )
        detail = await self._node.command(
            lambda number: CreateKey(0, number, key_id, bytes.fromhex(digest), *key_fields)
        )
        request.audited |= {"id": key_id, "scope": arguments.scope}
        requested = msgspec.structs.asdict(arguments)
        return operations.NewKey(id=key_id, revoked=False, key=text, detail=detail, **requested)

    @handles(operations.CONFIRM_KEY)
    async def confirm_key(self, _arguments: Arguments, request: Request) -> Changed:
        await self._revocations.check(request.caller)
        return Changed(f"the API key {request.caller.key} is not revoked")

    def _derived_id(self, app: str, request: Request) -> str:
        """Return the id for the key of a request with an idempotency key. It is the same on all
        nodes, so that a repetition finds that key, and then this raises :class:`Rejected`. The
        secret keeps a caller from choosing an id, such as that of a key in a node's settings."""
        caller = request.caller
        subject = f"{caller.key} {caller.app} {request.idempotency_key}".encode()
        key_id = hmac.digest(self._secret, subject, "sha256").hex()[:8]
        if any(key.id == key_id and key.app == app for key in self._node.state.keys.values()):
            raise Rejected(
                f"this request has already created the key {key_id}, whose secret cannot be shown "
                "again: if you do not have it, revoke that key and create another",
                "conflict",
            )
        return key_id

    def _valid_keys(self) -> list[ApiKey]:
        now = clock.now()
        keys = self._node.state.keys.values()
        return [key for key in keys if not key.revoked and not 0 < key.expires <= now]

    def _check_own_key(self, caller: Identity, expires: int, valid: list[ApiKey]) -> None:
        """Check the limits on a key that an application creates itself: it must not have too many
        keys, and the new key must not outlive the caller's. Raises :class:`Rejected`."""
        own = [key for key in valid if key.app == caller.app]
        if len(own) >= KEYS_OF_APP or len(valid) >= KEYS - KEYS_OF_APP:
            raise Rejected(
                f"{caller.app} has {len(own)} valid keys, and only an operator can create more: "
                "revoke some, or give tokens to tenants instead"
            )
        for key in self._node.state.keys.values():
            if key.id == caller.key and key.expires and not 0 < expires <= key.expires:
                date = time.strftime("%Y-%m-%d at %H:%M:%S UTC", time.gmtime(key.expires))
                raise Rejected(
                    f"your key expires on {date}, and cannot create a key that outlives it: let "
                    "the new key expire by then",
                    "forbidden",
                )
        if not self._creations.take(caller.app, self._node.clock() / 1e6):
            raise Rejected(
                f"{caller.app} may create {KEYS_A_DAY} keys a day: retry in a minute, or give "
                "tokens to tenants instead"
            )

    @handles(operations.REVOKE_KEY)
    async def revoke_key(self, arguments: operations.RevokeKey, request: Request) -> Changed:
        """Revoke an API key. The key of another application gets the same error as a key that does
        not exist, so the caller learns nothing about it."""
        owners = {key.app for key in self._node.state.keys.values() if key.id == arguments.id}
        if request.caller.scope == "operator":
            request.audited.setdefault("app", min(owners, default=""))
        if arguments.app and owners != {arguments.app}:
            raise Rejected(f"no key {arguments.id[:64]!r} of {arguments.app} is known here")
        return Changed(await self._revocations.revoke(arguments.id))
