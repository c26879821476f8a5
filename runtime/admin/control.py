"""Runs the operations of :mod:`runtime.operations`, for the control socket and for the gateway.

The socket is in the node's data directory. Only the node's own user may open it (mode 0600, in a
directory that the node owns), and is an operator. Each connection has one request and one answer,
both bounded. A wrong request gets an answer that names the error, and never harms the node.

A request is one line of JSON, ``{"do": "status"}``; the answer is one line, ``{"ok": …}`` or
``{"error": "…"}``. A page of a listing also has ``"cursor"``, with which the next page is
requested. A gateway worker sends the same requests as frames, with the identity of their caller.

A request that changes something goes to the engine as an input like any other, so the flight
recorder has it."""

from __future__ import annotations

import contextlib
import inspect
import json
import math
import os
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import attrs
import msgspec
import structlog
import trio

from protocol import limits
from protocol.cluster import quotas, upgrade
from protocol.effects import Answer
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import (
    CreateKey,
    DatabaseRequest,
    Decommission,
    DropDatabase,
    FinalizeUpgrade,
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
from protocol.wire.records import UNSET, LimitKind, Record
from runtime import operations
from runtime.admin import status
from runtime.admin.metrics.supervisor import MetricsHost
from runtime.admin.monitor import Monitor
from runtime.admin.rotation import Rotation
from runtime.admin.rpc import SOCKET, short
from runtime.audit import AuditLog
from runtime.channel import frames
from runtime.gateway.callers.key_ring import id_of, new_key
from runtime.gateway.node_side.workers import GatewayHost, NotRestarted
from runtime.history.handlers.backups import Backups
from runtime.history.handlers.dropped import Dropped
from runtime.history.handlers.erasure import Erasures
from runtime.history.handlers.imports import Imports
from runtime.history.handlers.past import Past
from runtime.history.handlers.reconfiguration import Operate
from runtime.history.handlers.recovery import Recovery
from runtime.migrations.commands import Migrations
from runtime.network.join.server import JoinServer
from runtime.node_names import with_names
from runtime.operations import OPERATIONS, OPERATOR, PAGE, Identity, Operation, Rejected, timeout_of

LINE: Final = operations.FILES_BYTES
"""The most bytes that a request may have."""
CONNECTIONS: Final = 32
READ_S: Final = 30.0
"""Seconds for a request to arrive."""
KEYS_OF_APP: Final = limits.KEYS // 10
"""Keys are never deleted, and a cluster has room for only so many. An application's own keys may
create this many, and must leave as many for operators."""

A = TypeVar("A", bound=operations.Arguments)
_Named = operations.OneDatabase | operations.Sleep

_FINALIZE_S: Final = 15.0

log = structlog.stdlib.get_logger("control")
_LIMITS: Final[tuple[LimitKind, ...]] = ("size", "databases", "rate")
_AUDITED_S: Final = 2.0
"""Seconds for which a response waits until its entry in the audit log has reached the disk."""
_BUCKET_FIGURES: Final = ("lag_seconds", "faults", "requests", "restore_tests")
_COUNTED: Final = ("size", "queries", "wakes", "last_used", "replicas", "health")
_IDLE: Final = {"never": 0, "default": -1}
"""As in :class:`protocol.wire.records.Preference`, whose other values are microseconds."""


@attrs.frozen
class _Page:
    rows: list[dict[str, Any]]
    cursor: str
    """The cursor of the next page, or an empty string if this is the last page."""


@attrs.frozen
class _Request(Generic[A]):
    given: A
    caller: Identity
    sent_at: float
    """When the request was sent, in seconds on this machine's monotonic clock, or 0 if that is
    unknown."""


class Control:
    """The server of the management operations. ``engine`` is only read, never changed. ``feed`` is
    :meth:`runtime.node.driver.Driver.feed`, and ``clock`` is the driver's clock. ``about`` returns
    what the process adds to the status (version, pid, addresses)."""

    def __init__(
        self,
        engine: Node,
        feed: Callable[[Input], None],
        clock: Callable[[], int],
        about: Callable[[], Mapping[str, Any]],
        gateway: GatewayHost,
        monitor: Monitor,
        dropped: Dropped,
        erasures: Erasures,
        imports: Imports,
        recovery: Recovery,
        rotation: Rotation,
        backups: Backups,
        migrations: Migrations,
        metrics: MetricsHost | None,
        audit: AuditLog,
        past: Callable[[Operate], Past],
    ) -> None:
        self._engine = engine
        self._feed = feed
        self._clock = clock
        self._about = about

        self._monitor = monitor
        self._erasures = erasures
        self._names = monitor.names.shown
        self._metrics = metrics
        self._requests = 0
        self._waiting: dict[int, tuple[trio.Event, list[Answer]]] = {}
        self._gateway = gateway
        self._audit = audit
        self.past: Final = past(self._operate)
        self.joins: JoinServer | None = None
        self._frames = trio.open_memory_channel[frames.Operate](math.inf)
        """The requests of gateway workers. The channel needs no bound of its own, because each
        worker limits its requests to the node."""
        self._do: dict[str, Callable[[_Request[Any]], Any]] = {
            "whoami": lambda request: request.caller,
            "status": self._status,
            "cluster status": self._cluster_status,
            "nodes": lambda _: self._node(views.node(engine.state, clock()))["peers"],
            "names": lambda _: self._names(),
            "figures": self._figures,
            "overview": lambda _: monitor.overview(),
            "top": lambda request: monitor.top.read(request.given),
            "problems": self._problems,
            "replicas": lambda request: monitor.replicas(self._record(request.given)),
            "gateway": lambda _: gateway.local_access(),
            "wake": self._wake,
            "databases": self._databases,
            "database list": self._database_list,
            "inspect": lambda request: [
                self._shown(record) for record in self._named(request.given)
            ],
            "join token": self._join_token,
            "retire": self._retire,
            "decommission": self._decommission,
            "upgrade finalize": self._finalize,
            "backup": lambda _: backups.status(),
            "backup waive": lambda request: backups.waive(request.given),
            "secret": lambda _: rotation.status(),
            "secret rotate": lambda request: rotation.rotate(
                request.given, {*map(self._peer, request.given.trust)}
            ),
            "sleep": self._sleep,
            "set": self._set,
            "drop": self._drop,
            "erase": self._erase,
            "dropped": lambda request: dropped.listed(request.given),
            "undrop": lambda request: dropped.undrop(request.given),
            "recover": lambda request: recovery.recover(request.given),
            "migrate check": lambda request: migrations.check(request.given),
            "migrate push": lambda request: migrations.push(request.given),
            "migrate status": lambda request: migrations.status(request.given),
            "migrate baseline": lambda request: migrations.baseline(request.given),
            "migrate pause": lambda request: migrations.pause(request.given),
            "migrate resume": lambda request: migrations.resume(request.given),
            "migrate undo": lambda request: migrations.undo(request.given),
            "migrate forget": lambda request: migrations.forget(request.given),
            "migrate failed": lambda request: migrations.failed(request.given),
            "import stage": lambda request: imports.stage(request.given),
            "import": lambda request: imports.apply(request.given),
            "import end": lambda request: imports.end(request.given),
            "create new": lambda request: imports.origins.create(request.given),
            "resize": self._resize,
            "restart-gateway": self._restart_gateway,
            "apps": self._apps,
            "app set": self._app_set,
            "keys": self._keys,
            "key create": self._key_create,
            "key revoke": self._key_revoke,
            "audit": lambda request: audit.read(request.given),
            "history": self._of_database(self.past.history),
            "resolve": self._of_database(self.past.resolve),
            "materialize": self._of_database(self.past.materialize),
            "bookmarks": self._of_database(self.past.bookmarks),
            "bookmark": self._of_database(self.past.bookmark),
            "bookmark delete": self._of_database(self.past.delete_bookmark),
            "fork": self._of_database(self.past.fork),
            "restore": self._of_database(self.past.restore),
        }
        assert self._do.keys() == OPERATIONS.keys()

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

            async def serve_connection(stream: trio.SocketStream) -> None:
                async with slots, stream:
                    with (
                        trio.move_on_after(READ_S) as scope,
                        contextlib.suppress(trio.BrokenResourceError),
                    ):
                        await stream.send_all(await self._reply(stream, scope) + b"\n")

            listener = trio.SocketListener(trio.socket.from_stdlib_socket(server))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._audit.run)
                nursery.start_soon(trio.serve_listeners, serve_connection, [listener])
                task_status.started()
                async for frame in self._frames[1]:
                    nursery.start_soon(self._respond, frame)
        finally:
            server.close()
            path.unlink(missing_ok=True)

    async def _reply(self, stream: trio.SocketStream, scope: trio.CancelScope) -> bytes:
        try:
            given = await _line(stream)
            do, sent_at = given.pop("do", None), given.pop("sent_at", None)
            operation = OPERATIONS.get(str(do))
            if operation is None:
                raise Rejected(f"{do!r} is not known; there are {', '.join(sorted(OPERATIONS))}")
            scope.deadline = trio.current_time() + timeout_of(operation.name)
            sent_at = sent_at if isinstance(sent_at, float) else 0.0
            answer = await self._perform(operation, OPERATOR, given, sent_at)
            if isinstance(answer, _Page):
                return json.dumps({"ok": answer.rows, "cursor": answer.cursor}).encode()
            return json.dumps({"ok": answer}, default=_plain).encode()
        except Exception as error:  # noqa: BLE001 (logged there)
            return json.dumps({"error": str(self._rejection(error))}).encode()

    def from_gateway(self, frame: frames.Operate | frames.Audited) -> None:
        """Take a worker's request, or its report of a change that it has made itself."""
        if isinstance(frame, frames.Operate):
            self._frames[0].send_nowait(frame)
        else:
            caller, given = Identity(*frame.caller), msgspec.json.decode(frame.arguments)  # pyright: ignore[reportArgumentType]
            self._audit.record(caller, frame.operation, given, frame.outcome, frame.request_id)

    async def _respond(self, frame: frames.Operate) -> None:
        operation, caller = OPERATIONS[frame.operation], Identity(*frame.caller)  # pyright: ignore[reportArgumentType]
        # No response is needed after the timeout, because the worker has its own deadline.
        with trio.move_on_after(timeout_of(operation.name)):
            try:
                given = msgspec.json.decode(frame.arguments)
                answer = await self._perform(
                    operation, caller, given, frame.sent_at, frame.request_id
                )
                response = frames.Operated(frame.request, _body(operation, caller, answer))
            except Exception as error:  # noqa: BLE001 (logged there)
                rejected = self._rejection(error)
                response = frames.Answer(frame.request, rejected.problem, str(rejected))
            self._gateway.send(frame.worker, response)

    def _rejection(self, error: Exception) -> Rejected:
        """Turn any error into a rejection for the caller. An unexpected error is logged for the
        operator, because a bug in a view must not end the node."""
        if isinstance(error, Rejected):
            return Rejected(with_names(str(error), self._names()), error.problem)
        log.error("control request failed", exc_info=error)
        return Rejected("the node could not answer; see its log", "internal-error")

    async def _perform(
        self,
        operation: Operation,
        caller: Identity,
        given: Mapping[str, Any],
        sent_at: float,
        request_id: str = "",
    ) -> Any:
        """Validate, authorize, run and audit one request. Raises :class:`Rejected`."""
        try:
            arguments = msgspec.convert(given, operation.takes, strict=False)
        except msgspec.ValidationError as error:
            raise Rejected(f"the request is not understood: {error}", "bad-request") from None
        outcome, logged = "unknown", msgspec.to_builtins(arguments)
        if "files" in logged:
            # Log only the number of files, because their SQL may contain anything.
            logged["files"] = len(logged["files"])
        try:
            arguments = operations.authorized(operation, caller, arguments)
            if isinstance(arguments, operations.RevokeKey) and caller.scope == "operator":
                logged.setdefault("app", min(self._owners(arguments.id), default=""))
            answer = self._do[operation.name](_Request(arguments, caller, sent_at))
            if inspect.isawaitable(answer):
                answer = await answer
            if isinstance(answer, operations.NewKey):
                logged |= {"id": answer.id, "scope": answer.scope}
            elif isinstance(answer, operations.Resolved | operations.Forked | operations.Restored):
                # Log the result too. For a restore, it says how to undo the restore.
                logged |= msgspec.to_builtins(answer)
            outcome = "ok"
            return answer
        except Rejected as rejected:
            outcome = "unknown" if rejected.problem == "members-unheard" else rejected.problem
            raise
        finally:
            if operation.changes:
                self._audit.record(caller, operation.name, logged, outcome, request_id)
                with trio.move_on_after(_AUDITED_S):
                    await self._audit.stored()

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

    async def operate(self, make: Callable[[int], Input]) -> Answer:
        """Call :meth:`_operate` on behalf of another part of the node."""
        return await self._operate(make)

    async def wake(self, record: Record) -> Answer:
        """Request a database as a gateway does for its client."""
        app, name = record.creation.app, record.creation.name
        return await self._operate(lambda n: DatabaseRequest(0, n, app, name, creates=False))

    def answered(self, answer: Answer) -> None:
        """Take the engine's answer to an operator's input. Ignore it if the request waits no
        longer."""
        waiting = self._waiting.get(answer.request)
        if waiting is not None:
            waiting[1].append(answer)
            waiting[0].set()

    # The requests.

    def _status(self, _request: object) -> Any:
        """Return this node's status. Its ``problems`` are only those that this node knows without
        querying another one."""
        view = views.node(self._engine.state, self._clock())
        return {
            **self._node(view),
            **self._about(),
            "problems": self._shown_problems(view.advice),
            "metrics": "" if self._metrics is None else self._metrics.url,
        }

    async def _cluster_status(self, request: object) -> Any:
        problems = await self._problems(request)
        return self._status(request) | {"problems": problems}

    async def _problems(self, _request: object) -> Any:
        """The problems of the whole cluster."""
        elsewhere = await self._monitor.problems_elsewhere()
        return self._shown_problems(
            (*views.node(self._engine.state, self._clock()).advice, *elsewhere)
        )

    def _shown_problems(self, findings: Iterable[Finding]) -> list[dict[str, Any]]:
        own = (*self._monitor.problems(), *self._monitor.forecast())
        return status.problems((*findings, *own), self._names(), time.time())

    def _node(self, view: views.NodeView) -> dict[str, Any]:
        node, names = status.of(view), self._names()
        del node["advice"]
        for described in (node, *node["peers"]):
            described["name"] = names[described["peer"]]
        return node

    def _figures(self, _request: object) -> Any:
        about = self._about()
        ends = about["tls"] and datetime.fromisoformat(about["tls"]["ends"]).timestamp()
        bucket: Mapping[str, Any] = about["bucket"] or {}
        return self._monitor.figures() | {
            **{f"bucket_{name}": bucket.get(name) for name in _BUCKET_FIGURES},
            "name": self._names()[self._engine.state.config.peer],
            "writes_refused": int(bool(about["shortage"])),
            "certificate_expiry_timestamp_seconds": ends,
        }

    def _page(self, given: operations.Paged) -> tuple[list[Record], str]:
        prefix, cursor = given.prefix, given.cursor
        if given.app:
            prefix = f"{given.app}/{prefix}"
            cursor = cursor if "/" in cursor else f"{given.app}/{cursor}"
        if cursor and "/" not in cursor:
            detail = f"the cursor {cursor!r} names no application: write it as APP/NAME"
            raise Rejected(detail, "bad-request")
        return views.page(self._engine.state, prefix, cursor, min(given.limit, PAGE))

    def _databases(self, request: _Request[operations.Paged]) -> _Page:
        """Return a page of databases without querying another node. The decisions about each
        database are left out, because they make up most of a view."""
        records, cursor = self._page(request.given)
        found = views.directory(self._engine.state, records)
        return _Page([self._shown(attrs.evolve(view, decisions=())) for view in found], cursor)

    async def _database_list(self, request: _Request[operations.Paged]) -> _Page:
        known, names = self._databases(request), self._names()
        records, _ = self._page(request.given)
        rows = await self._monitor.uses(records, first=not request.given.cursor)
        uses = {row["incarnation"]: row for row in rows}
        for row in known.rows:
            use = uses[row["incarnation"]]
            row.update({key: use[key] for key in _COUNTED}, cluster_state=use["state"])
            row["nodes"] = sorted(
                names.get(member["peer"], "(retired)") for member in row["members"]
            )
        return known

    def _shown(self, view: views.DatabaseView) -> dict[str, Any]:
        """Return a database as JSON, with the size of its replica on this node, or None if that is
        unknown."""
        size = self._monitor.sizes.get(view.incarnation)
        word = next((word for word, value in _IDLE.items() if value == view.sleep_after), None)
        idle = word or view.sleep_after / 1e6
        return status.database(view, self._clock()) | {"size": size, "sleep_after": idle}

    def _named(self, given: _Named) -> tuple[views.DatabaseView, ...]:
        """Return the databases that have this name. There can be more than one after a split.
        Raises :class:`Rejected` if there is none."""
        app, name = given.app, given.name
        try:
            state = self._engine.state
            found = views.directory(state, state.living(DatabaseName(app, name).internal))
        except InvalidName:
            found = ()
        if not found:
            raise Rejected(
                f"no database {app}/{name} is known here; torpor databases lists those that are",
                "no-such-database",
            )
        return found

    async def _sleep(self, request: _Request[operations.Sleep]) -> Any:
        if request.given.all and (request.given.app or request.given.name):
            raise Rejected("all is for the whole cluster: leave out app and name", "bad-request")
        if request.given.all:
            return await self._done(lambda number: PutToSleep(0, number))
        chosen = self._chosen(request.given)
        return await self._done(lambda number: PutToSleep(0, number, chosen))

    async def _wake(self, request: _Request[operations.OneDatabase]) -> Any:
        """Request a database as a gateway does for its client."""
        creation = self._record(request.given).creation
        await self._done(
            lambda number: DatabaseRequest(0, number, creation.app, creation.name, creates=False)
        )
        return {"detail": f"{creation.app}/{creation.name} is awake"}

    async def _set(self, request: _Request[operations.SetDatabase]) -> Any:
        given, record = request.given, self._record(request.given)
        after, replicas = record.preference.sleep_after, record.preference.replicas
        if isinstance(given.sleep_after, str):
            after = _IDLE[given.sleep_after]
        elif given.sleep_after is not msgspec.UNSET:
            after = round(given.sleep_after * 1e6)
        if given.replicas is not msgspec.UNSET:
            replicas = given.replicas
        return await self._done(
            lambda number: SetPreference(0, number, record.incarnation, after, replicas)
        )

    async def _resize(self, request: _Request[operations.SetDatabase]) -> Any:
        record = self._record(request.given)
        after, replicas = record.preference.sleep_after, request.given.replicas or 0
        return await self._done(
            lambda number: SetPreference(
                0, number, record.incarnation, after, replicas, inherited=True
            )
        )

    async def _drop(self, request: _Request[operations.OneDatabase]) -> Any:
        """Drop a database. An operator can also drop data that belongs to no database, by naming
        its incarnation."""
        named, state = request.given.incarnation, self._engine.state
        is_orphan = named in state.orphans and request.caller.scope == "operator"
        chosen = named if is_orphan else self._chosen(request.given)
        sent, record = round(request.sent_at * 1e6), state.records.get(chosen)
        lacking: tuple[str, ...] = ()
        if record is not None and record.phase == "quarantined":
            lacking = await self._monitor.lacking(record)
        return await self._done(lambda number: DropDatabase(0, number, chosen, lacking, sent))

    async def _erase(self, request: _Request[operations.Erase]) -> Any:
        given, dropped = request.given, list[str]()
        if given.drop:
            # If there is no such database, it was dropped before.
            with contextlib.suppress(Rejected):
                dropped.append(self._chosen(given))
        for chosen in dropped:
            target = operations.OneDatabase(app=given.app, name=given.name, incarnation=chosen)
            await self._drop(_Request(target, request.caller, request.sent_at))
        return await self._erasures.erase(given, dropped)

    def _of_database(self, run: Callable[[Record, Any], Any]) -> Callable[[_Request[Any]], Any]:
        return lambda request: run(self._record(request.given), request.given)

    def _record(self, given: _Named) -> Record:
        return self._engine.state.records[self._chosen(given)]

    def _chosen(self, given: _Named) -> str:
        """The incarnation for which the name stands, or the one that the request names: after a
        split there may be several. Raises :class:`Rejected`."""
        found, wanted = self._named(given), given.incarnation
        if wanted and wanted not in {record.incarnation for record in found}:
            raise Rejected(
                f"no incarnation {wanted} of this name is known here", "no-such-database"
            )
        view = next((record for record in found if record.phase != "quarantined"), found[0])
        return wanted or view.incarnation

    def _peer(self, text: str) -> str:
        """The peer id for a name or a peer id. Raises :class:`Rejected`."""
        if text in self._engine.state.known or text in self._engine.state.retired:
            return text
        meant = self._monitor.names.meant(text)
        if not meant:
            raise Rejected(f"{text} is no known node; torpor nodes lists those that are")
        if len(meant) > 1:
            choices = " or ".join(self._names()[peer] for peer in meant)
            raise Rejected(f"{len(meant)} nodes are called {text}: write {choices}")
        return meant[0]

    def _join_token(self, request: _Request[operations.JoinToken]) -> Any:
        if self.joins is None:
            raise Rejected(
                "no machine can join through this node: set node.join_listen to 0.0.0.0:9345, and "
                "start it again"
            )
        return self.joins.invitation(request.given.lifetime)

    async def _retire(self, request: _Request[operations.Retire]) -> Any:
        """Retire a node. This method only collects the facts that other nodes know, and the engine
        decides (:mod:`protocol.drop.guards`)."""
        peer, force = self._peer(request.given.peer), request.given.force
        sole = await self._monitor.sole_writes(peer) if force == "running" else ()
        responds = sole is not None and await self._monitor.answers(peer)
        done = await self._done(lambda number: Retire(0, number, peer, force, responds, sole or ()))
        advice = "its machine has the cluster secret until you run: torpor secret rotate"
        return {"detail": f"{done['detail']}; {advice}"}

    async def _decommission(self, request: _Request[operations.Decommission]) -> Any:
        if not request.given.peer and request.caller.key != operations.LOCAL:
            # Behind a load balancer, the responding node is any of them.
            raise Rejected("name the node; torpor nodes lists them", "bad-request")
        peer = self._peer(request.given.peer or self._engine.state.config.peer)
        return await self._done(
            lambda number: Decommission(0, number, peer, not request.given.undo)
        )

    async def _finalize(self, _request: object) -> Any:
        """Finalize an upgrade. The engine answers as soon as this node has prepared the version, so
        this method then waits for the other nodes."""
        done, state = await self._done(lambda n: FinalizeUpgrade(0, n)), self._engine.state
        with trio.move_on_after(_FINALIZE_S):
            while upgrade.inactive(state):  # noqa: ASYNC110 (no callback)
                await trio.sleep(0.02)
        if upgrade.inactive(state):
            waiting = ", ".join(self._names()[peer] for peer in upgrade.inactive(state))
            raise Rejected(
                f"the upgrade waits for {waiting}, and goes on by itself; see torpor status",
                "not-finalized",
            )
        return done

    def _apps(self, request: _Request[operations.OfApp]) -> Any:
        """Each application that has databases or limits. A limit that is not set is None."""
        state = self._engine.state
        stored = [limit for limit in state.quotas.values() if limit.kind in _LIMITS]
        limited = {limit.app for limit in stored if limit.value != UNSET}
        return [
            {"app": app, "databases": state.catalog.per_app[app]}
            | {
                f"max_{kind}": None if (value := quotas.value(state, app, kind)) == UNSET else value
                for kind in _LIMITS
            }
            for app in sorted(limited.union(state.catalog.per_app))
            if request.given.app in ("", app)
        ]

    async def _app_set(self, request: _Request[operations.SetLimits]) -> Any:
        given = msgspec.to_builtins(request.given)
        values: tuple[tuple[LimitKind, int], ...] = tuple(
            (kind, given[kind]) for kind in _LIMITS if kind in given
        )
        if not values:
            raise Rejected("nothing to change: give size, databases or rate", "bad-request")
        return await self._done(lambda number: SetLimits(0, number, request.given.app, values))

    def _keys(self, request: _Request[operations.OfApp]) -> Any:
        found = views.keys(self._engine.state)
        return [status.of(view) for view in found if request.given.app in ("", view.app)]

    async def _key_create(self, request: _Request[operations.CreateKey]) -> Any:
        """Create an API key. The engine gets only the key's digest, so no recording contains its
        text. A caller never chooses the digest, because with the digest of another key it could
        change what that key may do."""
        given = request.given
        if request.caller.scope != "operator":
            self._check_own_key(request.caller, given.expires)
        text, digest = new_key()
        key_id = id_of(text) or ""
        facts = (given.app, given.scope, given.expires, given.name, given.databases)
        done = await self._done(
            lambda number: CreateKey(0, number, key_id, bytes.fromhex(digest), *facts)
        )
        shown: dict[str, Any] = msgspec.structs.asdict(given) | done
        return operations.NewKey(id=key_id, revoked=False, key=text, **shown)

    def _check_own_key(self, caller: Identity, expires: int) -> None:
        """Check the limits on a key that an application creates itself: it must not have too many
        keys, and the new key must not outlive the caller's. Raises :class:`Rejected`."""
        keys = self._engine.state.keys
        own = [key for key in keys.values() if key.app == caller.app]
        if len(own) >= KEYS_OF_APP or len(keys) >= limits.KEYS - KEYS_OF_APP:
            raise Rejected(
                f"{caller.app} has {len(own)} keys, counting revoked ones, and only an operator "
                "can create more: give tokens to tenants instead",
                "key-refused",
            )
        for key in own:
            if key.id == caller.key and key.expires and not 0 < expires <= key.expires:
                raise Rejected(
                    f"a key cannot create one that outlives it: set expires to {key.expires} "
                    "(Unix seconds) or earlier",
                    "forbidden",
                )

    def _owners(self, key_id: str) -> set[str]:
        return {key.app for key in self._engine.state.keys.values() if key.id == key_id}

    async def _key_revoke(self, request: _Request[operations.RevokeKey]) -> Any:
        """Revoke an API key. The key of another application gets the same error as a key that does
        not exist, so the caller learns nothing about it."""
        given = request.given
        if given.app and self._owners(given.id) != {given.app}:
            raise Rejected(f"no key {given.id[:64]!r} of {given.app} is known here", "key-refused")
        return await self._done(lambda number: RevokeKey(0, number, given.id))

    async def _done(self, make: Callable[[int], Input]) -> dict[str, str]:
        names = self._names()  # Read the names first, because the operation may retire a node.
        answer = await self._operate(make)
        detail = with_names(answer.detail, names)
        if answer.problem is not None:
            raise Rejected(detail, answer.problem)
        return {"detail": detail}

    async def _restart_gateway(self, _request: object) -> Any:
        try:
            return {"workers": await self._gateway.restart()}
        except NotRestarted as failed:
            raise Rejected(str(failed)) from None


def _body(operation: Operation, caller: Identity, answer: Any) -> bytes:
    """The body of an HTTP response. Only an operator sees more than the documented members, since
    the others name nodes, addresses and ports. Raises :class:`Rejected`."""
    cursor = None
    if isinstance(answer, _Page):
        answer, cursor = answer.rows, answer.cursor or None
    if caller.scope != "operator":
        kind: Any = operation.gives
        answer = msgspec.convert(answer, list[kind] if operation.many else kind)
    body = msgspec.json.encode(
        {"items": answer, "next_cursor": cursor} if operation.many else answer
    )
    if len(body) > frames.FRAME_BYTES - 1024:
        raise Rejected("the result is too large: name an application", "result-too-large")
    return body


def _plain(value: object) -> Any:
    if not isinstance(value, msgspec.Struct):
        raise TypeError(f"a {type(value).__name__} has no JSON")
    return msgspec.to_builtins(value)


async def _line(stream: trio.SocketStream) -> dict[str, Any]:
    data = b""
    while not data.endswith(b"\n"):
        more = await stream.receive_some()
        data += more
        if not more or len(data) > LINE:
            raise Rejected(f"a request is one line of JSON, of at most {LINE >> 20} MiB")
    try:
        return msgspec.json.decode(data, type=dict[str, Any])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise Rejected("a request is one JSON object on one line") from None
