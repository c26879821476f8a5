"""Writes the requests with which rqlited changes the outer file
(:mod:`runtime.common.pages.layout`).

A *batch* is one transaction, and one entry of the Raft log. All its SQL is written here. What comes
from a tenant or a sandbox is only ever an argument. A batch is sent in Protocol Buffers
(:func:`encoded`), because rqlited's HTTP API takes no arguments that are blobs.

A batch begins with the *fence*, with which each replica compares the writer's state and head with
its own. The other statements take effect only if those are equal. That state is a fencing token,
whose column is named ``epoch``, and a batch count. The *head* is a random number that identifies
the database's contents. The *writer* is the gateway worker that sends the batches.

=========================================  =======================================================
The replica has …                          So the fence …
=========================================  =======================================================
the same token, batch count and head       counts the batch, and stores the new head
a higher token                             changes nothing: another writer has taken over
a lower token, or fewer batches            clears the head: this replica has missed a batch
more batches, or another head              ends the token: the writer's replica has missed a batch
=========================================  =======================================================

The last rule also keeps out the stale writer's later batches. Otherwise their growing count would
make the intact replicas clear their heads.

The edits of a large transaction are *staged* in several batches, and its last batch applies them.
A stage counts like any other batch, so a replica that has missed one never applies the rest.

:func:`runtime.common.pages.log_check.row_after` recognizes fences and takeovers in the log by their
text, and computes what they do. It has to know every form that a release has written.

Every transaction that changes anything must raise either the token or the count by exactly one.
Any other commit counts as another program's write
(:attr:`runtime.common.pages.layout.State.commits`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson
from attrs import frozen

from runtime.common.pages.layout import TRAIL, Edits, is_valid_edit
from runtime.common.pages.protobuf import delimited, integer
from runtime.common.sql.messages import STAGE_BYTES, ChangeSet, WriterState

Sql = list[Any]
"""A statement in rqlite's format: its text, then its arguments."""

WRITER_STATE: Final = "SELECT epoch, batches, began, writer FROM state"
"""The query for a replica's fencing token, its count of batches, and the start and writer of that
token; see :class:`runtime.common.pages.layout.State`."""
LARGEST: Final = 64 << 20
"""The maximum size of an encoded batch, in bytes. The code that reads history rejects log entries
that decompress to much more than this."""

_NEXT_TOKEN: Final = "UPDATE state SET epoch = epoch + 1, began = batches, writer = "
_COUNTED: Final = re.compile(r", epoch = ([0-9]+), batches = max\(batches, ([0-9]+)\) \+ 1 ")
_DATED: Final = re.compile(r" /\* at ([0-9]+) \*/$")
_STAGE_ROWS: Final = 2 * STAGE_BYTES
"""How many row ids of the table ``staged`` are reserved for each stage of a large transaction."""
STAGED_BYTES: Final = f"SELECT coalesce(max(n) / {_STAGE_ROWS} + 1, 0) * {STAGE_BYTES} FROM staged"
"""The query for the approximate bytes of a large transaction that have been replicated in stages,
but not yet applied."""
_LENGTH_BITS: Final = 13
"""The length of any edit fits in this many bits."""
_EDITS: Final = (
    f"key + 0, substr(?, value >> {_LENGTH_BITS}, value & {(1 << _LENGTH_BITS) - 1}) "
    "FROM json_each(?)"
)
"""The part of a SELECT that yields the offset and the bytes of each edit. Its two parameters are
the values that :func:`_packed` returns."""
_EXECUTE: Final = 2
"""The type number of rqlited's command that runs statements. It is also the number of the protobuf
field that has the command's request."""
_KEYS_SWEPT: Final = 16
"""How many expired keys a batch may delete for each key that it stores."""
_KEYS_EXPIRED: Final = 20_000
"""How many keys :func:`expiry` deletes at a time."""
_ERASE: Final = "PRAGMA secure_delete = 1"
_END_ERASE: Final = "PRAGMA secure_delete = 0"
"""Switches ``secure_delete`` off again. It is on while idempotency keys are deleted, because their
stored results may contain a tenant's rows. It must be off by the end of the same log entry, or a
replica's bytes would depend on when its rqlited has started."""
_BEFORE_APPLY: Final = "PRAGMA temp_store = MEMORY; PRAGMA cache_spill = -65536"
"""Prepares rqlited's connection for the batch that applies the stages. SQLite reads ``temp_store``
when a transaction begins, so that batch cannot set it. Neither setting changes the file's contents.

- The journal of each statement, which has the old pages of one stage, stays in memory.
- So do up to 64 MiB of changed pages. When a commit shrinks the file, ``auto_vacuum`` counts the
  free pages of the deleted stages as changed, and SQLite would write them just to cut them off."""
_LAST_OF_TRAIL: Final = "n FROM trail ORDER BY n DESC LIMIT 1"
_TRAIL_PAGES: Final = 256
"""When the table ``trail``, which lists recently changed pages, is trimmed, it keeps the rows for
at least this many page writes."""
_TRIM_EVERY: Final = 32
"""On average, one batch in this many deletes the oldest rows of the table ``trail``."""
_decode_edits: Final = msgspec.msgpack.Decoder(Edits).decode


class Invalid(Exception):
    """Raised if a sandbox's changed pages are malformed or too large for a batch. A sandbox that
    works correctly never causes this."""


@frozen
class Key:
    """An idempotency key to store, with the digest and the encoded outcome of its request. ``now``
    is the present time, and keys that were stored before ``expired`` may be deleted. Both are in
    Unix seconds."""

    key: str
    digest: str
    outcome: bytes
    now: int
    expired: int


@frozen
class Batch:
    """What a batch commits.

    Attributes:
        descriptions: JSON values that describe its requests. They have no effect, and are there for
            history to find in the log.
        changes: None if the inner file does not change. Its stages must have been sent.
        keys: The idempotency keys of its requests.
        foreign_keys: The new setting, if that changes.
    """

    descriptions: Sequence[object]
    changes: ChangeSet | None = None
    keys: Sequence[Key] = ()
    foreign_keys: bool | None = None

    def statements(self, after: WriterState) -> list[Sql]:
        """Return the SQL statements of this batch, beginning with its fence. The others take effect
        only on a replica that has the fencing token and the batch count in ``after``. Raises
        :class:`Invalid`."""
        accepted = _accepted(after)
        statements = [_fence(after, self.changes, self.descriptions)]
        if self.changes is not None:
            statements += _apply(self.changes, accepted)
        if self.keys:
            statements += _store(self.keys, accepted)
        if self.foreign_keys is not None:
            statements += [
                [f"UPDATE state SET foreign_keys = ? WHERE {accepted}", int(self.foreign_keys)]
            ]
        return statements


def dated(statements: list[Sql], time: int) -> list[Sql]:
    """Return the statements with ``time``, in Unix nanoseconds, as a comment in the first one.
    History shows that time for the batch, because rqlited's own timestamps come from one machine's
    clock, which may be wrong."""
    (sql, *arguments), *others = statements
    return [[f"{sql} /* at {time} */", *arguments], *others]


def time_in(sql: str) -> int | None:
    """Return the time that :func:`dated` has put into a statement, or None if it has none."""
    match = _DATED.search(sql)
    return None if match is None else int(match[1])


def encoded(statements: list[Sql]) -> bytes:
    """Encode statements as one transaction, in the command with which a follower forwards a write
    to its leader (rqlite's ``cluster/proto/message.proto``). The entry in the Raft log has the same
    form, and :mod:`runtime.node.history.commands` decodes it. Raises :class:`Invalid` if the
    command exceeds :data:`LARGEST`."""
    request = [integer(1, value=True)]  # The statements are one transaction.
    for sql, *arguments in statements:
        parameters = (delimited(2, _parameter(argument)) for argument in arguments)
        request.append(delimited(2, delimited(1, sql.encode()), *parameters))
    command = integer(1, _EXECUTE) + delimited(_EXECUTE, delimited(1, *request))
    if len(command) > LARGEST:
        raise Invalid("the batch is too large")
    return command


def _parameter(argument: int | bytes | str) -> bytes:
    if isinstance(argument, int):
        return integer(1, (argument << 1) ^ (argument >> 63))  # This is the ZigZag encoding.
    if isinstance(argument, bytes):
        return delimited(4, argument)
    return delimited(5, argument.encode())


def is_accepted(results: Sequence[dict[str, Any]]) -> bool:
    """Return whether rqlited's results for a batch show that the batch has passed its first
    statement, the fence, which rejects an outdated writer."""
    return results[0].get("rows_affected") == 1


def takeover(writer: int) -> list[Sql]:
    """Return the statements with which a new writer raises the fencing token, after which no batch
    of an earlier writer can take effect. ``writer`` is a random number that identifies this
    takeover. The last result is the row of :data:`WRITER_STATE`."""
    return [[f"{_NEXT_TOKEN}?", writer], ["DELETE FROM staged"], [TRAIL], [WRITER_STATE]]


def expiry(before: int) -> list[Sql]:
    """Return the statements that delete up to 20,000 idempotency keys that were stored before
    ``before``, in Unix seconds. They are sent with a :func:`takeover`, and check no fencing token,
    because they are correct whichever writer sends them."""
    expired = f"SELECT key FROM keys WHERE at < ? LIMIT {_KEYS_EXPIRED}"
    return [[_ERASE], [f"DELETE FROM keys WHERE key IN ({expired})", before], [_END_ERASE]]


def end_of(token: int) -> list[Sql]:
    """Return the statements that raise the fencing token if it still equals ``token``, so that no
    later batch with that token takes effect. The last result is the row of :data:`WRITER_STATE`."""
    return [[f"{_NEXT_TOKEN}0 WHERE epoch = ?", token], [WRITER_STATE]]


def stage(after: WriterState, number: int, edits: bytes | None) -> list[Sql]:
    """Return the statements that store part ``number`` of a large transaction in the table
    ``staged``. ``edits`` is in MessagePack. Part 0 first deletes what earlier transactions have
    left there, and does only that if ``edits`` is None. Raises :class:`Invalid`."""
    accepted = _accepted(after)
    statements = [_fence(after, None, ())]
    if not number:
        statements.append([f"DELETE FROM staged WHERE {accepted}"])
    if edits is not None:
        try:
            decoded = _decode_edits(edits)
        except msgspec.MsgspecError as error:
            raise Invalid(str(error)) from None
        key = f"{number * _STAGE_ROWS} + row_number() OVER ()"
        rows = f"SELECT {key}, {_EDITS} WHERE {accepted}"
        statements.append([f"INSERT INTO staged {rows}", *_packed(decoded)])
        statements.append([_BEFORE_APPLY])
    return statements


def _fence(after: WriterState, changes: ChangeSet | None, descriptions: Sequence[object]) -> Sql:
    token = after.fencing_token
    batches = after.batches
    base, head = ("head", "head") if changes is None else (changes.base, changes.head)
    stale = f"batches > {batches} OR batches = {batches} AND head <> {base}"
    in_step = f"epoch = {token} AND batches = {batches} AND head NOT NULL"
    reject = f"{_NEXT_TOKEN}0 WHERE epoch = {token} AND head NOT NULL AND ({stale})"
    count = (
        f"UPDATE state SET head = iif({in_step}, {head}, NULL), epoch = {token}, "
        f"batches = max(batches, {batches}) + 1 WHERE epoch <= {token} AND ? NOT NULL"
    )
    return [f"{reject}; {count}", orjson.dumps(descriptions).decode()]


def writer_state_in_fence(sql: str) -> WriterState | None:
    """Return the fencing token and the batch count that a batch expects, given the text of its
    first statement. Return None if that statement is not a fence, as in a takeover."""
    match = _COUNTED.search(sql)
    return match and WriterState(int(match[1]), int(match[2]))


def _accepted(after: WriterState) -> str:
    """Return an SQL condition that is true only if the batch has passed its fence. Each later
    statement of the batch must have this condition."""
    return f"(SELECT epoch = {after.fencing_token} AND head NOT NULL FROM state)"


def _apply(changes: ChangeSet, accepted: str) -> Iterator[Sql]:
    # Apply and delete one stage at a time, so that new pages reuse the space of earlier stages.
    for first in range(0, changes.stages * _STAGE_ROWS, _STAGE_ROWS):
        rows = f"FROM staged WHERE {accepted} AND n BETWEEN {first} AND {first + _STAGE_ROWS - 1}"
        yield [f"INSERT INTO edits SELECT at, bytes {rows} ORDER BY n; DELETE {rows}"]
    if changes.edits:
        yield [f"INSERT INTO edits SELECT {_EDITS} WHERE {accepted}", *_packed(changes.edits)]
    yield from _extend_trail(changes, accepted)
    if changes.migrations is not None:
        values = ", ".join(f"value ->> {column}" for column in range(6))
        yield [f"DELETE FROM migrations WHERE {accepted}"]
        yield [
            f"INSERT INTO migrations SELECT {values} FROM json_each(?) WHERE {accepted}",
            msgspec.json.encode(changes.migrations).decode(),
        ]


def _extend_trail(changes: ChangeSet, accepted: str) -> Iterator[Sql]:
    """Yield the statements that record a change set's pages in the table ``trail``
    (:mod:`runtime.common.pages.trail`). An empty trail gets a row only if the change set writes the
    whole file."""
    row = f"n + {min(max(changes.pages, 1), 1 << 32)}, {changes.base}, {changes.head}, ?"
    last = "coalesce(max(n), 0) AS n FROM trail" if changes.is_whole else _LAST_OF_TRAIL
    yield [f"INSERT INTO trail SELECT {row} FROM (SELECT {last}) WHERE {accepted}", changes.touched]
    if changes.head % _TRIM_EVERY == 0:
        kept = f"max({_TRAIL_PAGES}, (SELECT max(n) FROM pages))"
        yield [f"DELETE FROM trail WHERE n < (SELECT max(n) FROM trail) - {kept} AND {accepted}"]


def _packed(edits: Edits) -> tuple[bytes, str]:
    """Validate the edits. Return all their bytes as one blob, and a JSON object that maps the place
    of each edit to its start and length in that blob. Two long arguments are cheaper for rqlited
    than many short ones, and than a long statement, which it would compress."""
    if len(edits) + sum(map(len, edits.values())) >= 2 * STAGE_BYTES:
        raise Invalid("the edits should have been divided into stages")
    if not all(map(is_valid_edit, edits, edits.values(), strict=True)):
        raise Invalid("an edit is outside its page")
    ranges: list[str] = []
    start = 1
    for at, data in edits.items():
        ranges.append(f'"{at}":{start << _LENGTH_BITS | len(data)}')
        start += len(data)
    # The last byte keeps the blob from being empty, because substr() of an empty blob is NULL.
    return b"".join([*edits.values(), b"."]), "{" + ",".join(ranges) + "}"


def _store(keys: Sequence[Key], accepted: str) -> Iterator[Sql]:
    # A new key is never dated before the stored ones. Otherwise the keys of a writer whose clock is
    # behind would look expired to the next writer, which would delete them.
    at = "max(value ->> 1, coalesce((SELECT max(at) FROM keys), 0))"
    columns = f"value ->> 0, {at}, value ->> 2, unhex(value ->> 3)"
    rows = [(key.key, key.now, key.digest, key.outcome.hex()) for key in keys]
    yield [
        f"{_ERASE}; REPLACE INTO keys SELECT {columns} FROM json_each(?) WHERE {accepted}",
        orjson.dumps(rows).decode(),
    ]
    expired = "SELECT key FROM keys WHERE at < ? LIMIT ?"
    yield [
        f"DELETE FROM keys WHERE {accepted} AND key IN ({expired}); {_END_ERASE}",
        min(key.expired for key in keys),
        _KEYS_SWEPT * len(keys),
    ]
