"""Connects the gateway's requests with Starlette, for everything but SQL.

An ASGI scope and its messages cost more than SQLite takes for a point read, so requests with SQL
never pass through :func:`mount` (``specs/design/gateway.md#one-data-path``).
"""

from __future__ import annotations

from typing import Final

from attrs import frozen
from starlette.middleware.cors import CORSMiddleware
from starlette.routing import Router
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from runtime.common.requests.problems import ApiError
from runtime.gateway.edge.exchange import Exchange, Handler

EXCHANGE: Final = "torpor.exchange"
"""The key of the :class:`Exchange` in a scope."""


def mount(app: ASGIApp) -> Handler:
    """A handler that passes its request to an ASGI application."""

    async def handler(exchange: Exchange) -> None:
        is_read = False

        async def receive() -> Message:
            nonlocal is_read
            try:
                if not is_read:
                    body = await exchange.read()
                    is_read = not exchange.more_body
                    return {"type": "http.request", "body": body, "more_body": not is_read}
                await exchange.until_disconnected()
            except ApiError:
                pass
            return {"type": "http.disconnect"}

        async def send(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = {name.lower(): value for name, value in message.get("headers", ())}
                length = headers.pop(b"content-length", None)
                exchange.begin(message["status"], "", (*headers.items(),), length and int(length))
            else:
                await exchange.write(message.get("body", b""), last=not message.get("more_body"))

        scope = {
            "type": "http",
            "app": app,  # with this, a router raises its errors instead of sending them
            "method": exchange.method,
            "path": exchange.path,
            "query_string": exchange.query,
            "headers": [*exchange.headers.items()],
            EXCHANGE: exchange,
        }
        await app(scope, receive, send)

    return handler


@frozen
class Mounted:
    """A handler as the ASGI application of a route, below :func:`mount`."""

    handler: Handler

    async def __call__(self, scope: Scope, _receive: Receive, _send: Send) -> None:
        await self.handler(scope[EXCHANGE])


_TAKES: Final = (
    "Authorization",
    "X-API-Key",
    "X-Torpor-Application",
    "X-Torpor-Create",
    "X-Torpor-Schema",
    "Content-Type",
    "Idempotency-Key",
    "X-Namespace",
)
_SHOWS: Final = (
    b"access-control-expose-headers",
    b"X-Request-Id, Retry-After, WWW-Authenticate, Allow",
)
_PREFLIGHT_S: Final = 600
"""How long a browser may remember what is allowed."""


def with_cors(handler: Handler, origins: tuple[str, ...]) -> Handler:
    """Wrap a handler so that pages of these ``origins`` (``*``: any) may read its responses. Keys
    are sent in headers, never in cookies, so no page can use a visitor's key."""
    if not origins:
        return handler
    cors = CORSMiddleware(Router(), origins, ("GET", "POST"), _TAKES, max_age=_PREFLIGHT_S)
    preflight = mount(cors)

    async def cors_handler(exchange: Exchange) -> None:
        origin = exchange.headers.get(b"origin")
        asks = exchange.method == "OPTIONS" and b"access-control-request-method" in exchange.headers
        if origin is not None and asks:
            await preflight(exchange)
            return
        exchange.response_headers = ((b"vary", b"Origin"),)
        if origin is not None and cors.is_allowed_origin(origin.decode("latin-1")):
            allowed = b"*" if cors.allow_all_origins else origin
            exchange.response_headers += ((b"access-control-allow-origin", allowed), _SHOWS)
        await handler(exchange)

    return cors_handler
