"""Chooses the tenant of each request."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponseNotFound
from django.utils.module_loading import import_string

from torpor.django.scope import remember_identity, tenant
from torpor.django.tenants import identity_for_page


class TenantMiddleware:
    """Runs the rest of a request in a :func:`tenant`. Put it before all middleware that queries.

    The setting ``TORPOR_TENANT_OF_REQUEST`` is the dotted path of a function that gets the request.
    It returns the tenant's name, or None for the database in ``NAME``. If there is no such tenant,
    the response is a 404, and nothing is created."""

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Any) -> None:
        if not (path := getattr(settings, "TORPOR_TENANT_OF_REQUEST", "")):
            raise ImproperlyConfigured("set TORPOR_TENANT_OF_REQUEST to the path of a function")
        self._tenant_of = import_string(path)
        self._get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)

    def __call__(self, request: Any) -> Any:
        if self._is_async:
            return self._call_async(request)
        name = self._tenant_of(request)
        if name is None:
            return self._get_response(request)
        try:
            identity = identity_for_page(name)
        except LookupError:
            return _not_found()
        with tenant(name):
            remember_identity(identity)
            return _keep_context(self._get_response(request))

    async def _call_async(self, request: Any) -> Any:
        name = await sync_to_async(self._tenant_of)(request)
        if name is None:
            return await self._get_response(request)
        try:
            identity = await sync_to_async(identity_for_page)(name)
        except LookupError:
            return _not_found()
        with tenant(name):
            remember_identity(identity)
            return _keep_context(await self._get_response(request))


def _not_found() -> HttpResponseNotFound:
    """Return a plain 404 response for an unknown tenant. Django's own 404 page is not used, because
    its template may query a tenant's database."""
    return HttpResponseNotFound("There is no such tenant.\n", content_type="text/plain")


def _keep_context(response: Any) -> Any:
    """Make a streaming response produce its content in the current tenant. The server reads and
    closes the response after the middleware has returned, so its queries would otherwise run
    outside the tenant."""
    if response.streaming and getattr(response, "file_to_stream", None) is None:
        context = copy_context()
        if response.is_async:
            response.streaming_content = _chunks_async(context, response._iterator)
        else:
            response.streaming_content = _chunks(context, response.streaming_content)
        response.close = partial(context.run, response.close)
    return response


def _chunks(context: Context, content: Iterator[bytes]) -> Iterator[bytes]:
    while (chunk := context.run(next, content, None)) is not None:
        yield chunk


async def _chunks_async(context: Context, content: Any) -> AsyncIterator[Any]:
    async def next_chunk() -> Any:
        return await anext(content, None)

    try:
        while (chunk := await asyncio.create_task(next_chunk(), context=context)) is not None:
            yield chunk
    finally:
        if hasattr(content, "aclose"):
            await asyncio.create_task(content.aclose(), context=context)
