"""``torpor login`` and ``profile``: save and manage profiles. A profile has the gateways and the
API key of a cluster, so that commands on this machine can reach it."""

from __future__ import annotations

import sys
from typing import BinaryIO
from urllib.parse import urlsplit

import click

from torpor import pins, texts
from torpor.cli import profiles, remote
from torpor.cli.admin import Admin, new_table, pass_admin
from torpor.cli.errors import Unusable
from torpor.cli.output import echo
from torpor.cli.profiles import Profile
from torpor.cli.resolver import Options, Remote, resolve


@click.command()
@click.argument("urls", metavar="URL...", nargs=-1, required=True)
@click.option("--name", help="The name of the profile. Default: the host of URL.")
@click.option("--ca", type=click.File("rb"), help="The certificate of a private CA.")
@click.option(
    "--ca-hash",
    metavar="sha256:…",
    help="Trust the cluster's own CA, which has this hash; see `torpor profile --ca-hash`.",
)
@click.option("--allow-http", is_flag=True, help="Send the key to another machine unencrypted.")
@pass_admin
def login(
    admin: Admin,
    urls: tuple[str, ...],
    *,
    name: str | None,
    ca: BinaryIO | None,
    ca_hash: str | None,
    allow_http: bool,
) -> None:
    """Check a key at the gateway URL, and save both as the current profile. Later commands go
    there, unless a node runs on this machine. Without --key-file, the key is read from a prompt or
    from standard input.

    With an operator key, the profile also gets the other nodes' gateways, so that commands work
    while this one is down. With another key, or with your own certificates, give several URLs.

    A CA that this machine does not trust is pinned in the profile. Without --ca or --ca-hash, its
    hash is shown for you to confirm."""
    urls = tuple(url.rstrip("/") for url in urls)
    hosts = [_host(url, allow_http=allow_http) for url in urls]
    if ca and ca_hash is not None:
        raise click.UsageError("give either --ca or --ca-hash")
    authority = _read_ca(ca) if ca else _pinned(urls[0], hosts[0], ca_hash)
    key = admin.options.given_key() or _read_key()
    first, *others = (remote.of_cluster(Remote((url,), key, authority)) for url in urls)
    caller = first.request("whoami", {})
    for other in others:
        other.request("whoami", {})  # A gateway of another cluster rejects the key.
    profile = Profile(urls[0], key, authority, urls[1:])
    if caller["scope"] == "operator":
        profile = profile.with_report(first.request("cluster status", {}).get("gateways", {}))
    saved = profiles.load()
    saved.current = name or hosts[0]
    saved.profiles[saved.current] = profile
    profiles.save(saved)
    role = f"{caller['scope']} of {caller['app']}" if caller["app"] else "operator"
    admin.show(
        caller | {"profile": saved.current, "urls": profile.urls},
        f"logged in to {profile.url} as {role}, with key {caller['key']}; the profile "
        f"{saved.current} is in {profiles.path()}",
        f"its gateways: {' '.join(profile.urls)}",
    )
    if not _is_selected(profile):
        note = "a node of this machine, or a TORPOR_ variable, takes precedence over this login"
        echo(f"{note}: use torpor --profile {saved.current}", err=True)


def _read_ca(file: BinaryIO) -> str:
    try:
        return texts.decode(file.read())
    except texts.NotText:
        raise Unusable(f"{file.name} is not a certificate in PEM") from None


def _read_key() -> str:
    try:
        if sys.stdin.isatty():
            key = click.prompt("Key", hide_input=True)
        else:
            key = next(texts.lines(sys.stdin.buffer), "")
    except texts.NotText as error:
        raise Unusable(f"the key cannot be read: {error}") from None
    if not key.strip():
        raise Unusable("no key: type it, give it on standard input, or use --key-file")
    return key.strip()


def _is_selected(profile: Profile) -> bool:
    """Return whether a command without options would use this profile's gateway and key."""
    try:
        cluster = resolve(Options())
    except Unusable:
        return False
    return (
        isinstance(cluster, Remote) and profile.url in cluster.urls and cluster.key == profile.key
    )


def _pinned(url: str, host: str, expected_hash: str | None) -> str:
    """Return the PEM of the CA to trust for this gateway, or an empty string for the system's CAs.
    ``expected_hash`` is the value of ``--ca-hash``; without it, the user must confirm an unknown
    CA. This runs before any key is sent."""
    parts = urlsplit(url)
    earlier = profiles.load().with_gateway(url, reported=False)
    saved_ca = earlier.ca if earlier else ""
    if parts.scheme != "https":
        if expected_hash is not None:
            raise click.UsageError("--ca-hash needs an https URL")
        return ""
    port = parts.port or 443
    try:
        if expected_hash is None and not pins.rejection(host, port, saved_ca):
            return saved_ca
        authority = pins.presented(host, port)
        reason = pins.rejection(host, port, authority)
    except OSError:
        if expected_hash is None:
            # Go on: the request that follows either reports the problem, or gets through a proxy.
            return saved_ca
        raise Unusable(f"{url} is not reachable, or does not speak TLS") from None
    except ValueError as error:
        raise Unusable(str(error)) from None
    actual_hash = f"sha256:{pins.hash_of(authority)}"
    if (
        expected_hash is not None
        and actual_hash != f"sha256:{expected_hash.removeprefix('sha256:').lower()}"
    ):
        raise Unusable(
            f"{url} is not the cluster that you named: its CA has the hash {actual_hash}. "
            "No key was sent"
        )
    if reason:
        advice = "use --ca FILE if the CA is your own"
        if "mismatch" in reason:
            advice = f"add {host} to gateway.tls_names of that node, or use another address"
        raise Unusable(f"the certificate of {url} is not accepted ({reason}); {advice}")
    if expected_hash is None:
        unknown = (
            f"{url} has {'ANOTHER CA than at the last login' if saved_ca else 'a private CA'}, "
            f"with the hash {actual_hash}. Compare that with `torpor profile --ca-hash` on a node"
        )
        if saved_ca or not sys.stdin.isatty():
            raise Unusable(f"{unknown}, and give it as --ca-hash")
        click.confirm(f"{unknown}. Is it the same?", abort=True)
    return authority


def _host(url: str, *, allow_http: bool) -> str:
    """Validate a gateway's URL, and return its host name."""
    try:
        parts = urlsplit(url)
        host = parts.hostname if parts.port != 0 else None
    except ValueError:
        parts = host = None
    if parts is None or not host or parts.scheme not in ("http", "https") or "@" in parts.netloc:
        raise click.UsageError("URL must be the address of a gateway: https://host:port")
    if parts.scheme == "http" and not allow_http and not profiles.is_loopback(url):
        raise Unusable(f"the key would travel to {host} unencrypted: use https, or --allow-http")
    return host


@click.command("profile")
@click.option("--use", metavar="NAME", help="Make this profile the current one.")
@click.option(
    "--delete", metavar="NAME", help="Delete this profile. Its key stays valid until it is revoked."
)
@click.option("--ca", is_flag=True, help="Print the CA's certificate in PEM, for clients to trust.")
@click.option("--ca-hash", is_flag=True, help="Print the CA's hash, for torpor login --ca-hash.")
@pass_admin
def profile_(admin: Admin, use: str | None, delete: str | None, *, ca: bool, ca_hash: bool) -> None:
    """List the profiles that torpor login has saved, without their keys, or choose or delete one.

    --ca and --ca-hash print the cluster's certificate authority instead: on a node its own, and
    elsewhere the one that the profile has pinned."""
    if sum((use is not None, delete is not None, ca, ca_hash)) > 1:
        raise click.UsageError("give only one of --use, --delete, --ca and --ca-hash")
    if ca or ca_hash:
        authority = _authority(admin)
        pin = f"sha256:{pins.hash_of(authority)}"
        admin.show({"ca": authority, "ca_hash": pin}, pin if ca_hash else authority.strip())
        return
    saved = profiles.load()
    if use is not None:
        saved.named(use)
        saved.current = use
        profiles.save(saved)
    if delete is not None:
        saved.named(delete)
        del saved.profiles[delete]
        if saved.current == delete:
            # Select no other profile, or the next command would reach another cluster unnoticed.
            saved.current = ""
        profiles.save(saved)
        echo(f"the profile {delete} is deleted", err=True)
    table = new_table("profile", "gateways", "current")
    rows: list[dict[str, object]] = []
    for name, profile in sorted(saved.profiles.items()):
        rows.append({"name": name, "urls": profile.urls, "current": name == saved.current})
        table.add_row(name, "\n".join(profile.urls), "yes" if name == saved.current else "")
    admin.show(rows, table)


def _authority(admin: Admin) -> str:
    """Return the PEM of the selected cluster's CA. Raises :class:`Unusable` if none is known."""
    if isinstance(admin.cluster, Remote):
        authority = admin.cluster.ca
        missing = f"no CA is pinned for {admin.cluster}; if it has a private one, use torpor login"
    else:
        authority = admin.request("status")["ca"]
        missing = "this gateway has no certificate from the cluster's CA"
    if not authority:
        raise Unusable(missing)
    return authority
