"""Pushes recorded runs of ``migrate`` to the tenants' migration set, and keeps that set valid."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Container
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any, Final

from attrs import asdict, frozen

from torpor import managed
from torpor.blocking_admin import COPY_S, SET_S
from torpor.django import identity
from torpor.errors import Conflict, Forbidden, Refused, TooLarge, Unavailable

type Key = tuple[str, str]
"""An application's label and a migration's name."""

_POLL_S: Final = 0.25


@frozen
class Step:
    """One recorded run of ``migrate``, which ``adds`` some migrations. It is for a tenant that has
    all of ``needs``, and none of ``adds`` and ``lacks``."""

    name: str
    needs: list[Key]
    adds: list[Key]
    lacks: list[Key]
    statements: list[str]

    @staticmethod
    def new(needs: list[Key], adds: list[Key], lacks: list[Key], statements: list[str]) -> Step:
        # After a rollback the same step may come again, and no tenant's record must list it then.
        app, migration = adds[-1]
        return Step(f"{app}.{migration}-{secrets.token_hex(4)}", needs, adds, lacks, statements)

    @staticmethod
    def stored(migration: Any) -> Step:
        keys = {name: [*map(tuple, rows)] for name, rows in json.loads(migration["source"]).items()}
        return Step(name=migration["name"], statements=migration["statements"], **keys)


class NotPushed(Exception):
    """A step cannot be pushed. The message says why."""


class StepSet:
    """The migration set for the pattern ``match``. Methods raise :class:`torpor.TorporError`."""

    def __init__(self, connection: Any, match: str) -> None:
        self._connection = connection
        self._match = match

    def push(self, step: Step) -> None:
        """Roll out a step, and return when it is released. The tenants on which it fails are left
        out. Raises :class:`NotPushed`."""
        connection = self._connection
        main = connection.address.database
        others = (main, identity.template_of(connection), f"{main}-test")
        if connection.database_of("") or any(fnmatchcase(name, self._match) for name in others):
            raise NotPushed("TORPOR_TENANTS also matches the project's own databases")
        try:
            stored = self._stored()
            if any(set(step.adds) & set(old.adds) for old in stored):
                return  # An interrupted run has pushed it.
            try:
                self._roll_out([*stored, step])
            except TooLarge:
                if not stored:
                    raise
                self._forget(stored)
                self._roll_out([step])
        except Forbidden:
            raise NotPushed("only a key of scope admin can push") from None
        except (Refused, Conflict, Unavailable) as error:
            raise NotPushed(f"the push has failed: {error}") from None

    def forget_unless_within(self, applied: Container[Key]) -> None:
        """Remove the set if it has migrations that are no longer ``applied``, since it would give
        them to each new tenant."""
        stored = self._stored()
        if not all(key in applied for step in stored for key in step.adds):
            self._forget(stored)

    def failed(self) -> set[str]:
        """Wait for the rollout, and return the databases on which it has failed. They stay behind,
        even if their rows would let it succeed by now."""
        names = set[str]()
        with suppress(Forbidden):
            while (status := self._wait(max(names, default=""))) and status.failures:
                names.update(failure.database for failure in status.failures)
        return names

    def retry(self) -> None:
        """Have the set notice which of its failed databases Django has migrated since."""
        if self.failed() and self._stored():
            self._request(managed.change("migration/resume", match=self._match, force=True))
            self._wait()

    def _stored(self) -> list[Step]:
        try:
            migrations = self._request(managed.recorded_migrations(match=self._match))
        except Forbidden:  # The key opens only some databases.
            return []
        return [
            Step.stored(migration)
            for migration in migrations
            if migration["source"].startswith("{") and not migration["is_withdrawn"]
        ]

    def _roll_out(self, steps: list[Step], *, eager: bool = False) -> None:
        files = {"django.json": json.dumps([*map(asdict, steps)], ensure_ascii=False)}
        options = {"match": self._match, "files": files, "force": True, "eager": eager}
        self._request(managed.change("migration/push", **options), COPY_S)
        self._wait()

    def _forget(self, stored: list[Step]) -> None:
        forget = managed.change("migration/forget", match=self._match)
        try:
            self._request(forget, COPY_S)
        except Conflict:  # Some tenants show steps that they have not stored yet.
            self._roll_out(stored, eager=True)
            self._request(forget, COPY_S)

    def _wait(self, cursor: str = "") -> managed.MigrationStatus | None:
        """Return the status once no rollout runs, or None if there is no set."""
        arguments = {"match": self._match, "cursor": cursor}
        call = managed.page("migration/list", managed.MigrationStatus, **arguments)
        while sets := self._request(call).items:
            if sets[0].state != "rolling":
                return sets[0]
            time.sleep(_POLL_S)
        return None

    def _request(self, call: Any, timeout: float = SET_S) -> Any:
        return self._connection.torpor.request(call, timeout)
