"""A model of rqlited that keeps real files: the Raft log, the snapshots and the database.

Raft is reduced to what the runtime can observe. A follower copies its leader's log after a delay,
an entry commits once a majority of the voters has it, and only a member with the longest log of a
majority wins an election. A leader that is deposed behind a partition still believes that it leads,
and appends entries that never commit.

No timer starts an election, and the followers do not notice that their leader has gone. A process
does nothing between SIGSTOP and SIGCONT, so a request that its node does not know of hangs.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, urlsplit

import apsw
import msgspec
import trio

from runtime.common.pages import boltdb
from runtime.common.pages.boltdb import Entry
from runtime.common.pages.protobuf import delimited, fields, integer
from runtime.common.pages.snapshot_files import META, SNAPSHOTS, newest_snapshot, snapshot_end
from runtime.common.sql import batch
from runtime.gateway.database.responses import NOT_LEADER
from runtime.node.history import commands
from runtime.node.rqlited.running import Run
from tests.simulation.scheduling import Endpoint, Process

if TYPE_CHECKING:
    from tests.simulation.cluster import Machine

COMMAND, NO_OP, CONFIGURATION = 0, 1, 5
STRONG_READ = b"\x08\x01"
Server = dict[str, Any]
"""A member in Raft's configuration: its ``ID``, its ``Address``, and ``Suffrage`` 0 if it votes."""


class Failed(Exception):
    """rqlited rejects a request with this text."""


class Group:
    """The running members of one generation of a database."""

    def __init__(self) -> None:
        self.members: dict[str, Rqlited] = {}
        self.leader: Rqlited | None = None
        """The leader whose entries the members accept."""
        self.term = 0
        self.changed = trio.Event()

    def notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()


class Rqlited(Process):
    """One process, from its start on the files of ``run``."""

    def __init__(self, machine: Machine, run: Run, group: Group) -> None:
        super().__init__()
        self.machine = machine
        self.spec = run.spec
        self.files = run.files
        self.group = group
        self.id = run.spec.node_id
        self.stderr, self._stderr = Endpoint.pair()
        self.leader: Rqlited | None = None
        self._term = 0
        """The last term in which this process was elected."""
        self._usage = run.usage
        self._continued: trio.Event | None = None
        """While the process is stopped, the event of its next SIGCONT."""
        self._terminates = False
        self._chance = machine.cluster.chance
        self._connections: dict[Endpoint, None] = {}
        self._matched: dict[str, int] = {}
        self._results: dict[int, Any] = {}
        """The result of each entry for which a request waits, or None until it is applied."""
        self.log: dict[int, Entry] = {}
        if self.files.raft_log.exists():
            entries = boltdb.between(self.files.raft_log, 0, 1 << 62)
            self.log = {entry.index: entry for entry in entries}
        else:
            self._store_log()
        self._db: Any = None
        self._restore()

    async def run(self) -> None:
        self.group.members[self.id] = self
        self.machine.rqliteds[self.spec.http_port] = self
        self._print("node HTTP API available")
        try:
            with self.scope:
                async with trio.open_nursery() as self._tasks:
                    if self.spec.join:
                        self._tasks.start_soon(self._join)
                    await self._replicate()
        finally:
            self.kill()
            del self.group.members[self.id], self.machine.rqliteds[self.spec.http_port]
            self._close(checkpoint=self.returncode == 0)
            for endpoint in (*self._connections, self._stderr):
                endpoint.close()
            if self.group.leader is self:
                self.group.leader = None
            self.group.notify()
            self.exited.set()
            self.send_signal(signal.SIGCONT)  # This ends the requests that wait for the process.

    def _print(self, line: str) -> None:
        self._stderr.write(f"{line}\n".encode())

    # Pauses.

    def send_signal(self, number: signal.Signals) -> None:
        if number == signal.SIGSTOP:
            self._continued = self._continued or trio.Event()
            self.machine.cluster.counts["pause"] += 1
        elif self._continued is not None:
            self._continued.set()
            self._continued = None
            if self._terminates:
                self.terminate()
            self.group.notify()

    def terminate(self) -> None:
        self._terminates = True
        if self._continued is None:
            super().terminate()

    async def running(self) -> None:
        """Wait while the process is stopped. Raises :class:`Failed` if it has ended."""
        while self._continued is not None:
            await self._continued.wait()
        if self.exited.is_set():
            raise Failed("connection reset by peer")

    def relayed(self) -> AbstractContextManager[None]:
        """Within this context, the relay reports that another member waits for this one."""
        return self._usage.request(changes=True)

    # Files.

    def _restore(self) -> None:
        """Build the database from the newest snapshot."""
        self._close(checkpoint=False)
        self.files.drop_database()
        self.snapshot = snapshot_end(self.files)
        self._snapshot_servers: list[Server] = []
        if (snapshot := newest_snapshot(self.files)) is not None:
            shutil.copyfile(snapshot[0], self.files.database)
            meta = json.loads((snapshot[0].with_suffix("") / META).read_bytes())
            self._snapshot_servers = meta["Configuration"]["Servers"]
        self._db = apsw.Connection(str(self.files.database))
        pragmas = (
            "journal_mode = WAL",
            "wal_autocheckpoint = 0",
            "synchronous = OFF",
            "user_version",
        )
        for pragma in pragmas:
            self._db.execute(f"PRAGMA {pragma}").fetchall()
        self.commit = self.applied = self.snapshot[1]
        self.servers = self._servers_at(self.end[1])

    def _close(self, *, checkpoint: bool) -> None:
        if self._db is not None:
            self._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, not checkpoint)
            self._db.close()

    def _store_log(self) -> None:
        encoded = {index: msgspec.msgpack.encode(entry) for index, entry in self.log.items()}
        self.files.raft_log.write_bytes(boltdb.file_with(encoded))
        os.utime(self.files.raft_log, ns=(0, self.machine.wall_ns()))

    def _store_snapshot(self, database: os.PathLike[str], term: int, index: int, servers) -> None:
        folder = self.files.rqlite / SNAPSHOTS
        shutil.rmtree(folder, ignore_errors=True)
        (snapshot := folder / f"{term}-{index}-0").mkdir(parents=True)
        shutil.copyfile(database, f"{snapshot}.db")
        meta = {"Term": term, "Index": index, "Configuration": {"Servers": servers}}
        (snapshot / META).write_text(json.dumps(meta))
        self.snapshot = term, index
        self._snapshot_servers = servers

    def _take_snapshot(self, kept: int) -> None:
        if self.applied <= self.snapshot[1]:
            raise Failed("nothing new to snapshot")
        self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        index = self.applied
        servers = self._servers_at(index)
        self._store_snapshot(self.files.database, self.log[index].term, index, servers)
        cut = min(index, self.end[1] - kept)
        self.log = {index: entry for index, entry in self.log.items() if index > cut}
        self._store_log()

    # Raft.

    @property
    def end(self) -> tuple[int, int]:
        """The term and the index of the last entry."""
        last = next(reversed(self.log.values()), None)
        return max(self.snapshot, (last.term, last.index) if last else (0, 0))

    def _term_at(self, index: int) -> int | None:
        if index in self.log:
            return self.log[index].term
        return self.snapshot[0] if index == self.snapshot[1] else None

    def _servers_at(self, last: int) -> list[Server]:
        for index in range(last, self.snapshot[1], -1):
            if self.log[index].type == CONFIGURATION:
                return self.log[index].configuration()["Servers"]
        return self._snapshot_servers

    def _is_majority(self, node_ids) -> bool:
        voters = [server["ID"] for server in self.servers if server["Suffrage"] == 0]
        return self.id in voters and 2 * sum(voter in node_ids for voter in voters) > len(voters)

    def _reaches(self, member: Rqlited) -> bool:
        return self.machine.reaches(member.machine)

    def _reachable(self) -> list[Rqlited]:
        return [member for member in self.group.members.values() if self._reaches(member)]

    def member_at(self, address: str) -> Rqlited | None:
        """Return the member with this Raft address, if it has a process and is reachable."""
        return next((it for it in self._reachable() if it.spec.raft_address == address), None)

    def learn(self, leader: Rqlited | None) -> None:
        if leader is not self.leader:
            self.leader = leader
            self._print(f"node {leader.id} is now Leader" if leader else "Leader is now unknown")

    def step_down(self) -> None:
        """Begin a later term. A reachable leader finds that, and steps down too. An isolated
        leader is deposed without noticing it."""
        group = self.group
        if group.leader is not None and self._reaches(group.leader):
            group.leader.learn(None)
            group.leader = None
        elif self.machine is not self.machine.cluster.isolated:
            group.leader = None
        self.learn(None)
        group.notify()

    def campaign(self) -> None:
        """Request votes in a later term, which ends that of any leader even if this member loses."""
        group = self.group
        for member in self._reachable():
            with member.relayed():
                member.step_down()
        if self._is_majority([voter.id for voter in self._reachable() if voter.end <= self.end]):
            group.term = max(group.term, self.end[0]) + 1
            group.leader = self
            self._term = group.term
            self._matched = {}
            self.learn(self)
            self._append(NO_OP, None)

    async def _replicate(self) -> None:
        group = self.group
        while True:
            leader = group.leader
            if leader is not None and self._reaches(leader) and leader._has_news_for(self):
                await trio.sleep(self._chance.random() * (2 if self.machine.lags else 0.002))
                with self.relayed():
                    await self.running()
                    if group.leader is leader and self._reaches(leader):
                        self._copy_from(leader)
            else:
                await group.changed.wait()

    def _has_news_for(self, member: Rqlited) -> bool:
        """Return whether this leader sends that member something now."""
        if self._continued is not None or all(it["ID"] != member.id for it in self.servers):
            return False
        return (member.leader, member.end, member.commit) != (self, self.end, self.commit)

    def _copy_from(self, leader: Rqlited) -> None:
        if self.leader is self:
            self.group.notify()  # This fails the requests that wait in a deposed leader.
        self.learn(leader)
        if self.end != leader.end:
            index = min(self.end[1], leader.end[1])
            while (term := leader._term_at(index)) is not None and term != self._term_at(index):
                index -= 1
            if term is None or (index < leader.end[1] and index + 1 not in leader.log):
                source = newest_snapshot(leader.files)[0]
                self._store_snapshot(source, *leader.snapshot, leader._snapshot_servers)
                self.log = {}
                self._restore()
                self._print("initiating node restore")
                index = self.snapshot[1]
            self.log = {at: entry for at, entry in self.log.items() if at <= index}
            self.log |= {at: entry for at, entry in leader.log.items() if at > index}
            self._store_log()
            self.servers = self._servers_at(self.end[1])
        self._apply_through(leader.commit)
        leader._matched[self.id] = self.end[1]
        leader._advance()

    def _append(self, kind: int, data: bytes | None) -> int:
        index = self.end[1] + 1
        time = datetime.fromtimestamp(self.machine.wall_ns() / 1e9, UTC)
        fields = (msgspec.Raw(msgspec.msgpack.encode(value)) for value in (data, time))
        self.log[index] = Entry(self._term, index, kind, *fields)
        self._store_log()
        self.servers = self._servers_at(index)
        self._matched[self.id] = index
        self._results[index] = None
        self._advance()
        self.group.notify()
        return index

    def _advance(self) -> None:
        for index in sorted(self._matched.values(), reverse=True):
            holders = [key for key, matched in self._matched.items() if matched >= index]
            if index > self.commit and self._is_majority(holders):
                self._apply_through(index)
                self.group.notify()

    async def _propose(self, kind: int, data: bytes) -> Any:
        index = self._append(kind, data)
        term = self._term
        try:
            while self.commit < index:
                await self.group.changed.wait()
                await self.running()
                if self.leader is not self or self._term != term:
                    raise Failed("leadership lost while committing log")
            return self._results[index]
        finally:
            del self._results[index]

    async def _configure(self, servers: list[Server]) -> None:
        await self._propose(CONFIGURATION, msgspec.msgpack.encode({"Servers": servers}))

    async def _join(self) -> None:
        address = self.spec.raft_address
        while (leader := self.group.leader) is None or not any(
            server["ID"] == self.id for server in leader.servers
        ):
            await trio.sleep(0.05)
            if leader is not None and leader is self.group.leader and self._reaches(leader):
                others = [server for server in leader.servers if server["Address"] != address]
                own = {"Suffrage": int(not self.spec.votes), "ID": self.id, "Address": address}
                try:
                    with leader.relayed():
                        await leader.running()
                        await leader._configure([*others, own])
                except Failed:
                    continue
        self._print("successfully joined cluster")

    # SQLite.

    def _apply_through(self, last: int) -> None:
        for index in range(self.commit + 1, last + 1):
            entry = self.log[index]
            if (command := entry.write()) is not None:
                result = self._execute(command)
                if index in self._results:
                    self._results[index] = result
            if entry.type == COMMAND:
                self.applied = index
            self.commit = index

    def _execute(self, command: bytes) -> dict[str, Any]:
        results = []
        self._db.execute("BEGIN")
        for sql, arguments in map(commands.statement, commands.request(command).statements):
            values = self._db.execute(sql, arguments).fetchall()
            results.append({"values": values, "rows_affected": self._db.changes()})
        if self.machine.cluster.strikes("failed apply", self.machine):
            # A small transaction reaches the disk only with its COMMIT. rqlited goes on afterwards.
            self._db.execute("ROLLBACK")
            return {"error": "disk I/O error"}
        self._db.execute("COMMIT")
        os.utime(self.files.wal, ns=(0, self.machine.wall_ns()))
        return {"results": results}

    # The Raft port, as far as workers use it.

    def accept_batches(self, connection: Endpoint, *, relayed: bool) -> None:
        self._connections[connection] = None
        self._tasks.start_soon(self._serve_batches, connection, relayed)

    async def _serve_batches(self, connection: Endpoint, relayed: bool) -> None:
        await connection.receive_some()  # This is the header byte.
        while request := await connection.receive_some():
            await self._maybe_lose_response(connection)
            # The credentials do not enter the log.
            command = dict(fields(request[8:]))
            with self.relayed() if relayed else nullcontext():
                await self.running()
                response = await self._commit(integer(1, command[1]) + delimited(2, command[2]))
            connection.write(len(response).to_bytes(8, "little") + response)
        del self._connections[connection]

    async def _commit(self, command: bytes) -> bytes:
        if self.leader is not self:
            return NOT_LEADER
        try:
            outcome = await self._propose(COMMAND, command)
        except Failed as failure:
            outcome = {"error": str(failure)}
        if "error" in outcome:
            return delimited(1, outcome["error"].encode())
        counts = (integer(2, result["rows_affected"]) for result in outcome["results"])
        return b"".join(delimited(2, delimited(2, count)) for count in counts)

    async def _maybe_lose_response(self, connection: Endpoint) -> None:
        if self.machine.cluster.strikes("lost response"):
            # The request may take effect long after its sender has given up.
            connection.close()
            await trio.sleep(self._chance.choice((0, 0.002, 0.05, 1)))

    # HTTP.

    def accept(self, connection: Endpoint) -> None:
        self._connections[connection] = None
        self._tasks.start_soon(self._serve, connection)

    async def _serve(self, connection: Endpoint) -> None:
        while request := await connection.receive_some():
            head, _, body = request.partition(b"\r\n\r\n")
            target = head.split()[1].decode()
            if "transaction" in target:
                await self._maybe_lose_response(connection)
            status, body, leader = await self.respond(target, body)
            served_by = f"X-Rqlite-Served-By: {leader}\r\n".encode() if leader else b""
            head = b"HTTP/1.1 %d \r\n%bContent-Length: %d" % (status, served_by, len(body))
            connection.write(head + b"\r\n\r\n" + body)
        del self._connections[connection]

    async def respond(self, target: str, body: bytes) -> tuple[int, bytes, str]:
        """Return the status and the body of the response, and the leader's Raft address if the
        request was forwarded."""
        url = urlsplit(target)
        options = {name: value for name, (value,) in parse_qs(url.query).items()}
        local = not url.path.startswith(("/db/", "/remove")) or options.get("level") == "none"
        try:
            await self.running()
            server = self if local else self.leader
            if server is None or server.exited.is_set() or not self._reaches(server):
                raise Failed("leader not found")
            with nullcontext() if server is self else server.relayed():
                await server.running()
                if not local and server.leader is not server:
                    raise Failed("not leader")
                result = await server._handle(url.path, options, body)
        except Failed as failure:
            return 503, str(failure).encode(), ""
        return 200, json.dumps(result).encode(), "" if server is self else server.spec.raft_address

    async def _handle(self, path: str, options: dict[str, str], body: bytes) -> Any:
        match path:
            case "/status":
                return {"store": self._status()}
            case "/snapshot":
                self._take_snapshot(int(options["trailing_logs"]))
            case "/remove":
                removed = json.loads(body)["id"]
                await self._configure([it for it in self.servers if it["ID"] != removed])
            case "/db/query":
                if "freshness" in options and self.leader is not self:
                    raise Failed("stale read")
                if options["level"] == "strong":
                    await self._propose(COMMAND, STRONG_READ)
                sql = options["q"] if "q" in options else json.loads(body)[0]
                return {"results": [{"values": self._db.execute(sql).fetchall()}]}
            case "/db/request":
                return await self._propose(COMMAND, batch.encoded(json.loads(body)))
        return {}

    def _status(self) -> dict[str, Any]:
        nodes = [
            {"id": it["ID"], "addr": it["Address"], "suffrage": "" if it["Suffrage"] else "Voter"}
            for it in self.servers
        ]
        leader = {"node_id": self.leader.id if self.leader else ""}
        return {"node_id": self.id, "leader": leader, "nodes": nodes, "fsm_index": self.applied}
