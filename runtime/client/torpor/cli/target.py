"""The database, or the pattern of databases, on which a command works through a gateway."""

from __future__ import annotations

import re
from collections.abc import Generator
from contextlib import contextmanager, suppress
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Any, Final

import click
from attrs import evolve, frozen

from torpor import (
    Client,
    Database,
    Forbidden,
    NoSuchDatabase,
    TorporError,
    Unauthorized,
    Unreachable,
    units,
)
from torpor.calls import NAME, NAME_RULE
from torpor.cli.admin import Admin
from torpor.cli.errors import Failed, Unusable
from torpor.cli.output import echo, line
from torpor.cli.remote import Gateways

LATE_S: Final = 600.0
"""The time limit for a request that may copy a whole database."""
_POSITION: Final = re.compile(r"[0-9]{1,9}\.[0-9]+")
_DATE: Final = re.compile(r"[0-9]{4}-")


@frozen
class Target:
    """A database of an application, and the gateways that lead to it."""

    app: str
    database: str
    gateways: Gateways

    def client(self, timeout: float = 40.0) -> Client:
        """Return a client of the application, with a ``timeout`` in seconds. Raises
        :class:`Unusable` if the client rejects its arguments."""
        return self.gateways.client(self.app, timeout=timeout)

    @contextmanager
    def opened(self) -> Generator[Database]:
        """Yield a handle to the database. A ``TorporError`` within the block is raised as
        :class:`Failed`, which ends the command."""
        with self.connected() as client:
            yield client.database(self.database)

    @contextmanager
    def connected(self) -> Generator[Client]:
        """Yield a client of the application, with errors as in :meth:`opened`."""
        try:
            with self.client() as client:
                yield client
        except NoSuchDatabase as error:
            raise Failed(f"{error}; if it was dropped, see torpor undrop") from None
        except TorporError as error:
            raise failed(error) from None

    def doing(self) -> str:
        """Return the present step of the database's import, fork or restore. Raises
        :class:`Failed`."""
        return self.gateways.request("progress", {"app": self.app, "name": self.database})["doing"]

    def matching(self, client: Client) -> list[str]:
        """Return the names for which ``database`` is a pattern. Raises :class:`Failed` if there is
        none."""
        listed = client.list(prefix=self.database.partition("*")[0])
        if not (names := [name for name in listed if fnmatchcase(name, self.database)]):
            raise Failed(f"no database matches {self.app}/{self.database}")
        return names


class Failures:
    """The databases for which a command with ``--match`` has failed. Each is named at once."""

    def __init__(self) -> None:
        self._count = 0

    def __bool__(self) -> bool:
        return self._count > 0

    def add(self, name: str, error: str) -> None:
        self._count += 1
        echo(f"{name}: {line(error)}", err=True)

    @contextmanager
    def of(self, name: str) -> Generator[None]:
        """Count an error within the block as a failure of this database, and go on."""
        try:
            yield
        except (Unauthorized, Forbidden, Unreachable, Unusable):
            raise
        except (TorporError, Failed) as error:
            self.add(name, str(error))

    def check(self, advice: str = "") -> None:
        """Raise :class:`Failed` if any database has failed."""
        if self._count:
            databases = "1 database has" if self._count == 1 else f"{self._count} databases have"
            raise Failed("; ".join(filter(None, (f"{databases} failed", advice))))


match_option = click.option(
    "--match",
    metavar="APP/PATTERN",
    help="All databases whose names match, with * for any characters, in place of APP/NAME.",
)


row_limit_option: Final = click.option(
    "--row-limit",
    type=click.IntRange(1, 2**31 - 1),
    metavar="N",
    help="A transaction may change at most N rows, and may not change the schema.",
)


def at_option(meaning: str) -> Any:
    """The option ``--at``. A time without a zone is the local time of this machine."""

    def zoned(_context: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
        # An empty text, such as a shell variable that is not set, must not mean the present.
        if text == "":
            raise click.BadParameter("it is empty")
        if text and _DATE.match(text):
            with suppress(ValueError, OverflowError):
                return datetime.fromisoformat(text).astimezone().isoformat()
        return text

    forms = "a position, a duration ago such as 10m, a time, or a bookmark"
    return click.option("--at", metavar="POINT", callback=zoned, help=f"{meaning}: {forms}.")


def target(database: str, admin: Admin) -> Target:
    """Return the database ``APP/NAME`` of the command's cluster. Raises :class:`Failed` and
    UsageError."""
    app, slash, name = database.partition("/")
    if not (app and slash and name):
        raise click.UsageError(f"{database!r} is not APP/NAME, as torpor databases shows them")
    for kind, part in (("application", app), ("database", name)):
        if not NAME.fullmatch(part):
            raise Failed(f"the {kind} name {part[:64]!r} is not valid: {NAME_RULE}")
    return Target(app, name, admin.gateways)


def pattern_target(pattern: str, admin: Admin) -> Target:
    """Like :func:`target`, for ``APP/PATTERN``. The result's ``database`` is the pattern."""
    checked = target(pattern.replace("*", "x"), admin)
    return evolve(checked, database=pattern.partition("/")[2])


def cluster_time(reported: float | None) -> float:
    """Return the time that ``whoami`` has reported. Durations count from it, because this machine's
    clock may be wrong (``specs/design/cluster.md#time``). Raises :class:`Failed` if the cluster has
    no time."""
    if reported is None:
        raise Failed("no majority of the nodes' clocks confirms the time; see torpor status")
    return reported


def same_for_all(where: Target, at: str | None) -> str | None:
    """Return a point that means the same in many databases, and for as long as they take. A
    duration becomes a time. Raises UsageError for a position."""
    if at is not None and _POSITION.fullmatch(at):
        raise click.UsageError(
            "a position belongs to one database: with --match, give a time or a bookmark"
        )
    if at is not None and not at[:10].isdecimal() and (ago := units.seconds(at)) is not None:
        from torpor import managed

        with where.connected() as client:
            now = cluster_time(client.request(managed.get("whoami", managed.Identity)).time)
        return datetime.fromtimestamp(max(0, now - ago)).astimezone().isoformat()
    return at


def one_or_many(database: str | None, match: str | None) -> None:
    """Raise UsageError unless exactly one of ``APP/NAME`` and ``--match`` is given."""
    if (database is None) == (match is None):
        raise click.UsageError("give either APP/NAME or --match")


def failed(error: TorporError) -> Failed:
    """Convert a client's error into the exception that ends the command with the right exit
    code."""
    kind = Unusable if isinstance(error, Unreachable | Unauthorized | Forbidden) else Failed
    return kind(line(str(error)))
