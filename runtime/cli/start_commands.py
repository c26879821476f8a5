"""The commands that run nodes: ``torpor up``, ``init``, ``join`` and ``start``."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NoReturn

import click

from runtime.common.machine.loading import same_release
from runtime.common.machine.system import require_linux
from torpor.cli.admin import Admin, pass_admin
from torpor.cli.errors import Unusable
from torpor.cli.output import echo
from torpor.cli.progress import progress
from torpor.cli.resolver import HOME, Options


@click.command()
@click.option(
    "--nodes",
    type=click.IntRange(1, 9),
    help="How many nodes. Databases get 1, 3 or 5 replicas: the most that fit. Default: 1.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"The directory that keeps the data. Default: {HOME}",
)
@click.option("--fresh", is_flag=True, help="Use a temporary directory, and delete it on exit.")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="The gateway's address for this run, such as 0.0.0.0:8080 in a container. It has no TLS.",
)
@click.option(
    "--unconfined",
    is_flag=True,
    help="Run without seccomp and Landlock, if an emulator rejects them. Only for SQL that you "
    "trust.",
)
@pass_admin
def up(
    admin: Admin,
    nodes: int | None,
    directory: Path | None,
    listen: str | None,
    *,
    fresh: bool,
    unconfined: bool,
) -> None:
    """Run Torpor on this machine until Ctrl-C. The data is kept for the next run.

    The command creates an API key and prints it. To choose the key of this run yourself, set
    TORPOR_KEY. With --json it prints one line once it serves, which has the url, the key and the
    app."""
    require_linux()
    # These imports are deferred, because the event loop takes time to load and the other commands
    # do not need it.
    from runtime.cli import up
    from runtime.cli.spawned.node import NodeDidNotStart

    if fresh and directory is not None:
        raise click.UsageError("--fresh makes a directory of its own: leave out --dir")
    key = admin.options.given_key() or os.environ.pop("TORPOR_KEY", "")
    if not re.fullmatch(r"[A-Za-z0-9_+/=-]*", key):
        raise click.UsageError("the key may have only letters, digits, and any of _-+/=")
    run_options = up.Options(nodes, listen, key, as_json=admin.as_json, unconfined=unconfined)
    try:
        up.run(None if fresh else (directory or HOME).absolute(), run_options, echo)
    except NodeDidNotStart as error:
        raise click.ClickException(str(error)) from None


_set_option = click.option(
    "--set", "changes", multiple=True, metavar="SECTION.KEY=VALUE", help="Change one setting."
)


def _new_node_options(command: Any) -> Any:
    """Add the options that ``init`` and ``join`` share."""
    address = click.option(
        "--address",
        metavar="HOST",
        help="The address at which the other nodes reach this machine, if it has several "
        "addresses.",
    )
    names = click.option(
        "--tls-name",
        "names",
        multiple=True,
        metavar="HOST",
        help="A further name or address that clients use, for the gateway's certificate.",
    )
    no_start = click.option("--no-start", is_flag=True, help="Set the node up, but do not run it.")
    return address(names(no_start(_set_option(command))))


@click.command()
@_new_node_options
@click.option(
    "--bucket",
    metavar="URL",
    help="Back the cluster up to s3://BUCKET/PREFIX, or to a directory that all nodes share.",
)
@click.option(
    "--secret-file",
    type=click.Path(path_type=Path),
    help="The secret that encrypts the bucket. A new cluster creates the file if it is missing.",
)
@click.option("--no-backup", is_flag=True, help="Run without a backup, as for a rehearsal.")
@click.option(
    "--from",
    "source",
    metavar="URL",
    help="Restore a cluster from this bucket. If it has several clusters, append the id of one.",
)
@click.option(
    "--at",
    metavar="TIME",
    help="Restore the state at this time: 10m ago, or 2026-01-31T12:00:00Z. Default: the newest.",
)
@click.option(
    "--partial",
    is_flag=True,
    help="Restore what the bucket has, even if some of the data is missing.",
)
@click.option(
    "--token",
    default="",
    envvar="TORPOR_JOIN_TOKEN",
    help="A join token of your own choice, with at least 32 random characters. Or set "
    "TORPOR_JOIN_TOKEN.",
)
@click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="URL",
    help="https://HOST:9345 of each machine that runs this same command, with --token and its own "
    "--address. The first founds the cluster once all others are waiting.",
)
def init(token: str, peers: Sequence[str], **options: Any) -> None:
    """Found a new cluster, print the command with which other machines join it, and run its first
    node. Do this on one machine. Later, `torpor start` starts the node again, and so does this
    command.

    With --from, the cluster goes on backing up to the same bucket with the same secret, unless you
    give --bucket or --no-backup. With your own settings in --config FILE, the node is not
    started."""
    require_linux()
    # This import is deferred, so that the other commands do not wait for it.
    from runtime.node import setup

    names = "bucket", "secret_file", "no_backup", "source", "at", "partial"
    backup = setup.BackupOptions(**{name: options.pop(name) for name in names})
    if backup.source is None and (backup.at is not None or backup.partial):
        raise click.UsageError("--at and --partial need --from")
    if backup.secret_file and not (backup.source or backup.bucket):
        raise click.UsageError("--secret-file needs --bucket or --from")
    if backup.bucket and backup.no_backup:
        raise click.UsageError("give --bucket or --no-backup, not both")

    def prepare(config: Path | None, changes: Sequence[str]) -> str:
        starts = not (config or options["no_start"])
        return setup.init(
            config, changes, backup, _show_step, starts=starts, preshared=token, peers=peers
        )

    _set_up(prepare, [] if token else ["--invite"], **options)


@click.command()
@click.argument("node_url", metavar="URL")
@click.option(
    "--token",
    default="",
    envvar="TORPOR_JOIN_TOKEN",
    help="The join token from `torpor init` or `torpor node token`, or the one that you gave to "
    "`torpor init`. Or set TORPOR_JOIN_TOKEN.",
)
@_new_node_options
def join(node_url: str, token: str, **options: Any) -> None:
    """Add this machine to the cluster of the node at URL, and run its node. Later, `torpor start`
    starts the node again, and so does this command, which then needs no token.

    With your own settings in --config FILE, the node is not started."""
    require_linux()
    from runtime.node import setup

    _set_up(lambda config, changes: setup.join(config, changes, node_url, token), [], **options)


def _show_step(label: str, size: int) -> AbstractContextManager[Callable[[int], object]]:
    return progress(label, size or None, unit="bytes" if size else "", logs=True)


def _set_up(
    prepare: Callable[[Path | None, Sequence[str]], str],
    arguments: Sequence[str],
    changes: Sequence[str],
    address: str | None,
    names: Sequence[str],
    *,
    no_start: bool,
) -> None:
    """Set up a new node for ``init`` or ``join``: call ``prepare`` with the ``--config`` file and
    the changed settings, and print its result. Then replace this process with the node, which gets
    ``arguments``. With ``--config`` or ``--no-start``, only print how to start it."""
    from runtime.node.command import WILL_NOT_START, refuse
    from runtime.node.store import user_name

    options: list[str] = []
    if address:
        options.append(f"node.advertise_host={address}")
    if names:
        options.append(f"gateway.tls_names={json.dumps(names)}")
    config, changes = _config_and_changes([*options, *changes])
    if config is not None and options:
        raise click.UsageError(
            "with --config, write node.advertise_host and gateway.tls_names into that file"
        )
    try:
        echo(prepare(config, changes), nl=False)
    except WILL_NOT_START as error:
        sys.exit(refuse(error))
    if config is None and not no_start:
        _become_node(None, changes, *arguments)
    echo(
        f"\nNow start the node's service, or run `{_start_command(config, changes)}` in this "
        f"directory as the user {user_name(os.geteuid())}."
    )


def _start_command(config: Path | None, changes: Sequence[str]) -> str:
    """Return the ``torpor start`` command line for a node that was set up with this ``--config``
    file and these ``--set`` changes."""
    command = ["torpor", "start"]
    if config:
        command += ["--config", str(config)]
    else:
        # The other changes have been saved in the data directory.
        changes = [change for change in changes if change.startswith("node.data_dir=")]
    return shlex.join([*command, *(f"--set={change}" for change in changes)])


@click.command()
@_set_option
@click.option("--check", is_flag=True, help="Only check the settings, and exit.")
def start(changes: Sequence[str], *, check: bool) -> None:
    """Run the node of this machine until Ctrl-C or SIGTERM.

    It has the settings that `torpor init` or `torpor join` saved in its data directory, except for
    those that --config or --set changes."""
    arguments = ["--check"] if check else []
    _become_node(*_config_and_changes(changes), *arguments)


def _become_node(config: Path | None, changes: Sequence[str], *arguments: str) -> NoReturn:
    """Replace this process with the node, so that signals sent to the command reach the node
    directly."""
    # The node's processes have no use for the token, so they should not inherit it.
    os.environ.pop("TORPOR_JOIN_TOKEN", None)
    # With -P, Python loads no code from the working directory.
    command = [sys.executable, "-P", "-m", "runtime.node", *arguments]
    if config:
        command.append(f"--config={config}")
    command += [f"--set={change}" for change in changes]
    os.execve(sys.executable, command, same_release())  # noqa: S606


def _config_and_changes(changes: Sequence[str]) -> tuple[Path | None, list[str]]:
    """Return the path given with ``--config``, and the settings to change in the syntax of
    ``--set``. Those are ``changes``, preceded by the data directory if ``--data-dir`` or
    ``TORPOR_DATA_DIR`` names one."""
    options: Options = click.get_current_context().obj.options
    data_dir = options.data_dir or os.environ.get("TORPOR_DATA_DIR")
    in_directory = [f"node.data_dir={data_dir}"] if data_dir else []
    return options.config, [*in_directory, *changes]


def configured_data_dir(config: Path) -> Path:
    """Return the data directory that a file of settings names. Raises :class:`Unusable`."""
    from runtime.common.settings.load import SettingsError, load

    try:
        return load(config).node.data_dir
    except SettingsError as error:
        raise Unusable(str(error)) from None
