"""Sends the changes of many databases as webhooks, for ``torpor changes --post``.

Each database with changes has a task of its own, which reads one page, posts its batches in order,
and only then advances the cursor. After a failure, only this task backs off. So a batch that the
receiver rejects, or a database that cannot be read, does not stop the other databases.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import time
from collections import deque
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import Final

import anyio
import click
import httpx
from attrs import Factory, define

from torpor import (
    AsyncClient,
    Batch,
    Changes,
    Forbidden,
    TorporError,
    Unauthorized,
    changes,
)
from torpor.backoff import Backoff
from torpor.cli.changed_rows import about, members
from torpor.cli.output import echo, line
from torpor.cli.target import Failures, Target, failed

SECRET: Final = "TORPOR_WEBHOOK_SECRET"
_POST_S: Final = 30.0
_CONCURRENT_DATABASES: Final = 16
_FIRST_BACKOFF_S: Final = 0.5
_LONGEST_BACKOFF_S: Final = 60.0
_ATTEMPTS: Final = 4
"""Without ``--follow``, a database is left for the next run after this many consecutive failures.
Otherwise the run would never end, and so the next one would never serve the other databases."""


def signature(secret: bytes, message_id: str, timestamp: int, body: bytes) -> str:
    """Return the value of the header ``webhook-signature`` for a message, as
    https://www.standardwebhooks.com specifies it."""
    signed = hmac.digest(secret, f"{message_id}.{timestamp}.".encode() + body, "sha256")
    return f"v1,{base64.b64encode(signed).decode()}"


def send(
    where: Target,
    url: str,
    cursors: Mapping[str, str],
    advance: Callable[[Changes], None],
    *,
    forever: bool,
) -> None:
    """Post the changes of the databases that match ``where.database``.

    Args:
        where: The application, and the pattern of its databases.
        url: The receiver.
        cursors: The cursor of each database, by its name.
        advance: Called with each page that the receiver has accepted. It must update ``cursors``.
        forever: Wait for further changes, and never give up on a database.

    Raises:
        UsageError: The URL or the secret is malformed.
        Failed: The cluster rejects the key, or a database was left for the next run.
    """
    try:
        secret = base64.b64decode(os.environ.get(SECRET, "").removeprefix("whsec_"), validate=True)
    except ValueError:
        secret = b""
    if not secret or not url.startswith(("http://", "https://")):
        raise click.UsageError(f"--post needs an HTTP URL, and a secret in base64 in {SECRET}")
    sender = _Sender(where, url, secret, cursors, advance, forever=forever)
    try:
        anyio.run(sender.run)
    except TorporError as error:
        raise failed(error) from None
    sender.failures.check("the next run repeats what was not accepted")


@define
class _Sender:
    """Watches databases for changes, and posts them with one task for each database. Its first
    fields are the arguments of :func:`send`, and the others are state that the tasks share."""

    where: Target
    url: str
    secret: bytes
    cursors: Mapping[str, str]
    advance: Callable[[Changes], None]
    forever: bool
    failures: Failures = Factory(Failures)
    due: set[str] = Factory(set[str])
    """The databases that may have changes which were not read yet."""
    active: set[str] = Factory(set[str])
    """The names of the databases for which a delivery task is running."""
    permits: anyio.Semaphore = Factory(lambda: anyio.Semaphore(_CONCURRENT_DATABASES))
    """Limits how many databases are served at once. A task holds a permit while it reads and posts
    a page of changes, but not while it backs off."""

    async def run(self) -> None:
        # The watch passes a token from each response to its next request, and only the node that
        # has issued the token knows it. So the watch has a client of its own, which the failover of
        # a read does not move to another node.
        try:
            async with (
                self._client() as watcher,
                self._client() as reader,
                httpx.AsyncClient(timeout=_POST_S) as http,
                anyio.create_task_group() as tasks,
            ):
                await self._watch(
                    watcher, lambda name: tasks.start_soon(self._deliver, reader, http, name)
                )
        except BaseExceptionGroup as group:
            raise group.exceptions[0] from None

    def _client(self) -> AsyncClient:
        gateways = self.where.gateways
        return AsyncClient(self.where.app, gateways.urls, gateways.key, tls=gateways.tls)

    async def _watch(self, client: AsyncClient, start_task: Callable[[str], object]) -> None:
        """Poll for the databases that have changed, add them to :attr:`due`, and start a delivery
        task for each that has none. Without ``forever``, this polls only once."""
        match = self.where.database
        token = ""
        while self.forever or not token:
            call = changes.changed(client.app, match, token, changes.WAIT_S)
            try:
                changed = await client.request(call, changes.WAIT_S + client.timeout)
            except TorporError as error:
                if not changes.is_transient(error, forever=self.forever):
                    raise
                await anyio.sleep(changes.RETRY_S)
                continue
            names = set(changed.databases)
            if changed.all:  # A database that has a cursor and is not listed may have been dropped.
                names.update(name for name in self.cursors if fnmatchcase(name, match))
            self.due |= names
            for name in sorted(names - self.active):
                self.active.add(name)
                start_task(name)
            if changed.all and token:  # Behind a load balancer, each request may list all.
                await anyio.sleep(changes.RETRY_S)
            token = changed.token

    async def _deliver(self, client: AsyncClient, http: httpx.AsyncClient, name: str) -> None:
        """Post the changes of one database until none are left. A failed read or post is retried
        with backoff; without ``forever``, the task gives up after :data:`_ATTEMPTS` consecutive
        failures."""
        page: Changes | None = None
        unsent = deque[tuple[str, bytes]]()
        backoff = Backoff(_FIRST_BACKOFF_S, _LONGEST_BACKOFF_S)
        while page is not None or name in self.due:
            try:
                async with self.permits:
                    if page is None:
                        self.due.discard(name)
                        page = await client.next_changes(name, self.cursors.get(name))
                        # A database that was dropped before its first webhook needs no notice.
                        if page.cursor != self.cursors.get(name):
                            unsent.extend(_message(page, batch) for batch in page.batches)
                    while unsent:
                        await self._post(http, *unsent[0])
                        unsent.popleft()
                        backoff.reset()
            except Unauthorized, Forbidden:
                raise
            except (TorporError, httpx.HTTPError) as error:
                self.due.add(name)
                pause = backoff.next()
                cause = line(str(error).partition("\n")[0]) or type(error).__name__
                if backoff.failures == _ATTEMPTS and not self.forever:
                    self.failures.add(name, cause)
                    break
                echo(f"{name}: the webhook is repeated in {pause:g} s: {cause}", err=True)
                await anyio.sleep(pause)
            else:
                self.advance(page)
                if page.more:
                    self.due.add(name)
                page = None
                backoff.reset()
        self.active.remove(name)

    async def _post(self, http: httpx.AsyncClient, message_id: str, body: bytes) -> None:
        """Sign and post one webhook. Raises ``httpx.HTTPError`` unless the receiver accepts it."""
        now = int(time.time())  # noqa: TID251 (the receiver compares it with its own clock)
        headers = {
            "content-type": "application/json",
            "webhook-id": message_id,
            "webhook-timestamp": str(now),
            "webhook-signature": signature(self.secret, message_id, now, body),
        }
        response = await http.post(self.url, content=body, headers=headers)
        response.raise_for_status()


def _message(page: Changes, batch: Batch) -> tuple[str, bytes]:
    """Return the message id and the JSON body of the webhook for one batch of changes."""
    heading = about(page, batch)
    body = json.dumps(heading | {"changes": [*map(members, batch.changes)]}).encode()
    # A batch that is delivered again has the same id, so that its receiver can skip it.
    unique = json.dumps(heading).encode() if batch.position else os.urandom(16)
    return f"msg_{hashlib.sha256(unique).hexdigest()[:32]}", body
