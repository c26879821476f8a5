"""Checks that triggers have undone exactly what a request did to a virtual table.

A row of a virtual table is called a *document* here. It consists of *entries*
``(doc, place, value)``: one for each column, or for each word if the table stores no text. The
checksum of a table is the sum of the hashes of its entries. So whatever later writes have done to
other entries, the revert must change the checksum by the opposite of what the request did.

A document belongs to the changed row that has its id, if the triggers read that id. This matters
only if the row is left out, gets another row id, or was changed by another request. A document that
belongs to no row has to be restored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from runtime.common.sql.lexer import quoted
from runtime.sandbox.session.revert import conflicts
from runtime.sandbox.session.revert.changes import Changes, as_bytes
from runtime.sandbox.session.revert.triggers import Trigger


class Contents:
    """Computes the checksum of the virtual table ``name``, and how a revert must change it.
    ``triggers`` are those that write this table, ``own`` has the ordinary tables that the reverted
    request has changed, and ``number`` makes the temporary tables' names unique. Methods raise
    apsw.Error."""

    def __init__(
        self, db: Any, name: str, triggers: Sequence[Trigger], own: Sequence[Changes], number: int
    ) -> None:
        self._db = db
        self.name = name
        self._triggers = triggers
        self._sources = [it for it in own if it.table.name in {t.table for t in triggers}]
        self._owners = f"temp.torpor_owners_{number}"
        """The name of a temporary table that links each change ``n`` of a table in ``_sources`` to
        its row's document, before the request (``sign`` is 1) and after it (-1). For a change of
        another request of the batch, ``n`` is NULL."""
        self._owned = f"temp.torpor_owned_{number}"
        """The name of a temporary table with the entries of the documents that ``_owners``
        lists."""
        self._words = f"temp.torpor_words_{number}"
        self._unowned: dict[int, int] = {}
        """The checksum of the entries that belong to no changed row, before the request (key 1) and
        after it (key -1)."""
        db.execute(
            f"CREATE TABLE {self._owners} (sign, doc, source, n); "
            f"CREATE TABLE {self._owned} (sign, doc, place, value)"
        )

        # The shadow tables show what kind of table this is, and how much of its text it stores.
        columns = [it for it in self._columns_of(name) if it != "rowid"]  # vec0 lists "rowid" too.
        stored = self._columns_of(f"{name}_content")[1:]
        lacks_text = len(stored) < len(columns)
        self._has_words = lacks_text and "segid" in self._columns_of(f"{name}_idx")
        self._columns = [] if self._has_words and not stored else columns
        self.is_checkable = bool(triggers) and not (
            lacks_text and self._columns_of(f"{name}_segdir")
        )
        """Whether the revert can check this table: triggers write it, and its entries can be
        listed. Those of an FTS4 table that stores no text cannot."""

        # Triggers that find their documents by columns usually leave the row ids to SQLite.
        columns_read = {column for trigger in triggers for column in trigger.reads[name]}
        key = sorted(columns_read) if columns_read <= {*columns} and not self._has_words else []
        ((*_, without_rowid, _strict),) = db.execute(f"PRAGMA main.table_list({quoted(name)})")
        self._key = [*map(quoted, columns[:1] if without_rowid else key)]
        """The quoted columns that identify a document. The list is empty if the row id does."""

    def _columns_of(self, table: str) -> list[str]:
        return [row[1] for row in self._db.execute(f"PRAGMA main.table_info({quoted(table)})")]

    def _entries(self, schema: str) -> str:
        """Return the query for all entries of this virtual table in the database ``schema``, which
        is ``main``, ``past`` or ``next``."""
        table = quoted(self.name)
        doc = " || ',' || ".join(self._key) or "rowid"
        selects = [
            f"SELECT +{doc} AS doc, {place} AS place, +{quoted(column)} AS value "
            f"FROM {schema}.{table}"
            for place, column in enumerate(self._columns)
        ]
        if self._has_words:
            words = f"{self._words}_{schema}"
            module = f"fts5vocab({schema}, {table}, instance)"
            self._db.execute(f"CREATE VIRTUAL TABLE IF NOT EXISTS {words} USING {module}")
            selects.append(
                f"SELECT doc, concat(offset, ' ', col) AS place, term AS value FROM {words}"
            )
        return " UNION ALL ".join(selects)

    def _sum(self, entries: str) -> int:
        select = f"SELECT {as_bytes('doc')}, place, {as_bytes('value')} FROM ({entries})"
        # Hash the encoded entry, for which Python uses SipHash. The hashes of tuples are too
        # regular, so different entries could have the same sum.
        return sum(map(hash, map(msgspec.msgpack.encode, self._db.execute(select))))

    def checksum(self) -> int:
        """Return the present checksum. This reads the whole table."""
        return self._sum(self._entries("main"))

    def shares_rows(self) -> bool:
        """Return whether another request of the same batch has changed a row that the reverted one
        has changed too, in a table whose triggers write this one. History has no state between the
        two requests, so that row's document at that point is unknown."""
        for changes in self._sources:
            both = f"{changes.beside} b JOIN {changes.undo} u ON {changes.same_key('b', 'u')}"
            if self._db.execute(f"SELECT 1 FROM {both} LIMIT 1").fetchall():
                return True
        return False

    def compare(self) -> None:
        """Record this virtual table's entries before and after the reverted request's batch, for
        :meth:`expected_change`. Those two states must be attached as ``past`` and ``next``."""
        for schema, sign, absent in (("past", 1, "insert"), ("next", -1, "delete")):
            for source, changes in enumerate(self._sources):
                table = changes.table
                doc = table.rowid if self._follows_rowid(changes) else table.key[0]
                as_read = doc if doc in table.places else "ROWID"
                if not any(as_read in trigger.reads[table.name] for trigger in self._triggers):
                    # No trigger reads the row's id, so a document can have the same id only by
                    # chance.
                    continue
                for changed, n in ((changes.undo, "u.n"), (changes.beside, "NULL")):
                    self._db.execute(
                        f"INSERT INTO {self._owners} SELECT {sign}, t.{quoted(doc)}, {source}, {n} "
                        f"FROM {changed} u CROSS JOIN {schema}.{quoted(table.name)} t "
                        f"WHERE u.op != '{absent}' AND {changes.has_key('t', 'u')}"
                    )
            entries = self._entries(schema)
            self._db.execute(
                f"INSERT INTO {self._owned} SELECT {sign}, * FROM ({entries}) "
                f"WHERE doc IN (SELECT doc FROM {self._owners} WHERE sign = {sign})"
            )
            owned = self._sum(f"SELECT * FROM {self._owned} WHERE sign = {sign}")
            self._unowned[sign] = self._sum(entries) - owned

    def _follows_rowid(self, changes: Changes) -> bool:
        return changes.table.has_separate_rowid and not self._key

    def expected_change(self) -> int:
        """Return by how much the rows that were just put back must have changed the checksum."""
        total = sum(sign * checksum for sign, checksum in self._unowned.items())
        restored = " UNION ".join(
            f"SELECT sign, doc, {'rid' if self._follows_rowid(changes) else 'doc'} AS new_doc "
            f"FROM {self._owners} JOIN {changes.undo} USING (n) "
            f"WHERE source = {source} AND conflict IS NULL"
            for source, changes in enumerate(self._sources)
        )
        for sign in (1, -1):
            total += sign * self._sum(
                f"SELECT new_doc AS doc, place, value FROM {self._owned} "
                f"JOIN ({restored}) USING (sign, doc) WHERE sign = {sign}"
            )
        return total

    def may_have_copied(self, changes: Changes) -> str:
        """Return an SQL condition on the change to undo ``u``: a later update of its row may have
        made a trigger copy the value that is being reverted into this virtual table, as when a
        draft is published. If the request itself has changed the row's document, the checksum shows
        whether the value is replaced."""
        table = changes.table.name
        updates = [it for it in self._triggers if (it.table, it.op) == (table, "update")]
        if not updates:
            return "FALSE"
        columns_read = {column for trigger in updates for column in trigger.reads[table]} - {
            "ROWID"
        }
        changed = f"SELECT doc FROM {self._owned} GROUP BY doc, place, value HAVING sum(sign)"
        return (
            f"{conflicts.has_any(conflicts.mask_of(changes, columns_read), 'u')} AND u.n NOT IN ("
            f"SELECT n FROM {self._owners} WHERE source = {self._sources.index(changes)} "
            f"AND n NOT NULL AND doc IN ({changed}))"
        )
