"""Identifies the database, or the pattern of databases, on which a command works, and connects to
it through a gateway. The options and error handling that such commands share are here too."""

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
from torpor.cli.hints import with_commands
from torpor.cli.output import echo, line
from torpor.cli.remote import Gateways

LATE_S: Final = 600.0
"""The timeout in seconds for a request that may have to copy a whole database."""
_POSITION: Final = re.compile(r"[0-9]{1,9}\.[0-9]+")
_DATE: Final = re.compile(r"[0-9]{4}-")


@frozen
class Target:
    """The database on which a command works, with its application and the gateways through which it
    is reached. With ``--match``, ``database`` is a pattern of names."""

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
        """Yield a connected client of the application. A ``TorporError`` within the block is raised
        as :class:`Failed`, which ends the command."""
        try:
            with self.client() as client:
                yield client
        except NoSuchDatabase as error:
            raise Failed(f"{error}; if it was dropped, see torpor undrop") from None
        except TorporError as error:
            raise failed(error) from None

    def doing(self) -> str:
        """Return a description of the current step of the database's import, fork or restore, for a
        progress bar. Raises :class:`Failed`."""
        return self.gateways.request("progress", {"app": self.app, "name": self.database})["doing"]

    def matching(self, client: Client) -> list[str]:
        """Return the names of the application's databases that match the pattern in
        :attr:`database`. Raises :class:`Failed` if none matches."""
        listed = client.list(prefix=self.database.partition("*")[0])
        if not (names := [name for name in listed if fnmatchcase(name, self.database)]):
            raise Failed(f"no database matches {self.app}/{self.database}")
        return names


class Failures:
    """Counts the databases for which a command on many databases has failed. Each failure is
    printed to standard error when it is added."""

    def __init__(self) -> None:
        self._count = 0

    def __bool__(self) -> bool:
        return self._count > 0

    def add(self, name: str, error: str) -> None:
        self._count += 1
        echo(f"{name}: {line(with_commands(error))}", err=True)

    @contextmanager
    def of(self, name: str) -> Generator[None]:
        """Record an error within the block as a failure of the database ``name``, and suppress it.
        An error that would affect all databases, such as a rejected key or an unreachable cluster,
        is raised instead."""
        try:
            yield
        except Unauthorized, Forbidden, Unreachable, Unusable:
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
    """Return a decorator that adds the option ``--at``, whose help text begins with ``meaning``. A
    time without a zone is taken as this machine's local time."""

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
    """Parse ``APP/NAME``, and return that database on the command's cluster. Only the syntax of the
    names is checked. Raises :class:`Failed` and UsageError."""
    app, slash, name = database.partition("/")
    if not (app and slash and name):
        raise click.UsageError(f"{database!r} is not APP/NAME, as torpor databases shows them")
    for kind, part in (("application", app), ("database", name)):
        if not NAME.fullmatch(part):
            raise Failed(f"the {kind} name {part[:64]!r} is not valid: {NAME_RULE}")
    return Target(app, name, admin.gateways)


def pattern_target(pattern: str, admin: Admin) -> Target:
    """Parse ``APP/PATTERN``, in which ``*`` stands for any characters. Returns a :class:`Target`
    whose ``database`` is the pattern, and raises as :func:`target` does."""
    checked = target(pattern.replace("*", "x"), admin)
    return evolve(checked, database=pattern.partition("/")[2])


def cluster_time(reported: float | None) -> float:
    """Return ``reported``, the cluster's Unix time from ``whoami``, or raise :class:`Failed` if it
    is None because the cluster has no confirmed time. Durations count from that time, because this
    machine's clock may be wrong (``specs/design/cluster.md#time``)."""
    if reported is None:
        raise Failed("no majority of the nodes' clocks confirms the time; see torpor status")
    return reported


def same_for_all(where: Target, at: str | None) -> str | None:
    """Convert the value of ``--at`` for a command on many databases. A duration such as ``10m``
    becomes an absolute time, so that all databases get the same point however long the command
    takes. Raises UsageError for a position, which is valid in only one database."""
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
