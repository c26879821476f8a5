"""``torpor init`` and ``torpor join``: make a data directory from which a node starts without
arguments (decision 0068).

Both check all that they can before they write. The settings are saved first, and the store's
founding is the last step (P60), so after a crash the same command can be repeated.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from protocol.state.founding import Founding
from runtime.gateway.node_side.cluster_ca import ClusterCa
from runtime.join import client
from runtime.join.client import NotJoined
from runtime.join.server import NEW_TOKEN, instructions, invitation
from runtime.join.tokens import Token
from runtime.machine.directories import write_atomic
from runtime.node import command
from runtime.node.command import NotFounded
from runtime.node.store import FILE
from runtime.settings import saved
from runtime.settings.kinds import Address
from runtime.settings.load import SAVED, Settings, load
from runtime.transport import identity
from runtime.transport.addresses import advertised_host, parse
from runtime.transport.keyring import Keyring

PEER_PORT: Final = 4001
PORTS: Final = {"gateway.listen": 9443, "gateway.internal_listen": 8443, "node.join_listen": 9345}
"""Where a node listens if it is set up without a file of settings."""
HISTORY_SECRET: Final = "history.secret"


def init(
    config: Path | None,
    changes: Sequence[str],
    prepare: Callable[[Settings], None],
    *,
    starts: bool,
) -> str:
    """Found a cluster.

    Args:
        config: The operator's settings. Without them, the node listens on :data:`PORTS`, and its
            settings are saved.
        changes: Strings ``section.key=value``.
        prepare: Is called before the founding, in the locked data directory.
        starts: The node runs next, and prints how to join it once that works.

    Returns:
        What to print.

    Raises:
        Exception: One of :data:`runtime.node.command.WILL_NOT_START`, with a text of one line.
    """
    settings = _settings(config, changes)
    host, data_dir = _host(settings), settings.node.data_dir
    guessed = config is None and not settings.node.advertise_host
    if guessed and Address(host, 0).local and not _has_cluster(data_dir):
        raise NotFounded(
            "this machine has no default route, so its address is not known; name it with "
            "--address, or use `torpor up` for a cluster on this machine alone"
        )

    def before() -> Founding:
        prepare(settings)
        if config is None:
            _save(settings)
        else:
            (data_dir / SAVED).unlink(missing_ok=True)  # of an attempt that was cut off
        return Founding()

    command.found(settings, before)
    text = f"torpor: founded a cluster in {data_dir}\n"
    if starts:
        return text
    who, at = identity.load(data_dir), settings.node.join_listen
    ca, made = _ca(who), None
    if at is not None and at.port:
        made = invitation(ca, who.keyring.current.key, Address(host, at.port))
    return text + instructions(settings, ca, made, Address(host, settings.gateway.listen.port))


def join(config: Path | None, changes: Sequence[str], url: str, text: str) -> str:
    """Join the cluster of the node at ``url`` with the token ``text``. If this machine has done so
    before, the token may be empty or expired. Otherwise as :func:`init`."""
    settings, token = _settings(config, changes), Token.parse(text)
    data_dir = settings.node.data_dir
    if (token or not text) and _has_cluster(data_dir):
        if token and _ca(identity.load(data_dir)).hash != token.ca_hash:
            raise NotJoined(
                f"{data_dir} belongs to another cluster than the token; use an empty data directory"
            )
        return f"torpor: {data_dir} has joined its cluster already\n" + _catch_up(
            data_dir, url, token
        )
    if token is None:
        raise NotJoined(f"--token is missing, incomplete or no join token; {NEW_TOKEN}")
    command.check_machine(settings)
    welcome, own = client.request(url, token)

    learned = [*welcome.settings, f"discovery.bootstrap_peers={welcome.peers}"]
    keys = data_dir / identity.DIRECTORY
    if welcome.history_secret:
        learned.append(f"history.secret_file={keys / HISTORY_SECRET}")
    if config is None and own != _host(settings):
        # The cluster is not where the default route leads, as with a second, private network.
        learned.append(f"node.advertise_host={own}")
    settings = _settings(None, [*learned, *changes]) if config is None else load(None, learned)

    with command.locked(data_dir):
        if command.has_cluster(data_dir):
            raise NotJoined(f"another command has set up {data_dir} meanwhile; run `torpor start`")
        keys.mkdir(mode=0o700, exist_ok=True)
        write_atomic(keys / identity.SECRET, welcome.secret, durable=True, private=True)
        if welcome.history_secret:
            secret = f"{welcome.history_secret.hex()}\n".encode()
            write_atomic(keys / HISTORY_SECRET, secret, durable=True, private=True)
        _save(settings, data_dir)
        command.join_cluster(data_dir, None)
    taken = "".join(f"  {one}\n" for one in welcome.settings)
    return f"torpor: joined the cluster of {url}, in {data_dir}\n" + (
        taken and f"Its settings, unless you gave others:\n{taken}"
    )


def _catch_up(data_dir: Path, url: str, token: Token | None) -> str:
    """Fetch the newest secret for a node that a rotation has left out. A failure must not keep a
    node from starting: a container repeats its command, with a token that has long been used."""
    if token is None or token.expires <= time.time():
        return ""
    try:
        theirs = Keyring.parse(client.request(url, token)[0].secret)
    except NotJoined as error:
        return f"torpor: it keeps its cluster secret, because {error}\n"
    with command.locked(data_dir):
        identity.store(data_dir, identity.load(data_dir).keyring.merged(theirs.rotations))
    return ""


def _has_cluster(data_dir: Path) -> bool:
    if not data_dir.joinpath(FILE).exists():
        return False
    with command.locked(data_dir):  # if its node runs, the error says so
        return command.has_cluster(data_dir)


def _settings(config: Path | None, changes: Sequence[str]) -> Settings:
    if config is not None:
        return load(config, changes, files=True)
    ipv6 = ":" in load(None, changes).node.advertise_host
    family, everywhere = ("ip6", "::") if ipv6 else ("ip4", "0.0.0.0")  # noqa: S104 (with TLS)
    public = [f"{key}={Address(everywhere, port)}" for key, port in PORTS.items()]
    public.append(f"node.listen_addresses=[/{family}/{everywhere}/tcp/{PEER_PORT}]")
    return load(None, [*public, *changes], files=True)


def _host(settings: Settings) -> str:
    listen = tuple(filter(None, map(parse, settings.node.listen_addresses)))
    return advertised_host(listen, settings.node.advertise_host)


def _ca(who: identity.Identity) -> ClusterCa:
    return ClusterCa(who.secret, identity.cluster_id(who.secret))


def _save(settings: Settings, data_dir: Path | None = None) -> None:
    path = (data_dir or settings.node.data_dir) / SAVED
    write_atomic(path, saved.text(settings).encode(), durable=True)
