"""The commands for the lifecycle of databases: ``torpor databases``, ``inspect``,
``sleep``, ``wake``, ``cancel``, ``set`` and ``drop``."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any, Final

import click
from rich.table import Table

from torpor.cli import server
from torpor.cli.admin import Admin, max_size_of, name_of, new_table, pass_admin, seconds_of
from torpor.node_names import with_names

_RESTRICTIONS: Final = {
    "block_writes": "writes blocked",
    "block_reads": "reads blocked",
    "delete_protection": "protected",
}
_SLEEP_TIMEOUT_S: Final = 10.0
"""The maximum number of seconds that ``torpor sleep`` waits for the database to hibernate."""


@click.command()
@click.option("--app", help="List only the databases of this application.")
@click.option(
    "--prefix",
    help="List only databases whose APP/NAME, or with --app whose NAME, begins with this text.",
)
@click.option(
    "--cursor",
    metavar="APP/NAME",
    help="List only databases after this APP/NAME, or with --app after this NAME.",
)
@click.option(
    "--sort",
    type=click.Choice(("size", "queries", "wakes", "last-used")),
    help="The largest, the busiest, the most woken or the last used come first.",
)
@click.option("--limit", type=click.IntRange(1), help="List at most this many. Default: all.")
@click.option(
    "--dropped",
    is_flag=True,
    help="Instead, list the dropped databases that can be brought back, the most recent first.",
)
@pass_admin
def databases(
    admin: Admin, sort: str | None, limit: int | None, *, dropped: bool, **filters: str | None
) -> None:
    """List all databases, with their state, size and usage, and how many of their replicas are on
    nodes that are up."""
    if dropped:
        if sort or filters["prefix"] or filters["cursor"]:
            raise click.UsageError("--dropped can be combined only with --app and --limit")
        _list_dropped(admin, filters["app"], limit)
        return
    # Fetch one more row than is shown, to learn whether there is a next page.
    fetched = None if limit is None or sort else limit + 1
    answer: list[dict[str, Any]] = admin.request("database list", limit=fetched, **filters)
    if sort is not None:
        answer.sort(key=lambda database: -(database[sort.replace("-", "_")] or 0))
    shown = answer[:limit]
    next_page = list[str]()
    if sort is None and len(shown) < len(answer):
        # After a network partition, several databases may have the same name. They must be on one
        # page, because the cursor is a name.
        last = shown[-1]
        shown += [
            database
            for database in answer[limit:]
            if (database["app"], database["name"]) == (last["app"], last["name"])
        ]
        next_page.append(f"next page: --cursor {last['app']}/{last['name']}")
    table = new_table(
        "database", "state", "size", "queries", "wakes", "last used", "replicas", "members"
    )
    for database in shown:
        table.add_row(
            f"{database['app']}/{database['name']}",
            ", ".join([database["cluster_state"], *_restrictions(database)]),
            _format_size(database["size"]),
            f"{database['queries']:,}",
            f"{database['wakes']:,}",
            _format_time(database["last_used"]),
            f"{database['replicas']}/{database['replication_factor']}",
            " ".join(database.get("nodes", "-")),
        )
    admin.show(shown, table, *next_page)


def _list_dropped(admin: Admin, app: str | None, limit: int | None) -> None:
    dropped: list[dict[str, Any]] = admin.request("dropped", app=app)[:limit]
    table = new_table("database", "dropped", "incarnation", "copies", "back as")
    for database in dropped:
        table.add_row(
            f"{database['app']}/{database['name']}",
            time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(database["dropped"])),
            database["incarnation"],
            "complete" if database["complete"] else "may lack writes",
            database.get("back_as", ""),
        )
    admin.show(dropped, table)


@click.command()
@click.argument("database", metavar="[APP/NAME]", default="")
@click.option("--html", metavar="FILE", type=Path, help="Write a timeline to this file instead.")
@click.option(
    "--recording",
    "recordings",
    metavar="PATH",
    type=Path,
    multiple=True,
    help="For --html: a node's data/recorder, once for each node. Default: this node's.",
)
@pass_admin
def inspect(admin: Admin, database: str, html: Path | None, recordings: tuple[Path, ...]) -> None:
    """Show one database: its members, phase, epoch and seal, and the reasons for its state.

    With --html, write a timeline of what nodes have recorded about that database, or about all
    databases. No node has to run for that."""
    if html is not None:
        server.load("timeline", "inspect --html")(admin, html, database, recordings)
    if recordings or not database:
        raise click.UsageError(
            "--recording needs --html FILE" if recordings else "give APP/NAME, or --html FILE"
        )
    answer = admin.request("inspect", **name_of(database))
    names = {node["peer"]: node["name"] for node in admin.request("nodes")}
    shown: list[Table | str] = []
    for inspected in answer:
        lines = new_table("", "")
        here = (
            f"{inspected['state']}, rqlited {inspected['process']}"
            if inspected["state"]
            else "no replica on this node"
        )
        seal = (
            "none"
            if inspected["seal"] is None
            else f"epoch {inspected['seal']['epoch']}, index {inspected['seal']['applied']}"
        )
        for heading, text in (
            (
                "database",
                (f"{inspected['app']}/{inspected['name']}, incarnation {inspected['incarnation']}"),
            ),
            ("directory", inspected["internal"]),
            ("phase", inspected["phase"]),
            (
                "here",
                (
                    f"{here}{', leads' if inspected['leader'] else ''}"
                    f"{', serves queries' if inspected['open'] else ''}"
                ),
            ),
            ("size", _format_size(inspected["size"])),
            ("epoch", f"{inspected['epoch']}, promised here up to {inspected['promised']}"),
            ("seal", seal),
            ("HTTP port", str(inspected["http"] or "-")),
            ("waiting", f"{inspected['waiting']} clients"),
            ("sleeps after", _format_sleep_after(inspected["sleep_after"])),
            ("last error", inspected["error"] or "none"),
        ):
            lines.add_row(heading, with_names(text, names))
        members = new_table("member", "Raft address", "node id")
        for member in inspected["members"]:
            members.add_row(
                with_names(member["peer"], names),
                f"{member['host']}:{member['raft']}",
                f"join {member['join']}",
            )
        decisions = new_table("ago", "what", "because")
        for decision in inspected["decisions"]:
            decisions.add_row(
                f"{decision['ago_s']:.1f} s",
                decision["event"],
                with_names(decision["because"], names),
            )
        shown += [lines, members, decisions]
    admin.show(answer, *shown)


@click.command("sleep")
@click.argument("database", metavar="APP/NAME", required=False)
@click.option(
    "--all", "every", is_flag=True, help="Do this for all databases that this node knows."
)
@pass_admin
def sleep(admin: Admin, database: str | None, *, every: bool) -> None:
    """Make a database hibernate now, on all its nodes, and wait until it does. The next write wakes
    it. With --all, the command does not wait."""
    if every == (database is not None):
        raise click.UsageError("give either APP/NAME or --all")
    if database is None:
        admin.needs_operator = True
        answer = admin.request("sleep", all=True)
        admin.show(answer, answer["detail"])
        return
    admin.request("sleep", **name_of(database))
    deadline = time.monotonic() + _SLEEP_TIMEOUT_S
    while not (asleep := _is_asleep(admin, database)) and time.monotonic() < deadline:
        time.sleep(0.1)
    detail = f"{database} hibernates"
    if not asleep:
        detail = f"{database} is still awake, because it is in use or a member does not respond"
    admin.show({"detail": detail, "hibernating": asleep}, detail)


def _is_asleep(admin: Admin, database: str) -> bool:
    row = _listed(admin, **name_of(database))
    return row is not None and row["cluster_state"] == "hibernating"


@click.command()
@click.argument("database", metavar="APP/NAME")
@pass_admin
def wake(admin: Admin, database: str) -> None:
    """Wake a database, so that its next client does not wait."""
    answer = admin.request("wake", **name_of(database))
    admin.show(answer, answer["detail"])


@click.command()
@click.argument("database", metavar="APP/NAME")
@pass_admin
def cancel(admin: Admin, database: str) -> None:
    """End the running statements and the sessions of a database on all nodes, and roll back its
    open transactions. A running migration is stopped until `torpor migrate resume`. A write that is
    committing already is not interrupted."""
    answer = admin.request("cancel", **name_of(database))
    admin.show(answer, answer["detail"])


def _parse_max_size(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> int | None:
    if text is None or text == "default":
        return None if text is None else 0
    return max_size_of(text, ", or default")


def _parse_sleep_after(
    _context: click.Context, _parameter: click.Parameter, text: str | None
) -> float | str | None:
    if text is None or text in ("never", "default"):
        return text
    return seconds_of("--sleep-after", text, 0.1, 30 * 86400.0, ", or never, or default")


@click.command("set")
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--sleep-after",
    metavar="1h",
    callback=_parse_sleep_after,
    help="The idle time before it hibernates, `never`, or `default` for "
    "database.hibernation_timeout.",
)
@click.option(
    "--max-size",
    metavar="100MiB",
    callback=_parse_max_size,
    help="Its maximum size, at most database.max_size, or `default` for that setting.",
)
@click.option(
    "--replicas",
    metavar="1|3|5",
    type=click.IntRange(1),
    help="The number of replicas. The database keeps serving while replicas are added or removed.",
)
@click.option(
    "--block-writes",
    metavar="on|off",
    type=click.BOOL,
    help="Reject all writes. When the command returns, no further one commits.",
)
@click.option("--block-reads", metavar="on|off", type=click.BOOL, help="Reject reads and writes.")
@click.option(
    "--delete-protection",
    metavar="on|off",
    type=click.BOOL,
    help="Reject a drop, and a restore or an import that replaces it.",
)
@click.option(
    "--foreign-keys",
    type=click.Choice(["on", "off"]),
    help="Whether foreign keys are enforced, unless a connection's own pragma says otherwise.",
)
@pass_admin
def set_(
    admin: Admin, database: str, foreign_keys: str | None, **options: float | str | None
) -> None:
    """Change the settings of a database, which needs a key of scope admin. Without an option, show
    them."""
    changes = {name: value for name, value in options.items() if value is not None}
    if changes and foreign_keys is not None:
        # --foreign-keys is stored in another place than the other settings, so one of the two
        # changes could fail alone.
        raise click.UsageError("change --foreign-keys in a command of its own")
    if changes:
        answer = admin.request("set", **changes, **name_of(database))
        admin.show(answer, answer["detail"])
        return
    # The HTTP client takes long to load, and the other commands here do not need it on a node.
    from torpor.cli.target import target

    row = _listed(admin, **name_of(database)) if foreign_keys is None else None
    settings: dict[str, object] = {}
    lines = [f"{database}: {', '.join(_restrictions(row))}"] if row and _restrictions(row) else []
    # The setting for foreign keys is stored in the database, so showing it needs a read.
    if not (row and row.get("block_reads")):
        with target(database, admin).opened() as handle:
            if foreign_keys is None:
                current = handle.settings()
            else:
                current = handle.configure(foreign_keys=foreign_keys == "on")
        settings["foreign_keys"] = current.foreign_keys
        lines.append(f"{database}: foreign keys are {'on' if current.foreign_keys else 'off'}")
    if row:
        settings |= {"sleep_after": row["sleep_after"], "replicas": row["replication_factor"]}
        settings |= {name: row.get(name, False) for name in ("max_size", *_RESTRICTIONS)}
        lines.append(f"sleeps after: {_format_sleep_after(row['sleep_after'])}")
        lines.append(f"max size: {_format_size(row['max_size']) if row['max_size'] else 'default'}")
        lines.append(f"replicas: {row['replication_factor']}")
    admin.show(settings, *lines)


def _restrictions(row: dict[str, Any]) -> list[str]:
    return [shown for name, shown in _RESTRICTIONS.items() if row.get(name)]


def _listed(admin: Admin, app: str, name: str) -> dict[str, Any] | None:
    """Return a database's row of ``torpor databases``, or None if it does not exist or the key may
    not list databases."""
    caller = admin.request("whoami")
    if caller["scope"] not in ("admin", "operator") or caller["databases"] != "*":
        return None
    rows = admin.request("database list", app=app, prefix=name, limit=1)
    return next((row for row in rows if row["name"] == name), None)


@click.command("drop")
@click.argument("database", metavar="APP/NAME")
@click.option("--incarnation", default="", help="The database's id, if two have this name.")
@click.option(
    "--erase",
    is_flag=True,
    help="Also delete its history everywhere, and that of earlier databases of this name.",
)
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def drop(admin: Admin, database: str, incarnation: str, *, erase: bool, yes: bool) -> None:
    """Drop a database on all its nodes. Its name is free at once."""
    consequence = "This cannot be undone." if erase else "For a time, torpor undrop brings it back."
    admin.confirm(f"The clients of {database} lose it at once. {consequence} Drop it?", yes=yes)
    if not erase:
        answer = admin.request("drop", incarnation=incarnation, **name_of(database))
        admin.show(answer, f"{database}: {answer['detail']}")
        return
    answer = admin.request("erase", incarnation=incarnation, drop=True, **name_of(database))
    app = name_of(database)["app"]
    forks = [f"{app}/{fork} began with its rows, and is not erased" for fork in answer["forks"]]
    admin.show(answer, f"{database}: {answer['detail']}", *forks)
    if not answer["done"]:
        raise click.exceptions.Exit(1)


def _format_sleep_after(after: float | str) -> str:
    """Describe a database's ``sleep_after`` setting, which is seconds, ``never`` or ``default``."""
    if isinstance(after, str):
        return "never" if after == "never" else "database.hibernation_timeout"
    return f"{after:g} s without a query"


def _format_size(count: int | None) -> str:
    """Format a size in bytes. None, which means that the database has no replica here, is shown as
    ``-``."""
    if count is None:
        return "-"
    return f"{count >> 10} KiB" if count < 1 << 20 else f"{count / (1 << 20):,.1f} MiB"


def _format_time(seconds: int | None) -> str:
    return "-" if seconds is None else time.strftime("%Y-%m-%d %H:%M", time.localtime(seconds))
