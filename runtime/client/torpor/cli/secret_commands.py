"""``torpor secret rotate``: replaces the cluster secret, and reports what an older secret still
gives access to."""

from __future__ import annotations

import time
from typing import Final

import click

from torpor.cli.admin import Admin, pass_admin, seconds_of
from torpor.cli.hints import with_commands
from torpor.cli.progress import progress

_POLL_S: Final = 0.25
_STALLED_S: Final = 90.0
"""``torpor secret rotate`` stops waiting after this many seconds without progress. The cluster then
continues the rotation on its own."""


@click.group()
def secret() -> None:
    """Manage the cluster secret, which admits machines and signs tokens."""


@secret.command()
@click.option(
    "--end-tokens",
    metavar="DURATION",
    help="Also invalidate all tenants' tokens issued so far, after this time (0s for at once).",
)
@click.option(
    "--trust",
    metavar="NODE",
    multiple=True,
    help="Also give the new secret to this node, although it joined after a node was retired.",
)
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def rotate(admin: Admin, end_tokens: str | None, trust: tuple[str, ...], *, yes: bool) -> None:
    """Replace the secret while the cluster serves, so that retired machines cannot come back.

    Awake databases pause for one restart each. API keys stay valid, and so do tenants' tokens
    unless you give --end-tokens."""
    end = None if end_tokens is None else seconds_of("--end-tokens", end_tokens, 0, 365 * 86400)
    names = ", ".join(node["name"] for node in admin.request("nodes"))
    tokens = "stay valid" if end is None else f"end in {end_tokens}"
    admin.confirm(f"{names} get the new secret, and tenants' tokens {tokens}. Rotate it?", yes=yes)
    answer = admin.request("secret rotate", end_tokens=end, trust=list(trust))
    with progress("Restarting awake databases", answer["awake"], unit="items") as advance:
        deadline = time.monotonic() + _STALLED_S
        while answer["awake"] and time.monotonic() < deadline:
            time.sleep(_POLL_S)
            before = answer["awake"]
            answer = admin.request("cluster status")["secret"]
            if answer["awake"] < before:
                advance(before - answer["awake"])
                deadline = time.monotonic() + _STALLED_S
    remaining = [f"- {with_commands(text)}" for text in answer["remaining"]]
    admin.show(answer, answer["detail"], *remaining)
