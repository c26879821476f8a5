"""The rows with which the store of a new cluster begins.

They are written in the transaction that founds the cluster (P60). So a restored cluster knows all
its names, keys and limits before its first client arrives.
"""

from __future__ import annotations

from attrs import frozen

from protocol.effects import Write
from protocol.wire import codec
from protocol.wire.records import ApiKey, AppLimit, Record
from protocol.wire.rows import Seen


@frozen
class Founding:
    """The databases, API keys and limits that a new cluster begins with, such as those of the
    backup from which it is restored."""

    records: tuple[Record, ...] = ()
    keys: tuple[ApiKey, ...] = ()
    limits: tuple[AppLimit, ...] = ()

    def writes(self) -> list[Write]:
        # The stores of the earlier cluster will create no more databases. So all their creations up
        # to the newest are marked as seen, and those without a record count as dropped. Gaps for
        # those would keep the causal context large for ever (P20).
        newest = dict(sorted(record.creation.dot for record in self.records))
        rows = (
            *((f"seen/{store}", Seen(store, n)) for store, n in newest.items()),
            *((f"record/{record.incarnation}", record) for record in self.records),
            *((f"key/{key.digest}", key) for key in self.keys),
            *((f"limit/{limit.key}", limit) for limit in self.limits),
        )
        return [Write(key, codec.encode(row)) for key, row in rows]
