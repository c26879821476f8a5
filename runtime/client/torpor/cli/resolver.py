"""Decides which cluster a command goes to, and with which key.

All commands use :func:`resolve`, so two commands in one shell never reach different clusters. The
first of these names the cluster:

1. An option: ``--url``, ``--profile``, or ``--data-dir`` or ``--config``.
2. The environment: ``TORPOR_PROFILE``, ``TORPOR_DATA_DIR`` or ``TORPOR_URL``.
3. A node on this machine.
4. The current profile.

A key goes only to the cluster that it was given for. The key of a profile or of a local node goes
to its own gateways, and ``TORPOR_KEY`` goes to ``TORPOR_URL``.

Every command loads this file, so it avoids imports that are slow to load.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import click
from attrs import define, field, frozen

from torpor.cli import profiles, rpc, server
from torpor.cli.errors import Unusable
from torpor.cli.output import echo

HOME: Final = Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share") / "torpor"
"""Where ``torpor up`` keeps its data, by default."""
FIRST_NODE: Final = HOME / "node1" / "data"
DATA_DIR: Final = Path("data")
"""The default of ``node.data_dir``. It is repeated here, because loading the settings takes longer
than most commands do."""
STORE: Final = "torpor.db"
"""The file name of a node's metadata store. Its presence identifies a data directory."""
_PROBE_S: Final = 3.0
"""Seconds for which a command waits for a local node that the user has not named. That node may be
suspended, as after Ctrl-Z in ``torpor up``, and must not hold up commands to another cluster."""


@define
class Options:
    """The values of the global options, from before and after the command's name."""

    url: str | None = None
    profile: str | None = None
    data_dir: Path | None = None
    config: Path | None = None
    key: str | None = field(default=None, repr=False)
    key_file: Path | None = None
    json: bool = False

    def given_key(self) -> str:
        """Return the key of ``--key`` or ``--key-file``, or an empty string without either. Raises
        ClickException if both are given, or if the file is empty or not private."""
        if self.key_file is None:
            return self.key or ""
        if self.key is not None:
            raise click.UsageError("give either --key or --key-file")
        if not (key := profiles.read_private(self.key_file)):
            raise Unusable(f"{self.key_file} has no key")
        return key


@frozen
class Local:
    """A cluster that is reached through the node in ``data_dir`` on this machine. Requests to its
    gateway use ``key`` or, if that is empty, the operator key that the node hands out on its
    control socket."""

    data_dir: Path
    key: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"the cluster of the node in {self.data_dir}"


@frozen
class Remote:
    """A cluster that is reached through any of the gateways at ``urls``. ``ca`` has the
    certificates to trust in PEM, or is empty for the system's. ``profile`` is the name of the
    profile that has selected the cluster, if one has."""

    urls: tuple[str, ...]
    key: str = field(repr=False)
    ca: str = ""
    profile: str = ""

    def __str__(self) -> str:
        profile = f" (profile {self.profile})" if self.profile else ""
        return f"the cluster at {self.urls[0]}{profile}"


def resolve(options: Options) -> Local | Remote:
    """Return the cluster that the options, the environment or the defaults select. If there is
    neither a local node nor a current profile, the result is the default data directory, where
    requests will find no node. Raises ClickException if the choice is ambiguous, or if a profile or
    file that it needs is unusable."""
    key = options.given_key()
    return _from_options(options, key) or _from_environment(key) or _default(key)


def _from_options(options: Options, key: str) -> Local | Remote | None:
    selectors = (options.url, options.profile, options.data_dir or options.config)
    if sum(value is not None for value in selectors) > 1:
        raise click.UsageError("give only one of --url, --profile, and --data-dir or --config")
    if options.url is not None:
        return _at_url(options.url.rstrip("/"), key)
    if options.profile is not None:
        return _of_profile(options.profile, key)
    if options.data_dir is not None:
        return _of_node(options.data_dir, key)
    if options.config is not None:
        # As in `torpor start`, the variable replaces the directory that the file names.
        directory = os.environ.get("TORPOR_DATA_DIR")
        if not directory:
            directory = server.load("configured-data-dir", "--config")(options.config)
        return _of_node(Path(directory), key)
    return None


def _from_environment(key: str) -> Local | Remote | None:
    profile = os.environ.get("TORPOR_PROFILE")
    data_dir = os.environ.get("TORPOR_DATA_DIR")
    url = _environment_url()
    if profile and data_dir:
        raise Unusable("TORPOR_PROFILE and TORPOR_DATA_DIR are both set: unset one")
    if profile:
        # TORPOR_URL is ignored here and is not an error, because it may be set for an application
        # in this shell.
        return _of_profile(profile, key)
    if not url:
        return _of_node(Path(data_dir), key) if data_dir else None
    # `torpor up` tells its user to export TORPOR_URL with an application's key, which may not run
    # `torpor status`. So a URL that leads to the local node selects that node, whose control socket
    # serves an operator's commands.
    directory = Path(data_dir) if data_dir else _default_data_dir()
    if _serves(directory, url, timeout_s=None if data_dir else _PROBE_S):
        return Local(directory.absolute(), key or _environment_key())
    if data_dir:
        raise Unusable(
            f"TORPOR_URL is {url}, but no node in TORPOR_DATA_DIR serves that address: unset one, "
            "or give --url or --data-dir"
        )
    return _at_url(url, key)


def _default(key: str) -> Local | Remote:
    directory = _default_data_dir()
    if _has_node(directory):
        node = _of_node(directory, key)
        if profiles.path().exists():
            echo(f"using the node in {node.data_dir}; --profile names another", err=True)
        return node
    if not (current := profiles.load().current):
        return _of_node(directory, key)
    if _environment_key() and not key:
        # Sending that key could leak it to another cluster. Ignoring it would run the command with
        # the profile's key, which may be allowed far more than the user has intended.
        raise Unusable(
            "TORPOR_KEY is set without TORPOR_URL, so its cluster is unknown: set both, or give "
            f"--profile {current} to use that profile's key"
        )
    return _of_profile(current, key)


def _at_url(url: str, key: str) -> Remote:
    """Return the cluster that is reached through the gateway at ``url``. If a saved profile has
    that gateway, it supplies the CA, and also the key if none is given."""
    if not key and _environment_url() in ("", url):
        key = _environment_key()
    # A cluster can report any address as its own. Such a report must not decide which CA is
    # trusted with another cluster's key.
    saved = profiles.load().with_gateway(url, reported=not key)
    if saved is None:
        return Remote((url,), key)
    return Remote((url,), key or saved.key, saved.ca)


def _of_profile(name: str, key: str) -> Remote:
    saved = profiles.load().named(name)
    return Remote(saved.urls, key or saved.key, saved.ca, name)


def _of_node(directory: Path, key: str) -> Local:
    url = _environment_url()
    if not key and (not url or _serves(directory, url)):
        key = _environment_key()
    return Local(directory.absolute(), key)


def _environment_url() -> str:
    return os.environ.get("TORPOR_URL", "").rstrip("/")


def _environment_key() -> str:
    return os.environ.get("TORPOR_KEY", "")


def _serves(directory: Path, url: str, *, timeout_s: float | None = None) -> bool:
    """Return whether a node runs in ``directory`` and reports ``url`` as its gateway's address."""
    try:
        gateway, _ = rpc.exchange(directory, "gateway", {}, timeout_s=timeout_s)
    except rpc.Rejected, rpc.Unreachable:
        return False
    url = url.replace("//localhost:", "//127.0.0.1:")
    return url in (gateway["url"], gateway.get("advertised_url"))


def _default_data_dir() -> Path:
    return FIRST_NODE if FIRST_NODE.exists() and not _has_node(DATA_DIR) else DATA_DIR


def _has_node(directory: Path) -> bool:
    """Return whether ``directory`` is a node's data directory. Its existence is not enough, because
    many projects have a folder ``data`` of their own. A node of ``torpor up`` counts only while it
    runs, since its data stays after it has stopped."""
    try:
        (directory / (rpc.SOCKET if directory == FIRST_NODE else STORE)).stat()
    except OSError as error:
        # A directory that we may not read probably belongs to the node of another user.
        return isinstance(error, PermissionError)
    return True
