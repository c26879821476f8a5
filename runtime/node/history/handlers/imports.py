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
    """Stages an uploaded file, gives its contents to a database, and cleans up."""

    node: LocalNode
    histories: Histories
    origins: Origins

    @handles(operations.STAGE_IMPORT)
    async def stage(self, given: operations.Stage, request: Request) -> dict[str, Any]:
        """Make a built file an origin. Returns the members of :class:`operations.Import` for it."""
        file = self.node.data_dir / uploads.DIRECTORY / given.upload / uploads.BUILT
        check = CheckImport(app=given.app, name=given.name, file=str(file))
        await self.node.call(CHECK_IMPORT, check, request)
        with explained():
            size = file.stat().st_size
            with self.origins.serving.step(f"{given.app}/{given.name}", "storing it in history"):
                origin = await self.histories.stage(file)
            label = self.histories.history(origin.history).path / STAGED_FOR
            await threads.run(write_atomic, label, internal_of(given.app, given.name).encode())
        source = self.node.peer
        position = str(origin.position)
        return {"history": origin.history, "position": position, "source": source, "size": size}

    @handles(operations.IMPORT)
    async def apply(self, given: operations.Import, request: Request) -> dict[str, Any]:
        origin = Origin(given.history, Position.parse(given.position))
        contents = Contents(origin, (given.source,), given.size)
        incarnation, undo = await self.origins.put(
            request,
            given.app,
            given.name,
            contents,
            replace=given.replace,
            only=given.incarnation,
            unless_after=Position.parse(given.unless_after) if given.unless_after else None,
        )
        done = "the file is imported" + (f", and a restore to {undo} undoes that" if undo else "")
        await self.origins.serving.until_served(incarnation, done, given.size)
        return {"success": True} | ({"undo": undo} if undo else {})

    @handles(operations.END_IMPORT)
    async def end(self, given: operations.Import) -> None:
        """Delete the staged history. By now a majority of the members has the origin, or the import
        has failed."""
        with explained():
            await self.histories.delete(given.history)
