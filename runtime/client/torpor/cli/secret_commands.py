"""``torpor secret``: rotates the cluster secret, and shows what an older one still opens."""

from __future__ import annotations

import time
from typing import Final

import click

from torpor.cli.admin import Admin, pass_admin, seconds_of
from torpor.cli.progress import progress

_POLL_S: Final = 0.25
_STALLED_S: Final = 90.0
"""After this many seconds without progress, the command stops waiting. The rotation continues
without it."""


@click.group()
def secret() -> None:
    """The cluster secret, which admits machines and signs tokens."""


@secret.command()
@click.option(
    "--end-tokens",
    metavar="DURATION",
    help="Also end all tenants' tokens that were issued so far, after this time; 0s: at once.",
)
@click.option(
    "--trust",
    metavar="NODE",
    multiple=True,
    help="Also give the new secret to this node, which joined after a retirement.",
)
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def rotate(admin: Admin, end_tokens: str | None, trust: tuple[str, ...], *, yes: bool) -> None:
    """Replace the secret while the cluster serves, so that retired machines cannot come back.

    Awake databases pause for one restart each. API keys stay valid, and so do tenants' tokens
    unless you end them."""
    end = None if end_tokens is None else seconds_of("--end-tokens", end_tokens, 0, 365 * 86400)
    names = ", ".join(node["name"] for node in admin.request("nodes"))
    tokens = "stay valid" if end is None else f"end in {end_tokens}"
    admin.confirm(f"{names} get the new secret, and tenants' tokens {tokens}. Rotate it?", yes=yes)
    answer = admin.request("secret rotate", end_tokens=end, trust=list(trust))
    with progress("Restarting awake databases", answer["awake"], unit="items") as advance:
        until = time.monotonic() + _STALLED_S
        while answer["awake"] and time.monotonic() < until:
            time.sleep(_POLL_S)
            before = answer["awake"]
            answer = admin.request("cluster status")["secret"]
            if answer["awake"] < before:
                advance(before - answer["awake"])
                until = time.monotonic() + _STALLED_S
    admin.show(answer, answer["detail"], *(f"- {text}" for text in answer["remaining"]))
