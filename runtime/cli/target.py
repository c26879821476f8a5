"""Finds out which database, gateway and key a command uses.

A key is read from a place that other users cannot see: the environment, or a file that only its
owner can read. It is never shown, and is only sent to the gateway that was named. The key of
a profile or of the local node goes only to its own gateway.
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Generator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Final, TypeVar

import click
from attrs import field, frozen

from protocol.ids import DatabaseName, InvalidName
from runtime.admin import rpc
from runtime.cli import profiles
from runtime.cli.admin import Admin
from runtime.cli.remote import trusting
from torpor import (
    Client,
    Database,
    Forbidden,
    NoSuchDatabase,
    TorporError,
    Unauthorized,
    Unreachable,
)

F = TypeVar("F")
LATE_S: Final = 600.0
"""The time limit for a request that may copy a whole database."""
_DATE: Final = re.compile(r"[0-9]{4}-")


class Failed(click.ClickException):
    """The gateway refused. The command prints one line, and its exit code is 1."""

    exit_code = 1


class GatewayUnreachable(Failed):
    """No gateway is reachable, or it rejects this key. The command prints one line, and its exit
    code is 2."""

    exit_code = 2


@frozen
class Target:
    """A database of an application, and the gateway that leads to it."""

    app: str
    database: str
    url: str
    key: str = field(repr=False)
    tls: ssl.SSLContext | None = None
    """The TLS context for an https address. With None, the system's certificates are trusted."""

    @property
    def internal(self) -> str:
        return DatabaseName(self.app, self.database).internal

    def client(self, timeout: float = 40.0) -> Client:
        """Return a client for the gateway, with a ``timeout`` in seconds. Raises :class:`Failed` if
        the client rejects its arguments."""
        try:
            return Client(self.app, [self.url], self.key, timeout=timeout, tls=self.tls)
        except ValueError as error:
            raise GatewayUnreachable(str(error)) from None

    @contextmanager
    def opened(self) -> Generator[Database]:
        """Yield a handle to the database. A ``TorporError`` within the block is raised as
        :class:`Failed`, which ends the command."""
        try:
            with self.client() as client:
                yield client.database(self.database)
        except NoSuchDatabase as error:
            raise Failed(f"{error}; if it was dropped, see torpor undrop") from None
        except TorporError as error:
            raise failed(error) from None


def options(command: Any) -> Any:
    """Add the options that :func:`target` needs."""
    url = click.option(
        "--url",
        envvar="TORPOR_URL",
        help="A gateway, http://host:port; else that of the local node or the profile.",
    )
    key = click.option(
        "--key",
        envvar="TORPOR_KEY",
        help="The API key. Better in the environment: TORPOR_KEY. A node or profile needs none.",
    )
    path = click.option(
        "--key-file",
        type=click.Path(path_type=Path),
        help="A file of yours alone that holds nothing but the key.",
    )
    return url(key(path(command)))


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


def target(
    database: str, admin: Admin, url: str | None, key: str | None, key_file: Path | None
) -> Target:
    """Resolve ``APP/NAME`` and the connection options into a :class:`Target`. Raises
    :class:`Failed` and UsageError."""
    app, slash, name = database.partition("/")
    if not (app and slash and name):
        raise click.UsageError(f"{database!r} is not APP/NAME, as torpor databases shows them")
    try:
        DatabaseName(app, name)
    except InvalidName as error:
        raise Failed(str(error)) from None
    return Target(app, name, *gateway(admin, url, key, key_file))


def gateway(
    admin: Admin, url: str | None, key: str | None, key_file: Path | None
) -> tuple[str, str, ssl.SSLContext | None]:
    """The URL, key and TLS context for these options. Raises ClickException."""
    # With a profile, ignore the environment's values, which may describe another cluster.
    if admin.profile:
        url = None if url == os.environ.get("TORPOR_URL") else url
        key = None if key == os.environ.get("TORPOR_KEY") else key
    if key_file is not None:
        key = profiles.read_private(key_file)
    if remote := profiles.at(url, key) if url else admin.remote:
        if not (key := key or remote.key):
            raise GatewayUnreachable("no key: set TORPOR_KEY, give --key-file, or use torpor login")
        return remote.url, key, trusting(remote.ca)
    try:
        local = rpc.request(admin.data_dir, "gateway")
    except (rpc.Rejected, rpc.Unreachable) as error:
        raise GatewayUnreachable(f"{error}; or name a gateway: --url http://host:port") from None
    tls = trusting(local["certificate"])
    if tls is not None:
        # The certificate is for the gateway's public name, not for its address on this machine. So
        # exactly the one that the node has reported is trusted, under any name.
        tls.check_hostname = False
        tls.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
    return local["url"], key or local["key"], tls


def failed(error: TorporError) -> Failed:
    """Convert a client's error into the exception that ends the command with the right exit
    code."""
    kind = (
        GatewayUnreachable if isinstance(error, Unreachable | Unauthorized | Forbidden) else Failed
    )
    return kind(str(error))
