"""Names positions in a database's history, so that retention keeps them.

Bookmarks are part of the record, where the retention of every member sees them. Each name is a
last-writer-wins register with a logical version. So a change needs no coordinator and wakes
nothing, and concurrent changes of different names are all kept.
"""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.inputs import SetBookmark
from protocol.turn import Turn
from protocol.wire.messages import RecordUpdate
from protocol.wire.records import Bookmark, join_bookmarks


def on_set(turn: Turn, order: SetBookmark) -> None:
    """Set a bookmark, or delete it if the order has no position. A node that is still syncing
    rejects the order, because it may not know the latest version of the bookmark, which would then
    silently override the change."""
    record = turn.state.records.get(order.incarnation)
    if record is None:
        turn.answer(order.request, "no-such-database", "this database was dropped meanwhile")
    elif turn.state.syncing:
        detail = "this node is still syncing: try again, or use another node"
        turn.answer(order.request, "busy", detail)
    elif order.position and len(record.bookmarked.keys() - {order.name}) >= limits.BOOKMARKS:
        detail = f"a database has at most {limits.BOOKMARKS} bookmarks: delete one"
        turn.answer(order.request, "bad-request", detail)
    else:
        change = max((bookmark.change for bookmark in record.bookmarks), default=0) + 1
        new = Bookmark(order.name, change, *(order.position or (0, 0)))
        bookmarks = join_bookmarks(record.bookmarks, (new,))
        turn.broadcast(RecordUpdate(evolve(record, bookmarks=bookmarks)))
        turn.answer(order.request)
