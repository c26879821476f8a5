"""The command ``torpor recover``: a database has lost most of its replicas for good (F67).

    check all that may fail → close the name → drop the database → import this node's replica from
    the trash, under its old settings → open the name

Whatever ends the command after its second step, the name stays closed, and the same command goes on
from there (F297)."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from protocol.drop.newest import newest
from runtime.cli.admin import Admin, pass_admin
from runtime.cli.database_commands import restore
from runtime.cli.importing import sending
from runtime.cli.target import Failed, Target, failed, options, target
from runtime.gateway.routing.storage import RECOVERY
from runtime.machine.directories import Directories, ReplicaFiles
from runtime.rqlited.raft_log import end_of
from torpor import TorporError, calls

_STOPPED_WITHIN_S: Final = 60.0
_SERVES_WITHIN_S: Final = 10.0
_CATCHES_UP_S: Final = 1.0
_SERVES: Final = "most of its replicas are there, so it can serve; if not, see torpor status"


@click.command("recover")
@click.argument("database", metavar="APP/NAME")
@click.option("--yes", is_flag=True, help="Do not prompt.")
@click.option("--abandon", is_flag=True, help="Give up a recovery, and let clients use the name.")
@options
@pass_admin
def recover(
    admin: Admin,
    database: str,
    *,
    yes: bool,
    abandon: bool,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Bring a database back after most of its machines were lost for good, from the replica of the
    local node. Retire those machines first. The key needs the scope admin."""
    admin.on_node("recover")
    if abandon:
        admin.request("recovery end", database=database)
        click.echo(f"{database} is open; what is in the trash, `torpor undrop` brings back")
        return
    where = target(database, admin, url, key, key_file)
    _check_key(where)
    named = {"app": where.app, "name": where.database}
    begun = admin.request("recovery", database=database)
    view = begun or admin.request("inspect", **named)[0]

    def check() -> None:
        if begun is None and (because := _not_lost(admin, where, view)):
            raise Failed(f"{database} is not recovered: {because}")

    check()
    if not yes:
        question = "Writes that only the lost machines had are lost. Go on with what this one has?"
        click.confirm(question, abort=True)
        check()  # it may have healed meanwhile, or another command has recovered it
    recovery = admin.request("recovery begin", incarnation=view["incarnation"], **named)

    def importing() -> None:
        admin.request("recovery imports", database=database)
        settings = {key: recovery[key] for key in ("sleep_after", "replicas")}
        admin.request("recovery settings", **settings, **named)

    try:
        copy = _in_trash(admin, where, recovery["incarnation"])
        restore(where, copy, replace=recovery["importing"], begun=importing, keys=RECOVERY)
    except Failed as failure:
        if admin.request("recovery", database=database) is None:
            raise Failed(f"another command has ended the recovery of {database}") from None
        raise type(failure)(
            f"{failure.message.removesuffix(sending.REPLACE)}\n{database} stays closed, and the "
            "same command goes on. Or --abandon gives clients the database as it is, and "
            "`torpor undrop --file` gives you the rows that it had."
        ) from None
    admin.request("recovery end", database=database)
    click.echo(f"{database}: back again, with what this machine had")


def _check_key(where: Target) -> None:
    """A step without an id is refused as soon as the gateway has accepted the key for it."""
    try:
        with where.client() as client:
            client.request(calls.import_step(where.database, "begin"))
    except TorporError as error:
        if error.type != "bad-request":
            raise failed(error) from None


def _not_lost(admin: Admin, where: Target, view: Mapping[str, Any]) -> str:
    """Why a database cannot be recovered here, or need not be. Empty: it can."""
    named = {"app": where.app, "name": where.database}
    nodes = {one["peer"]: one for one in admin.request("nodes")}
    copies = admin.request("replicas", **named)["members"]
    lacking = {one["peer"] for one in copies if one["lacking"] or one["forgotten"]}
    forgotten = [one["name"] for one in copies if one["forgotten"]]
    members = [one["peer"] for one in view["members"] if one["raft"]]
    ends = admin.request("log ends", internal=where.internal, incarnation=view["incarnation"])
    lacking |= {peer for peer in members if peer in ends and not any(ends[peer])}  # F330
    left = [nodes[peer] for peer in members if peer in nodes and peer not in lacking]
    down = [one["name"] for one in left if one["peer"] not in ends]
    if 2 * (len(left) - len(down)) > len(members) or (
        lacking and not forgotten and _answers(where)
    ):
        return _SERVES
    if down:
        return (
            f"{', '.join(down)} may come back with more of it; if they are dead: "
            "torpor node retire PEER"
        )
    # It may still serve. Then no write must be possible without the replica here (F320).
    others = [peer for peer in members if peer in nodes and not nodes[peer]["me"]]
    writing = [peer for peer in others if peer not in ends or any(ends[peer])]
    member = any(nodes[peer]["me"] for peer in members if peer in nodes)
    if forgotten and member and 2 * len(writing) > len(members):
        return (
            "the other members could go on writing meanwhile. First retire one that has lost its "
            f"store ({' or '.join(forgotten)}), on another node: "
            f"torpor node retire {forgotten[-1]} --force"
        )
    # An incomplete replica has a vote, so its log may be the only one with the last writes (F311).
    best = newest({peer: ends[peer] for peer in members if peer in nodes and peer in ends})
    if not best:
        return (
            "no node has a replica with a Raft log; `torpor drop` frees its name, to import a "
            f"backup, or of a member's {where.internal}/{view['incarnation']}/rqlite/db.sqlite: if "
            "one is left, first keep it elsewhere, with its -wal"
        )
    me = next((peer for peer in members if peer in nodes and nodes[peer]["me"]), "")
    has_log = any(ends.get(me, ()))
    if me not in best and not (has_log and _catches_up(admin, where, view, me, ends[best[0]])):
        own = "an older" if has_log else "no"
        return f"this node has {own} replica; run the command on {nodes[best[0]]['name']}"
    return ""


def _catches_up(
    admin: Admin, where: Target, view: Mapping[str, Any], peer: str, end: list[int]
) -> bool:
    """While clients write, another node is ahead at every check. Once the name is closed, the node
    compares again."""
    time.sleep(_CATCHES_UP_S)
    ends = admin.request("log ends", internal=where.internal, incarnation=view["incarnation"])
    return peer in newest({peer: ends.get(peer, ()), "ahead": end})


def _answers(where: Target) -> bool:
    """A member whose replica is incomplete may have its vote already, and complete it."""
    try:
        with where.client(_SERVES_WITHIN_S) as client:
            client.database(where.database).query("SELECT 1", consistency="strong", wake=True)
    except TorporError:
        return False
    return True


def _in_trash(admin: Admin, where: Target, incarnation: str) -> ReplicaFiles:
    """The newest copy of just this database. The trash may have others of its name."""
    directories, until = Directories(admin.data_dir), time.monotonic() + _STOPPED_WITHIN_S
    while directories.replica(where.internal, incarnation).path.exists():
        if time.monotonic() > until:
            raise Failed("its copy is not in the trash yet")
        time.sleep(0.1)
    copies = [one for one in directories.in_trash(where.internal) if one.incarnation == incarnation]
    if not copies:
        raise Failed("the trash of this node has no copy of it")
    return copies[(newest(dict(enumerate(map(end_of, copies)))) or [0])[0]]
