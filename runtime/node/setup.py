"""``torpor init`` and ``torpor join``: make a data directory from which a node starts without
arguments.

Both check all that they can before they write. The settings are saved first, and the store's
founding is the last step (P60), so after a crash the same command can be repeated. It can also be
repeated after it has succeeded, even beside the running node, and then sets up nothing.

See ``specs/design/security.md#joining-a-cluster``.
"""

from __future__ import annotations

import secrets
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from attrs import Factory, define, evolve, frozen

from protocol.state.founding import Founding
from runtime.common.machine import clock, lookup
from runtime.common.machine.directories import sync_directory, write_atomic
from runtime.common.machine.ports import family_of
from runtime.common.operations.declaration import Rejected
from runtime.common.settings import saved
from runtime.common.settings.kinds import Address, InvalidValue, bucket_url
from runtime.common.settings.load import SAVED, Settings, load
from runtime.node import command
from runtime.node.admin.rotation import credentials
from runtime.node.command import NotFounded
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.catalog import Catalog, Profile
from runtime.node.history.bucket.encryption import KEY_BYTES, Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.errors import HistoryError
from runtime.node.history.handlers import rebuild
from runtime.node.history.handlers.backups import WAIVER
from runtime.node.history.handlers.past import moment
from runtime.node.life import STATUS
from runtime.node.network import identity
from runtime.node.network.addresses import advertised_host, parse
from runtime.node.network.cluster_ca import ClusterCa
from runtime.node.network.join import client, tokens
from runtime.node.network.join.client import NotJoined
from runtime.node.network.join.peers import find_cluster
from runtime.node.network.join.server import NEW_TOKEN, Welcome, instructions, invitation
from runtime.node.network.join.tokens import Token
from runtime.node.network.keyring import Keyring
from runtime.node.store import FILE, InUse, check_owner

PEER_PORT: Final = 4001
PORTS: Final = {"gateway.listen": 9443, "gateway.internal_listen": 8443, "node.join_listen": 9345}
"""The port for each of these settings, on a node that is set up without a settings file."""
HISTORY_SECRET: Final = "history.secret"


@frozen
class BackupOptions:
    """The options of ``torpor init`` that concern the backup. ``bucket`` is the URL to which the
    new cluster backs itself up. ``source`` (``--from``) is the URL of a backup to restore, and
    ``at`` the time as of which it is restored."""

    bucket: str | None = None
    secret_file: Path | None = None
    no_backup: bool = False
    source: str | None = None
    at: str | None = None
    partial: bool = False


def init(
    config: Path | None,
    changes: Sequence[str],
    options: BackupOptions,
    progress: rebuild.Progress,
    *,
    starts: bool,
    preshared: str = "",
    peers: Sequence[str] = (),
) -> str:
    """Found a cluster, unless this machine has one already.

    Args:
        config: The operator's settings. Without them, the node listens on :data:`PORTS`, and its
            settings are saved.
        changes: Strings ``section.key=value``.
        options: Where the cluster backs itself up, and which backup it restores.
        progress: Shows the steps that use the bucket.
        starts: Whether the caller starts the node next. If so, and without a preshared token, the
            instructions for joining are left out, because the node prints them when it is ready.
        preshared: The text of a join token that the operator has chosen, or empty.
        peers: The join URLs of all machines on which this same command is run. See
            :mod:`runtime.node.network.join.peers`.

    Returns:
        What to print.

    Raises:
        Exception: One of :data:`runtime.node.command.WILL_NOT_START`, with a text of one line.
    """
    settings = _settings(config, changes)
    host = _host(settings)
    data_dir = settings.node.data_dir
    check_owner(data_dir)
    token = Token.parse(preshared)
    if (preshared or peers) and not (token and token.is_preshared):
        raise NotFounded(f"init needs a --token that you have chosen: {tokens.PRESHARED_FORM}")
    if _has_cluster(data_dir):
        settings = _check_repetition(config, changes, options)
        text = f"torpor: {data_dir} has its cluster already\n"
    elif token and peers and (joined := _join_any(config, changes, peers, token)):
        settings = load(config, changes, saved=True)
        text = joined
    else:
        if config is None and not settings.node.advertise_host and Address(host, 0).local:
            raise NotFounded(
                "this machine has no default route, so its address is not known; name it with "
                "--address, or use `torpor up` for a cluster on this machine alone"
            )
        founder = _Founder(config, changes, options, progress, settings)
        command.found(settings, founder.prepare)
        settings = founder.settings
        lines = [*founder.report, f"founded a cluster in {data_dir}"]
        text = "".join(f"torpor: {line}\n" for line in lines)
    _store_preshared_token(data_dir, token)
    if starts and token is None:
        return text
    node_identity = identity.load(data_dir)
    join_listen = settings.node.join_listen
    ca = _ca(node_identity)
    join_invitation = None
    if join_listen is not None and join_listen.port and token is None:
        join_invitation = invitation(
            ca, node_identity.keyring.current.key, Address(host, join_listen.port)
        )
    return text + instructions(
        settings, ca, join_invitation, Address(host, settings.gateway.listen.port)
    )


def _check_repetition(
    config: Path | None, changes: Sequence[str], options: BackupOptions
) -> Settings:
    """Return the settings of a node that is set up already. Raises :class:`NotFounded` if the
    options demand something that its cluster does not have, because they would be ignored."""
    settings = load(config, changes, saved=True)
    data_dir = settings.node.data_dir
    url = settings.history.url
    if options.source is not None:
        raise NotFounded(
            f"a cluster was founded in {data_dir} already, and nothing was restored; use `torpor "
            "start`, or give the restored cluster an empty node.data_dir"
        )
    try:
        has_other_bucket = options.bucket is not None and bucket_url(options.bucket) != url
    except InvalidValue as error:
        raise NotFounded(str(error)) from None
    if has_other_bucket or (options.no_backup and url):
        raise NotFounded(
            f"a cluster was founded in {data_dir} already, with {url or 'no bucket'}; init cannot "
            "change that, so set history.url on all nodes"
        )
    return settings


def _join_any(
    config: Path | None, changes: Sequence[str], urls: Sequence[str], token: Token
) -> str:
    """Join the cluster of one of the machines at ``urls``, and return the text to print. Returns an
    empty string instead if this machine has to found the cluster. Raises :class:`NotJoined`."""
    settings = _settings(config, changes)
    host = _host(settings)
    listen = settings.node.join_listen
    if listen is None:
        raise NotJoined("--peer needs the setting node.join_listen")
    command.check_machine(settings)
    admission = find_cluster(
        urls, token, host, listen, lambda line: sys.stderr.write(f"torpor: {line}\n")
    )
    return (
        ""
        if admission is None
        else _set_up_from_welcome(config, changes, *admission, own_host=host)
    )


def _store_preshared_token(data_dir: Path, token: Token | None) -> None:
    """If ``token`` is one that the operator has chosen (a *preshared* token), store it, so that
    other machines can use it to join through this node."""
    if token is not None and token.is_preshared:
        try:
            tokens.keep(data_dir, token, identity.load(data_dir).keyring.current.key)
        except OSError as error:
            raise NotJoined(f"the token cannot be stored in {data_dir}: {error}") from None


@define
class _Founder:
    """Prepares the founding in the locked data directory. ``settings`` are at first those that the
    operator gave, and afterwards those with which the node will start."""

    config: Path | None
    changes: Sequence[str]
    options: BackupOptions
    progress: rebuild.Progress
    settings: Settings
    report: list[str] = Factory(list[str])

    def prepare(self) -> Founding:
        """Restore a backup if the options name one, save the settings, and return the new cluster's
        initial metadata, such as its databases and limits. Raises :class:`NotFounded` and
        OSError."""
        try:
            if self.options.source is not None:
                founding = self._restore(bucket_url(self.options.source))
            else:
                founding = Founding()
                prefix = self._choose_bucket_and_save_settings([], "")
                if prefix is not None:
                    prefix.update(Catalog())
        except (HistoryError, InvalidValue) as error:
            raise NotFounded(str(error)) from None
        if self.options.no_backup:
            return evolve(founding, limits=(*founding.limits, WAIVER))
        return founding

    def _restore(self, url: str) -> Founding:
        options = self.options
        data_dir = self.settings.node.data_dir
        if (file := options.secret_file or self.settings.history.secret_file) is None:
            raise NotFounded("--from needs --secret-file, the old cluster's history secret")
        try:
            at = None if options.at is None else moment(options.at, clock.wall_ns())
        except Rejected:
            forms = "a duration (10m), or a past time with its zone (2026-01-31T12:00:00Z)"
            raise NotFounded(f"--at takes {forms}") from None
        source = backup.locate(url, Secret.read(file))
        node_identity = identity.load(data_dir)

        def settle(profile: Profile | None) -> rebuild.Successor:
            inherited, notices = saved.restored(() if profile is None else profile.settings)
            self.report.extend(notices)
            if inherited:
                self.report.append(
                    f"the old cluster's settings apply, unless you gave others: "
                    f"{' '.join(inherited)}"
                )
            prefix = self._choose_bucket_and_save_settings(inherited, source.url)
            return rebuild.Successor(
                node_identity.peer, self.settings.database.replication_factor, prefix
            )

        request = rebuild.Request(source.open(), at, options.partial, self.progress)
        prepared = rebuild.prepare(data_dir, request, settle)
        if prepared.profile is not None:
            identity.store(
                data_dir, evolve(node_identity.keyring, inherited=prepared.profile.credentials)
            )
        self.report[:0] = prepared.report
        self.report.append(
            "the new cluster does not read the old backup again, but dropped databases and "
            "anything that was left out are only there; keep the old machines stopped"
        )
        if options.no_backup:
            self.report[-1] = "the old backup is unchanged, and its cluster may go on running"
        return prepared.founding

    def _choose_bucket_and_save_settings(self, inherited: list[str], old_url: str) -> Prefix | None:
        """Choose the new cluster's backup bucket, and save the settings. Returns the cluster's part
        of that bucket, or None if it has no backup or only its settings name one. After a restore,
        ``inherited`` has the old cluster's settings, and ``old_url`` is its bucket."""
        options = self.options
        history = self.settings.history
        data_dir = self.settings.node.data_dir
        url = bucket_url(options.bucket) if options.bucket else history.url or old_url
        if history.url and (options.no_backup or url != history.url):
            raise NotFounded(
                f"the setting history.url is {history.url}, which contradicts your options; "
                "change the setting or the options"
            )
        learned = [*inherited]
        prefix = None
        if options.no_backup or not url:
            self.report.append("this cluster has no backup")
        else:
            file = history.secret_file or options.secret_file
            if file is None:
                raise NotFounded("--bucket needs --secret-file, which is created if it is missing")
            if not old_url and not lookup.exists(file):
                _write_secret(file, secrets.token_bytes(KEY_BYTES))
            secret = Secret.read(file)
            cluster = identity.cluster_id(identity.load(data_dir).secret)
            if old_url or options.bucket:
                prefix = self._open_bucket(url, cluster, secret)
            self.report.append(f"this cluster backs itself up to {url}/{cluster}")
            self.report.append(f"only {file} decrypts that, so keep a copy on another machine")
            # Keep a copy in the data directory, because the operator may move the secret's file to
            # a safe place.
            if history.secret_file is None:
                file = data_dir / identity.DIRECTORY / HISTORY_SECRET
                _write_secret(file, secret.joined)
            if old_url or options.bucket:
                learned += [f"history.url={url}", f"history.secret_file={file}"]
        if self.config is None:
            _save(_settings(None, [*learned, *self.changes]))
        elif learned:
            _save(load(None, learned), data_dir)
        else:
            # Delete the settings that an interrupted attempt may have saved.
            (data_dir / SAVED).unlink(missing_ok=True)
            sync_directory(data_dir)
        self.settings = load(self.config, self.changes, saved=True)
        return prefix

    def _open_bucket(self, url: str, cluster: str, secret: Secret) -> Prefix:
        """Try the bucket now, so that one which cannot hold a backup is rejected at once."""
        with self.progress("Checking the bucket", 0):
            objects = Objects.for_command(url, cluster, secret)
            if left := objects.probe():
                self.report.append(f"warning: after an erasure, {left}")
        return Prefix(objects)


def _write_secret(file: Path, joined_keys: bytes) -> None:
    lines = joined_keys.hex("\n", KEY_BYTES)
    write_atomic(file, f"{lines}\n".encode(), private=True)


def join(config: Path | None, changes: Sequence[str], url: str, text: str) -> str:
    """Join the cluster of the node at ``url`` with the join token ``text``, and return the text to
    print. If this machine has joined before, the token may be empty or expired. ``config``,
    ``changes`` and the errors are as for :func:`init`."""
    settings = _settings(config, changes)
    token = Token.parse(text)
    data_dir = settings.node.data_dir
    check_owner(data_dir)
    if (token or not text) and _has_cluster(data_dir):
        if token and not token.is_preshared and _ca(identity.load(data_dir)).hash != token.ca_hash:
            raise _of_another_cluster(data_dir)
        report = f"torpor: {data_dir} has joined its cluster already\n"
        report += _update_secret(data_dir, url, token)
    elif token is None:
        raise NotJoined(f"--token is missing, incomplete or no join token; {NEW_TOKEN}")
    else:
        command.check_machine(settings)
        welcome, own_host = client.request(url, token)
        report = _set_up_from_welcome(config, changes, url, welcome, own_host=own_host)
    _store_preshared_token(data_dir, token)
    return report


def _set_up_from_welcome(
    config: Path | None, changes: Sequence[str], url: str, welcome: Welcome, *, own_host: str
) -> str:
    """Set up the data directory with the secrets and settings in ``welcome``, which the node at
    ``url`` has sent, and return the text to print. ``own_host`` is this machine's address on the
    connection to that node."""
    settings = _settings(config, changes)
    data_dir = settings.node.data_dir
    learned = [*welcome.settings, f"discovery.bootstrap_peers={welcome.peers}"]
    keys = data_dir / identity.DIRECTORY
    if welcome.history_secret:
        learned.append(f"history.secret_file={keys / HISTORY_SECRET}")
    if config is None and not settings.node.advertise_host and own_host != _host(settings):
        # This machine reaches the cluster from another address than that of its default route, as
        # on a second, private network. So it has to advertise that address.
        learned.append(f"node.advertise_host={own_host}")
    settings = _settings(None, [*learned, *changes]) if config is None else load(None, learned)

    with command.locked(data_dir):
        if command.has_cluster(data_dir):
            raise NotJoined(f"another command has set up {data_dir} meanwhile; run `torpor start`")
        keys.mkdir(mode=0o700, exist_ok=True)
        write_atomic(keys / identity.SECRET, welcome.secret, private=True)
        if welcome.history_secret:
            _write_secret(keys / HISTORY_SECRET, welcome.history_secret)
        _save(settings, data_dir)
        command.join_cluster(data_dir, None)
    listed_settings = "".join(f"  {setting}\n" for setting in welcome.settings)
    return f"torpor: joined the cluster of {url}, in {data_dir}\n" + (
        listed_settings
        and f"The cluster's settings apply, unless you gave others:\n{listed_settings}"
    )


def _update_secret(data_dir: Path, url: str, token: Token | None) -> str:
    """Fetch the current cluster secret from the node at ``url``, in case a rotation has left this
    node out. A failed request only returns a notice to print, because it must not prevent the
    start: a container repeats its original command, whose token may no longer be valid."""
    if token is None or token.expires <= clock.wall():
        return ""
    try:
        theirs = Keyring.parse(client.request(url, token)[0].secret)
    except NotJoined as error:
        return f"torpor: this node keeps its cluster secret, because {error}\n"
    ours = identity.load(data_dir).keyring
    # The CA alone does not identify a cluster: a restored one has the CA of the old one.
    if ours.founding != theirs.founding:
        raise _of_another_cluster(data_dir)
    # The node may be running, so take its lock only if there is something to store.
    if ours.current.key != theirs.current.key:
        with command.locked(data_dir):
            identity.store(data_dir, identity.load(data_dir).keyring.merged(theirs.rotations))
    return ""


def _of_another_cluster(data_dir: Path) -> NotJoined:
    return NotJoined(
        f"{data_dir} belongs to another cluster than the token; use an empty data directory"
    )


def _has_cluster(data_dir: Path) -> bool:
    if not lookup.exists(data_dir.joinpath(FILE)):
        return False
    try:
        with command.locked(data_dir):
            return command.has_cluster(data_dir)
    except InUse:
        # The lock may also be that of another command, which has not finished setting up.
        if not lookup.exists(data_dir.joinpath(STATUS)):
            raise
        return True


def _settings(config: Path | None, changes: Sequence[str]) -> Settings:
    if config is not None:
        return load(config, changes, files=True)
    ipv6 = family_of(load(None, changes).node.advertise_host) == socket.AF_INET6
    family, everywhere = ("ip6", "::") if ipv6 else ("ip4", "0.0.0.0")  # noqa: S104 (with TLS)
    public = [f"{key}={Address(everywhere, port)}" for key, port in PORTS.items()]
    public.append(f"node.listen_addresses=[/{family}/{everywhere}/tcp/{PEER_PORT}]")
    return load(None, [*public, *changes], files=True)


def _host(settings: Settings) -> str:
    listen = tuple(filter(None, map(parse, settings.node.listen_addresses)))
    return advertised_host(listen, settings.node.advertise_host)


def _ca(node_identity: identity.Identity) -> ClusterCa:
    keys = credentials(node_identity.keyring)
    return ClusterCa(keys.ca_key, keys.ca_cluster)


def _save(settings: Settings, data_dir: Path | None = None) -> None:
    path = (data_dir or settings.node.data_dir) / SAVED
    write_atomic(path, saved.text(settings).encode())
