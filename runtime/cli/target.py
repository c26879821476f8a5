"""Finds out which database, gateway and key a command uses.

A key is read from a place that other users cannot see: the environment, or a file that only its
owner can read. It is never shown, and is only sent to the gateway that was named.
"""

from __future__ import annotations

import stat
from pathlib import Path
from typing import Any, Final, TypeVar

import click
from attrs import frozen

from protocol.ids import DatabaseName, InvalidName
from runtime.node import rpc
from torpor import Client, Forbidden, TorporError, Unauthorized, Unreachable

F = TypeVar("F")
LATE_S: Final = 600.0
"""The time limit for one step of an import."""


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
    key: str

    @property
    def internal(self) -> str:
        return DatabaseName(self.app, self.database).internal

    def client(self, timeout: float = 40.0) -> Client:
        """Raises :class:`Failed`."""
        try:
            return Client(self.app, [self.url], self.key, timeout=timeout)
        except ValueError as error:
            raise GatewayUnreachable(str(error)) from None


def options(command: Any) -> Any:
    """Add the options that :func:`target` needs."""
    url = click.option(
        "--url",
        envvar="TORPOR_URL",
        help="A gateway, http://host:port; else the one of the local node.",
    )
    key = click.option(
        "--key", envvar="TORPOR_KEY", help="The API key. Better in the environment: TORPOR_KEY."
    )
    path = click.option(
        "--key-file",
        type=click.Path(path_type=Path),
        help="A file of yours alone that holds nothing but the key.",
    )
    return url(key(path(command)))


def target(
    database: str, data_dir: Path, url: str | None, key: str | None, key_file: Path | None
) -> Target:
    """Put the options together. Raises :class:`Failed` and UsageError."""
    app, slash, name = database.partition("/")
    if not (app and slash and name):
        raise click.UsageError(f"{database!r} is not APP/NAME, as torpor databases shows them")
    try:
        DatabaseName(app, name)
    except InvalidName as error:
        raise Failed(str(error)) from None
    if key_file is not None:
        key = _read(key_file)
    if not key:
        raise GatewayUnreachable("no key: set TORPOR_KEY, or give --key-file")
    return Target(app, name, url or _local(data_dir), key)


def _read(path: Path) -> str:
    try:
        if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise GatewayUnreachable(f"{path} may be read by others: chmod 600 {path}")
        return path.read_text("utf-8").strip()
    except OSError as error:
        raise GatewayUnreachable(f"{path}: {error.strerror}") from None


def _local(data_dir: Path) -> str:
    try:
        return rpc.request(data_dir, "status")["gateway"]
    except (rpc.Rejected, rpc.Unreachable) as error:
        raise GatewayUnreachable(f"{error}; or name a gateway: --url http://host:port") from None


def failed(error: TorporError) -> Failed:
    """The message for the user when a call has failed."""
    kind = (
        GatewayUnreachable if isinstance(error, Unreachable | Unauthorized | Forbidden) else Failed
    )
    return kind(str(error))
