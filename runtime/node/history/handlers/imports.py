"""The node's steps of an import; see :mod:`runtime.gateway.api.imports`."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from protocol.wire.records import Origin, Position
from runtime.common.machine import threads, uploads
from runtime.common.machine.directories import write_atomic
from runtime.common.operations import history as operations
from runtime.common.operations.migrations import CHECK_IMPORT, CheckImport
from runtime.node.history.handlers.dropped import STAGED_FOR
from runtime.node.history.handlers.origins import Contents, Origins, explained, internal_of
from runtime.node.history.service import Histories
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles


@frozen
class Imports(Service):
    """Runs the node's three steps of an import: it stores the uploaded file as a temporary history,
    creates or replaces a database from that history, and deletes the history again."""

    node: LocalNode
    histories: Histories
    origins: Origins

    @handles(operations.STAGE_IMPORT)
    async def stage(self, arguments: operations.Stage, request: Request) -> dict[str, Any]:
        """Store the SQLite file that a sandbox has built from an upload as a temporary history on
        this node. Returns the fields of :class:`operations.Import` that tell the next step where to
        find it."""
        file = self.node.data_dir / uploads.DIRECTORY / arguments.upload / uploads.BUILT
        check = CheckImport(app=arguments.app, name=arguments.name, file=str(file))
        await self.node.call(CHECK_IMPORT, check, request)
        with explained():
            size = file.stat().st_size
            with self.origins.serving.step(
                f"{arguments.app}/{arguments.name}", "storing it in history"
            ):
                origin = await self.histories.stage(file)
            label = self.histories.history(origin.history).path / STAGED_FOR
            await threads.run(
                write_atomic, label, internal_of(arguments.app, arguments.name).encode()
            )
        source = self.node.peer
        position = str(origin.position)
        return {"history": origin.history, "position": position, "source": source, "size": size}

    @handles(operations.IMPORT)
    async def apply(self, arguments: operations.Import, request: Request) -> dict[str, Any]:
        """Create or replace the database from the temporary history that :meth:`stage` has made. If
        it replaces one, ``undo`` in the result is the position that restores the old contents."""
        origin = Origin(arguments.history, Position.parse(arguments.position))
        contents = Contents(origin, (arguments.source,), arguments.size)
        incarnation, undo = await self.origins.put(
            request,
            arguments.app,
            arguments.name,
            contents,
            replace=arguments.replace,
            only=arguments.incarnation,
            unless_after=Position.parse(arguments.unless_after) if arguments.unless_after else None,
        )
        done = "the file is imported" + (f", and a restore to {undo} undoes that" if undo else "")
        await self.origins.serving.until_served(incarnation, done, arguments.size)
        return {"success": True} | ({"undo": undo} if undo else {})

    @handles(operations.END_IMPORT)
    async def end(self, arguments: operations.Import) -> None:
        """Delete the temporary history of an import. By now a majority of the database's members
        has copied it, or the import has failed."""
        with explained():
            await self.histories.delete(arguments.history)
