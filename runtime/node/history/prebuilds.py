"""Builds the file of a large origin on a member, before the bootstrap that needs it.

For gigabytes that takes minutes, in which a bootstrap would hold up the database's clients. A
prebuild only saves that time, and promises nothing. If it fails, or its member restarts or is of an
earlier release, the bootstrap builds the file itself. So the engine does not know about prebuilds,
and their files need not survive a crash.

:mod:`runtime.node.history.handlers.serving` sends the orders.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio
from attrs import Factory, frozen

from protocol.cluster import directory
from protocol.local import bootstrap
from protocol.wire.records import Generation, Origin
from runtime.common.machine import randomness, threads
from runtime.common.machine.directories import Directories, matching
from runtime.common.machine.reserve import DiskReserve
from runtime.node.history.errors import HistoryError
from runtime.node.history.service import Histories
from runtime.node.network.peer_query import PeerQuery
from runtime.node.rqlited import wal
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Erased, Service

LARGE: Final = 16 << 20
"""The bytes from which a database is prebuilt. A smaller one is built and woken in about a second,
so it serves like any database that hibernates, and takes no slot until it is used."""
KEPT_S: Final = 300.0
"""Seconds after its last order for which a finished file waits for a bootstrap."""
_FILE: Final = "origin.sqlite"

log = structlog.stdlib.get_logger("history")


class Order(msgspec.Struct, frozen=True):
    """An order to prebuild a generation that may not be published yet. It is repeated to poll.
    ``sources`` have its origin, and ``size`` is the largest estimate of its bytes so far."""

    incarnation: str
    generation: Generation
    sources: tuple[str, ...]
    size: int


class Report(msgspec.Struct, frozen=True):
    """A member's response to an order. ``size`` and ``written`` are bytes. ``ended`` means that
    there is nothing to wait for, although the prebuild may have failed. ``is_full`` means that
    none was begun, because the member's disk has no room for the database."""

    size: int
    written: int = 0
    ended: bool = False
    is_full: bool = False


@frozen
class _Build:
    place: Path
    """A directory that has only this build's files."""
    size: int
    ended: trio.Event = Factory(trio.Event)
    scope: trio.CancelScope = Factory(trio.CancelScope)
    """The directory is deleted when this scope is cancelled."""


class Prebuilds(Service):
    """This node's prebuilds. The nursery ``tasks`` outlives all services."""

    def __init__(
        self,
        node: LocalNode,
        directories: Directories,
        histories: Histories,
        reserve: DiskReserve,
        tasks: trio.Nursery,
    ) -> None:
        self._state = node.state
        self._directories = directories
        self._histories = histories
        self._reserve = reserve
        self._tasks = tasks
        self._builds: dict[tuple[str, Origin], _Build] = {}
        """By incarnation and origin. An origin always has the same contents (H1)."""
        self.orders: Final = PeerQuery(node.network, node.peer, "prebuild", Report, self._on_order)
        """Its subject is an :class:`Order` in JSON."""

    async def take(self, incarnation: str, origin: Origin, path: Path) -> bool:
        """Move the prebuilt file of this origin to ``path``, as soon as it is finished. Returns
        False if there is none. The file's contents are synced, but its name is not. Raises
        OSError."""
        if (build := self._builds.get((incarnation, origin))) is None:
            return False
        await build.ended.wait()
        if build.scope.cancel_called:
            return False
        build.scope.cancel()
        try:
            (build.place / _FILE).rename(path)
        except FileNotFoundError:
            return False
        return True

    async def erase(self, erased: Erased) -> str:
        builds = [build for key, build in self._builds.items() if key[0] == erased.incarnation]
        for build in builds:
            build.scope.cancel()
        return "is still deleting a prebuilt file" if builds else ""

    async def _on_order(self, subject: str) -> Report:
        order = msgspec.json.decode(subject, type=Order)
        key = order.incarnation, order.generation.origin
        size = await self._size(order) if key not in self._builds else order.size
        if (build := self._builds.get(key)) is None:
            if size < LARGE:
                return Report(size)
            if self._is_needless(order):
                return Report(size, ended=True)
            if self._lacks_room(size):
                return Report(size, ended=True, is_full=True)
            place = self._directories.prebuilt(order.incarnation) / randomness.name()
            build = self._builds[key] = _Build(place, size)
            self._tasks.start_soon(self._keep, order, build)
        if build.ended.is_set():
            build.scope.deadline = trio.current_time() + KEPT_S
            return Report(build.size, ended=True)
        return Report(build.size, await threads.run(_written, build.place))

    async def _size(self, order: Order) -> int:
        """Estimate the bytes of the origin. History counts recent writes by their compressed size,
        or lacks them, so the present size of the origin's database counts too."""
        origin = order.generation.origin
        history = self._histories.history(order.incarnation)
        source = self._state.replicas.get(origin.history)

        def estimate() -> int:
            sizes = [order.size]
            with suppress(HistoryError, OSError):
                sizes.append(history.read(lambda: history.size(origin)))
            if source is not None:
                with suppress(OSError):
                    files = self._directories.replica(source.internal, source.incarnation)
                    sizes.append(wal.size(files))
            return max(sizes)

        return await threads.run(estimate)

    def _lacks_room(self, size: int) -> bool:
        """Return whether the disk is known to have no room for two more copies. rqlited copies the
        file when it starts, and an old replica may still be there by then."""
        try:
            return self._reserve.spare() < 2 * size
        except OSError:
            return False

    def _is_needless(self, order: Order) -> bool:
        """Return whether no bootstrap would take the file. A member that does not know a new
        database yet soon will."""
        replica = self._state.replicas.get(order.incarnation)
        if replica is None:
            return directory.dropped(self._state, order.incarnation)
        if replica.record.generation.number < order.generation.number:
            return False
        return replica.starting or not bootstrap.pending(replica)

    async def _keep(self, order: Order, build: _Build) -> None:
        """Build the file, and keep it until it is taken, expires or is erased."""
        try:
            with build.scope:
                try:
                    await self._write(order, build)
                except (HistoryError, OSError) as error:
                    log.info("file not prebuilt", incarnation=order.incarnation, because=str(error))
                build.ended.set()
                build.scope.deadline = trio.current_time() + KEPT_S
                await trio.sleep_forever()
            await threads.run(shutil.rmtree, build.place, True)
            with suppress(OSError):  # The parent stays if it has another build.
                build.place.parent.rmdir()
        finally:
            build.ended.set()
            del self._builds[order.incarnation, order.generation.origin]

    async def _write(self, order: Order, build: _Build) -> None:
        history = self._histories.history(order.incarnation)
        origin = order.generation.origin

        def write() -> None:
            build.place.mkdir(parents=True, exist_ok=True)
            history.materialize(origin, build.place / _FILE, threads.check_cancelled)

        with self._reserve.guard(self._tasks):
            await self._histories.fetch(order.incarnation, order.generation, order.sources)
            await self._histories.archiver.long_thread(history.read, write)


def _written(place: Path) -> int:
    """Return the bytes that have been written below a directory. The files' sizes do not show that,
    because a file gets its full size first."""
    written = 0
    for path in matching(place, "**/*"):
        with suppress(OSError):
            written += 512 * path.stat().st_blocks
    return written
