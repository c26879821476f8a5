"""Patches Celery so that a job runs in the tenant that enqueued it, as ``jobs`` describes.

Celery's signals cannot do this. It ignores their receivers' errors, so a job whose tenant cannot be
read or entered would run in the database in ``NAME``.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportAttributeAccessIssue=false, reportArgumentType=false

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final

from celery import Celery
from celery.app.task import Context, Task
from celery.app.trace import trace_ok_t
from celery.backends.base import Backend
from django.db import OperationalError

from torpor.django import jobs, scope
from torpor.django.jobs import ORIGIN
from torpor.django.patching import wrap

_logger: Final = logging.getLogger("torpor.django")


def install() -> None:
    wrap(Celery, "send_task", _send)
    # A worker keeps a function in `__trace__` that runs the task with its handlers and signals,
    # and sends its retry or the rest of its chain.
    Task.__trace__ = property(_tracer, lambda task, trace: vars(task).update(__trace__=trace))
    # If a job is killed or revoked, the worker's main process calls its error callbacks.
    wrap(Backend, "mark_as_failure", _mark)
    wrap(Backend, "mark_as_revoked", _mark)


def _send(send: Any, /, *args: Any, **options: Any) -> Any:
    headers = dict(options.get("headers") or {})
    # A retry keeps its origin, even if the job has entered another tenant.
    if not (options.get("retries") and ORIGIN in headers):
        headers[ORIGIN] = jobs.current_origin()
    return send(*args, **options | {"headers": headers})


@contextmanager
def _tenant_of(request: Any) -> Generator[OperationalError | None]:
    """Enter a job's tenant. If that fails, yield the error, and let the block reach no database."""
    origin = request.get(ORIGIN) or (request.get("headers") or {}).get(ORIGIN)
    failure = None
    with ExitStack() as blocks:
        if origin:
            blocks.enter_context(jobs.entered(origin))
            try:
                jobs.verify(origin)
            except OperationalError as error:
                failure = error
                blocks.enter_context(scope.without_database(origin))
        yield failure


def _tracer(task: Any) -> Any:
    trace = vars(task).get("__trace__")
    return trace and partial(_trace, trace, task)


def _trace(trace: Any, task: Any, task_id: str, args: Any, kwargs: Any, request: Any = None) -> Any:
    with _tenant_of(request or {}) as failure:
        if failure is None:
            return trace(task_id, args, kwargs, request)
        _logger.error("Task %s[%s] was not run: %s", task.name, task_id, failure)
        task.backend.mark_as_failure(
            task_id, failure, request=Context(request), call_errbacks=False
        )
        return trace_ok_t(None, None, 0.0, repr(failure))


def _mark(mark: Any, /, *args: Any, **options: Any) -> Any:
    with _tenant_of(options.get("request") or {}):
        return mark(*args, **options)
