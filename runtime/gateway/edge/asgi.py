"""Connects the gateway's requests with Starlette, for everything but SQL.

An ASGI scope and its messages cost more than SQLite takes for a point read, so requests with SQL
never pass through :func:`mount` (``specs/design/writes.md#one-data-path``).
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
"""The key under which an ASGI scope holds the request's :class:`Exchange`."""


def mount(app: ASGIApp) -> Handler:
    """Return a handler that passes each request to the ASGI application ``app``."""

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
            "app": app,  # With this key, Starlette's router raises errors instead of sending them.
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
    """Wraps one of our handlers as an ASGI application, so that a Starlette route can call it. The
    request must have reached Starlette through :func:`mount`."""

    handler: Handler

    async def __call__(self, scope: Scope, _receive: Receive, _send: Send) -> None:
        await self.handler(scope[EXCHANGE])


_ALLOWED_HEADERS: Final = (
    "Authorization",
    "X-API-Key",
    "X-Torpor-Application",
    "X-Torpor-Blocks",
    "X-Torpor-Create",
    "X-Torpor-Database-Id",
    "X-Torpor-Lock",
    "X-Torpor-Schema",
    "X-Torpor-Step-Id",
    "Content-Type",
    "Idempotency-Key",
    "X-Namespace",
)
_EXPOSED_HEADERS: Final = (
    b"access-control-expose-headers",
    b"X-Request-Id, Retry-After, WWW-Authenticate, Allow",
)
_PREFLIGHT_S: Final = 600
"""How long a browser may cache the response to a CORS preflight request."""


def with_cors(handler: Handler, origins: tuple[str, ...]) -> Handler:
    """Add CORS to a handler, so that web pages from these ``origins`` (``*`` for any) may read its
    responses. API keys are sent in headers and never in cookies, so no page can use a visitor's
    key."""
    if not origins:
        return handler
    cors = CORSMiddleware(
        Router(), origins, ("GET", "POST"), _ALLOWED_HEADERS, max_age=_PREFLIGHT_S
    )
    preflight = mount(cors)

    async def cors_handler(exchange: Exchange) -> None:
        origin = exchange.headers.get(b"origin")
        is_preflight = (
            exchange.method == "OPTIONS" and b"access-control-request-method" in exchange.headers
        )
        if origin is not None and is_preflight:
            await preflight(exchange)
            return
        exchange.response_headers = ((b"vary", b"Origin"),)
        if origin is not None and cors.is_allowed_origin(origin.decode("latin-1")):
            allowed = b"*" if cors.allow_all_origins else origin
            exchange.response_headers += (
                (b"access-control-allow-origin", allowed),
                _EXPOSED_HEADERS,
            )
        await handler(exchange)

    return cors_handler
