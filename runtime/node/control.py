"""How an operator's commands reach a running node, over a Unix socket.

The socket is in the node's data directory. Only the node's own user may open it (mode 0600, in a
directory that the node owns). Each connection has one request and one answer, both bounded. A wrong
request gets an answer that names the error, and never harms the node.

A request is one line of JSON, ``{"do": "status"}``; the answer is one line, ``{"ok": …}`` or
``{"error": "…"}``. A page of a listing also has ``"cursor"``, with which the next page is
requested. The command ``torpor`` (:mod:`runtime.cli.torpor`) uses it. A request that changes
something goes to the engine as an input like any other, so the flight recorder has it."""

from __future__ import annotations

import contextlib
import inspect
import json
import os
import re
import socket
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final, get_args

import attrs
import msgspec
import structlog
import trio

from protocol.cluster import quotas
from protocol.cluster.known_nodes import quorum_lost
from protocol.drop.newest import newest
from protocol.effects import Answer
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import (
    CreateKey,
    DatabaseRequest,
    Decommission,
    DropDatabase,
    Input,
    PutToSleep,
    Retire,
    RevokeKey,
    SetLimits,
    SetPreference,
)
from protocol.node import Node
from protocol.report import views
from protocol.report.advice import Finding
from protocol.wire.records import SCOPES, UNSET, LimitKind, Record, Scope
from runtime.gateway.node_side.workers import NotRestarted
from runtime.monitoring import status
from runtime.monitoring.monitor import Monitor
from runtime.node.console import ConsoleHost
from runtime.node.recoveries import Recoveries, Recovery
from runtime.node.rpc import SOCKET, TIMEOUT_S, Rejected, short, timeout_of
from runtime.node_names import with_names

LINE: Final = 64 * 1024
"""The most bytes that a request may have."""
CONNECTIONS: Final = 32
PAGE: Final = 250
"""The most names in one answer of a listing."""

log = structlog.stdlib.get_logger("control")
_LIMITS: Final[tuple[LimitKind, ...]] = get_args(LimitKind)
_POLLS: Final = 20
_POLL_S: Final = 0.1
"""How often, and how far apart, a recovery compares the replicas."""


@attrs.frozen
class _Page:
    rows: list[dict[str, Any]]
    cursor: str
    """Empty: this is the last page."""


class Control:
    """``engine`` is only read, never changed. ``feed`` is :meth:`runtime.node.driver.Driver.feed`,
    and ``clock`` the driver's clock. ``about`` returns what the process adds to the status
    (version, pid, addresses). ``restart`` is
    :meth:`runtime.gateway.node_side.workers.GatewayHost.restart`."""

    def __init__(
        self,
        engine: Node,
        feed: Callable[[Input], None],
        clock: Callable[[], int],
        about: Callable[[], Mapping[str, Any]],
        restart: Callable[[], Awaitable[int]],
        monitor: Monitor,
        recoveries: Recoveries,
        console: ConsoleHost | None,
    ) -> None:
        self._engine = engine
        self._feed = feed
        self._clock = clock
        self._about = about
        self._restart = restart
        self._monitor = monitor
        self._recoveries = recoveries
        self._names = monitor.names.shown
        self._console = console
        self._requests = 0
        self._waiting: dict[int, tuple[trio.Event, list[Answer]]] = {}
        self._do: dict[str, Callable[[Mapping[str, Any]], Any]] = {
            "status": self._status,
            "nodes": lambda _: self._node(views.node(engine.state, clock()))["peers"],
            "names": lambda _: self._names(),
            "figures": self._figures,
            "overview": lambda _: monitor.overview(),
            "problems": self._problems,
            "replicas": lambda request: monitor.replicas(self._record(request)),
            "console": self._console_link,
            "wake": self._wake,
            "databases": self._databases,
            "uses": self._uses,
            "inspect": self._inspect,
            "retire": self._retire,
            "decommission": self._decommission,
            "sleep": self._sleep,
            "set": self._set,
            "drop": self._drop,
            "recovery": lambda request: msgspec.to_builtins(
                recoveries.of(str(request.get("database")))
            ),
            "log ends": lambda request: monitor.log_ends(
                str(request.get("internal")), str(request.get("incarnation"))
            ),
            "recovery begin": self._begin_recovery,
            "recovery imports": lambda request: recoveries.importing(str(request.get("database"))),
            "recovery end": lambda request: recoveries.end(str(request.get("database"))),
            "restart-gateway": self._restart_gateway,
            "apps": self._apps,
            "app set": self._app_set,
            "keys": self._keys,
            "key create": self._key_create,
            "key revoke": self._key_revoke,
        }

    async def run(
        self, data_dir: Path, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serve until cancelled. Raises OSError when the socket cannot be made."""
        path = data_dir / SOCKET
        # This node holds the directory's lock, so the process that made the socket has ended.
        path.unlink(missing_ok=True)
        server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with short(data_dir) as directory:
                # Bind under a mask: between a bind and a chmod anyone could connect.
                mask = os.umask(0o177)
                try:
                    server.bind(f"{directory}/{SOCKET}")
                finally:
                    os.umask(mask)
            server.listen(CONNECTIONS)
            server.setblocking(False)
            slots = trio.CapacityLimiter(CONNECTIONS)

            async def one(stream: trio.SocketStream) -> None:
                async with slots, stream:
                    with (
                        trio.move_on_after(TIMEOUT_S) as scope,
                        contextlib.suppress(trio.BrokenResourceError),
                    ):
                        await stream.send_all(await self._reply(stream, scope) + b"\n")

            listener = trio.SocketListener(trio.socket.from_stdlib_socket(server))
            task_status.started()
            await trio.serve_listeners(one, [listener])
        finally:
            server.close()
            path.unlink(missing_ok=True)

    async def _reply(self, stream: trio.SocketStream, scope: trio.CancelScope) -> bytes:
        try:
            request = await _line(stream)
            do = self._do.get(str(request.get("do")))
            if do is None:
                raise Rejected(
                    f"{request.get('do')!r} is not known; there are {', '.join(sorted(self._do))}"
                )
            scope.deadline += timeout_of(request["do"]) - TIMEOUT_S
            answer = do(request)
            if inspect.isawaitable(answer):
                answer = await answer
            if isinstance(answer, _Page):
                return json.dumps({"ok": answer.rows, "cursor": answer.cursor}).encode()
            return json.dumps({"ok": answer}).encode()
        except Rejected as refused:
            return json.dumps({"error": with_names(str(refused), self._names())}).encode()
        except Exception:  # a bug in a view must not end the node; the operator sees it in the log
            log.exception("control request failed")
            return b'{"error": "the node could not answer; see its log"}'

    async def _operate(self, make: Callable[[int], Input]) -> Answer:
        """Feed an operator's input to the engine and return its answer. ``make`` gets the request's
        number. These numbers are negative, since gateway workers use the others."""
        self._requests -= 1
        arrived = self._waiting[self._requests] = (trio.Event(), list[Answer]())
        request = self._requests
        try:
            self._feed(make(request))
            await arrived[0].wait()
            return arrived[1][0]
        finally:
            del self._waiting[request]

    def answered(self, answer: Answer) -> None:
        """Take the engine's answer to an operator's input. Ignore it if the request waits no
        longer."""
        waiting = self._waiting.get(answer.request)
        if waiting is not None:
            waiting[1].append(answer)
            waiting[0].set()

    # The requests.

    def _status(self, _request: Mapping[str, Any]) -> Any:
        """Its ``problems`` are those that this node knows without querying another one."""
        view = views.node(self._engine.state, self._clock())
        return {
            **self._node(view),
            **self._about(),
            "problems": self._shown_problems(view.advice),
            "console": "" if self._console is None else self._console.url,
        }

    async def _problems(self, _request: Mapping[str, Any]) -> Any:
        """The problems of the whole cluster."""
        elsewhere = await self._monitor.problems_elsewhere()
        return self._shown_problems(
            (*views.node(self._engine.state, self._clock()).advice, *elsewhere)
        )

    def _shown_problems(self, findings: Iterable[Finding]) -> list[dict[str, Any]]:
        own = (*self._recoveries.problems(), *self._monitor.problems(), *self._monitor.forecast())
        return status.problems((*findings, *own), self._names(), time.time())

    def _node(self, view: views.NodeView) -> dict[str, Any]:
        node, names = status.of(view), self._names()
        del node["advice"]
        for one in (node, *node["peers"]):
            one["name"] = names[one["peer"]]
        return node

    def _figures(self, _request: Mapping[str, Any]) -> Any:
        about = self._about()
        ends = about["tls"] and datetime.fromisoformat(about["tls"]["ends"]).timestamp()
        return self._monitor.figures() | {
            "name": self._names()[self._engine.state.config.peer],
            "writes_refused": int(bool(about["shortage"])),
            "certificate_expiry_timestamp_seconds": ends,
        }

    def _console_link(self, _request: Mapping[str, Any]) -> Any:
        if self._console is None:
            raise Rejected("this node has no console: set console.listen, and start it again")
        url, key = self._console.url, self._console.key
        return {"url": url, "key": key, "link": f"{url}/#key={key}"}

    def _page(self, request: Mapping[str, Any]) -> tuple[list[Record], str]:
        """``prefix`` is of APP/NAME, or of NAME if ``app`` is given. ``cursor`` is an APP/NAME, or
        then also a NAME."""
        prefix, cursor = str(request.get("prefix") or ""), str(request.get("cursor") or "")
        if request.get("app") is not None:
            prefix = f"{request['app']}/{prefix}"
            cursor = cursor if "/" in cursor else f"{request['app']}/{cursor}"
        if cursor and "/" not in cursor:
            raise Rejected(f"the cursor {cursor!r} names no application: write it as APP/NAME")
        limit = str(request.get("limit") or PAGE)
        if not re.fullmatch(r"[1-9][0-9]{0,17}", limit):
            raise Rejected("a limit is a whole number, at least 1")
        return views.page(self._engine.state, prefix, cursor, min(int(limit), PAGE))

    def _databases(self, request: Mapping[str, Any]) -> _Page:
        """Without the decisions about each, which are most of a view."""
        records, cursor = self._page(request)
        found = views.directory(self._engine.state, records)
        return _Page([self._shown(attrs.evolve(view, decisions=())) for view in found], cursor)

    async def _uses(self, request: Mapping[str, Any]) -> _Page:
        records, cursor = self._page(request)
        return _Page(await self._monitor.uses(records, first=not request.get("cursor")), cursor)

    def _inspect(self, request: Mapping[str, Any]) -> Any:
        return [self._shown(view) for view in self._named(request)]

    def _shown(self, view: views.DatabaseView) -> dict[str, Any]:
        """A database, and the size of its replica here, or None."""
        size = self._monitor.sizes.get(view.incarnation)
        return status.database(view, self._clock()) | {"size": size}

    def _named(self, request: Mapping[str, Any]) -> tuple[views.DatabaseView, ...]:
        """The databases of this name: more than one after a split. Raises :class:`Rejected`."""
        app, name = str(request.get("app")), str(request.get("name"))
        try:
            state = self._engine.state
            found = views.directory(state, state.living(DatabaseName(app, name).internal))
        except InvalidName:
            found = ()
        if not found:
            raise Rejected(
                f"no database {app}/{name} is known here; torpor databases lists those that are"
            )
        return found

    async def _sleep(self, request: Mapping[str, Any]) -> Any:
        if request.get("all"):
            return await self._done(lambda number: PutToSleep(0, number))
        chosen = self._chosen(request)
        return await self._done(lambda number: PutToSleep(0, number, chosen))

    async def _wake(self, request: Mapping[str, Any]) -> Any:
        """Request a database as a gateway does for its client."""
        creation = self._record(request).creation
        await self._done(
            lambda number: DatabaseRequest(0, number, creation.app, creation.name, creates=False)
        )
        return {"detail": f"{creation.app}/{creation.name} is awake"}

    async def _set(self, request: Mapping[str, Any]) -> Any:
        """Change what an operator wants for one database. What the request does not name stays."""
        chosen = self._chosen(request)
        before = self._engine.state.records[chosen].preference
        after = str(request.get("sleep_after", before.sleep_after))
        replicas = str(request.get("replicas", before.replicas))
        if not re.fullmatch(r"-1|\d{1,18}", after):
            raise Rejected("a time is a whole number of microseconds, 0 for never, or -1")
        if not re.fullmatch(r"\d{1,18}", replicas):
            raise Rejected("replicas is a whole number, or 0 for as many as at the creation")
        inherited = bool(request.get("inherited"))
        return await self._done(
            lambda number: SetPreference(0, number, chosen, int(after), int(replicas), inherited)
        )

    async def _drop(self, request: Mapping[str, Any]) -> Any:
        """Data that belongs to no database can be dropped too, by its incarnation (F80)."""
        named, state = str(request.get("incarnation")), self._engine.state
        chosen = named if named in state.orphans else self._chosen(request)
        sent_at, record = request.get("sent_at"), state.records.get(chosen)
        sent = round(sent_at * 1e6) if isinstance(sent_at, float) else 0
        lacking: tuple[str, ...] = ()
        if record is not None and record.phase == "quarantined":
            lacking = await self._monitor.lacking(record)
        return await self._done(lambda number: DropDatabase(0, number, chosen, lacking, sent))

    async def _begin_recovery(self, request: Mapping[str, Any]) -> Any:
        """Close the name, and drop the database. This may be repeated."""
        app, name, state = str(request.get("app")), str(request.get("name")), self._engine.state
        database = f"{app}/{name}"
        recovery = self._recoveries.of(database)
        if recovery is None:
            record = self._record(request)
            recovery = Recovery(record.incarnation, record.preference.sleep_after, record.wanted)
            needed = max(record.wanted, state.config.replication_factor)
            if len(self._monitor.live()) < needed:
                raise Rejected(f"{database} needs {needed} nodes: let other machines join first")
        await self._recoveries.begin(database, recovery)
        for record in state.living(DatabaseName(app, name).internal):
            if record.incarnation == recovery.incarnation:
                await self._check_newest(database, record)
            # That of an earlier try may have lost its machines too.
            if record.incarnation == recovery.incarnation or quorum_lost(state, record):
                await self._give_up(record)
        if (
            recovery.incarnation
            in state.orphans.keys() - state.records.keys() - state.replicas.keys()
        ):
            # The node has ended between the drop of an earlier try and the move to the trash.
            await self._done(
                lambda number: DropDatabase(0, number, recovery.incarnation, recovery=True)
            )
        return msgspec.to_builtins(recovery)

    async def _check_newest(self, database: str, record: Record) -> None:
        """The database may have served until its name was closed. Then the last writes reach this
        replica a moment later (F320). If they do not, the name is opened again."""
        newer: list[str] = []
        for _ in range(_POLLS):
            ends = await self._monitor.log_ends(record.creation.internal, record.incarnation)
            me = self._engine.state.config.peer
            newer = newest({peer: ends[peer] for peer in (me, *record.peers) if peer in ends})
            if not newer or me in newer:
                return
            await trio.sleep(_POLL_S)
        await self._recoveries.end(database)
        raise Rejected(
            f"{database} is not recovered: run the command on {newer[0]}, which has more"
        )

    async def _give_up(self, record: Record) -> Any:
        """Drop a database, also if too few of its members have a replica to agree on that."""
        lacking = await self._monitor.lacking(record)
        return await self._done(
            lambda number: DropDatabase(0, number, record.incarnation, lacking, recovery=True)
        )

    def _record(self, request: Mapping[str, Any]) -> Record:
        return self._engine.state.records[self._chosen(request)]

    def _chosen(self, request: Mapping[str, Any]) -> str:
        """The incarnation for which the name stands, or the one that the request names: after a
        split there may be several. Raises :class:`Rejected`."""
        found = self._named(request)
        wanted = str(request.get("incarnation") or "")
        if wanted and wanted not in {one.incarnation for one in found}:
            raise Rejected(f"no incarnation {wanted} of this name is known here")
        view = next((one for one in found if one.phase != "quarantined"), found[0])
        return wanted or view.incarnation

    def _peer(self, text: str) -> str:
        """The peer id for a name or a peer id. Raises :class:`Rejected`."""
        if text in self._engine.state.known or text in self._engine.state.retired:
            return text
        meant = self._monitor.names.meant(text)
        if not meant:
            raise Rejected(f"{text} is no known node; torpor nodes lists those that are")
        if len(meant) > 1:
            each = " or ".join(self._names()[peer] for peer in meant)
            raise Rejected(f"{len(meant)} nodes are called {text}: write {each}")
        return meant[0]

    async def _retire(self, request: Mapping[str, Any]) -> Any:
        """Collect what only other nodes know. The engine decides (:mod:`protocol.drop.guards`)."""
        peer, force = self._peer(str(request.get("peer"))), request.get("force") or ""
        if force not in ("", "running", "lose-writes"):
            raise Rejected("force is running or lose-writes")
        sole = await self._monitor.sole_writes(peer) if force == "running" else ()
        responds = sole is not None and await self._monitor.answers(peer)
        return await self._done(lambda number: Retire(0, number, peer, force, responds, sole or ()))

    async def _decommission(self, request: Mapping[str, Any]) -> Any:
        peer = self._peer(str(request.get("peer") or self._engine.state.config.peer))
        return await self._done(
            lambda number: Decommission(0, number, peer, not request.get("keep"))
        )

    def _apps(self, _request: Mapping[str, Any]) -> Any:
        """Each application that has databases or limits. A limit that is not set is None."""
        state = self._engine.state
        limited = {one.app for one in state.quotas.values() if one.value != UNSET}
        return [
            {"app": app, "databases": state.catalog.per_app[app]}
            | {
                f"max_{kind}": None if (value := quotas.value(state, app, kind)) == UNSET else value
                for kind in _LIMITS
            }
            for app in sorted(limited.union(state.catalog.per_app))
        ]

    async def _app_set(self, request: Mapping[str, Any]) -> Any:
        given: dict[LimitKind, str] = {one: str(request[one]) for one in _LIMITS if one in request}
        if not given or not all(re.fullmatch(r"-1|[0-9]{1,18}", one) for one in given.values()):
            raise Rejected("a limit is a whole number, 0 for none, or -1 for that of the settings")
        values: tuple[tuple[LimitKind, int], ...] = tuple((k, int(v)) for k, v in given.items())
        return await self._done(
            lambda number: SetLimits(0, number, str(request.get("app")), values)
        )

    def _keys(self, request: Mapping[str, Any]) -> Any:
        app = request.get("app")
        return [
            status.of(view) for view in views.keys(self._engine.state) if app in (None, view.app)
        ]

    async def _key_create(self, request: Mapping[str, Any]) -> Any:
        """The key's text stays with the program that made it. Only its digest arrives here and is
        recorded (F87)."""
        scope: Scope | None = next((one for one in SCOPES if one == request.get("scope")), None)
        if scope is None:
            raise Rejected(f"a key's scope is one of {', '.join(SCOPES)}")
        try:
            digest, expires = (
                bytes.fromhex(str(request.get("sha256"))),
                int(str(request.get("expires", 0))),
            )
        except ValueError:
            raise Rejected(
                "a key is created by its SHA-256 in hex, and expires at a whole number "
                "of Unix seconds"
            ) from None
        who = (str(request.get("id")), digest, str(request.get("app")))
        name, databases = str(request.get("name", "")), str(request.get("databases", "*"))
        return await self._done(
            lambda number: CreateKey(0, number, *who, scope, expires, name, databases)
        )

    async def _key_revoke(self, request: Mapping[str, Any]) -> Any:
        return await self._done(lambda number: RevokeKey(0, number, str(request.get("id"))))

    async def _done(self, make: Callable[[int], Input]) -> dict[str, str]:
        names = self._names()  # before a node is retired
        answer = await self._operate(make)
        detail = with_names(answer.detail, names)
        if answer.problem is not None:
            raise Rejected(detail)
        return {"detail": detail}

    async def _restart_gateway(self, _request: Mapping[str, Any]) -> Any:
        try:
            return {"workers": await self._restart()}
        except NotRestarted as failed:
            raise Rejected(str(failed)) from None


async def _line(stream: trio.SocketStream) -> Mapping[str, Any]:
    data = b""
    while not data.endswith(b"\n"):
        more = await stream.receive_some(LINE)
        data += more
        if not more or len(data) > LINE:
            raise Rejected("a request is one line of JSON")
    try:
        request = json.loads(data)
    except ValueError:
        request = None
    if not isinstance(request, dict):
        raise Rejected("a request is one JSON object on one line")
    return request  # pyright: ignore[reportUnknownVariableType] (its values are looked at one by one)
