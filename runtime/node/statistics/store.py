"""What one node has counted of each database and of its statements, since the node started.

It is kept only in memory, so an erasure has no file to clean. A database's own tally stays for as
long as the database exists. The number of statements is limited for each database, and for the
node. At the node's limit, the application that has the most statements loses some, so no tenant can
evict those of an application that has fewer.

A *tally* has the number of requests, their errors and their time, for one statement or database.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final

from attrs import define, field

from runtime.common.channel.tally import NO_STATEMENT, DatabaseTallies, Tally

OF_DATABASE: Final = 100
"""The maximum number of distinct statements whose statistics are kept for one database."""
OF_NODE: Final = 10_000
"""The maximum number of distinct statements whose statistics are kept on the whole node."""

Key = tuple[str, str, str]
"""The key of a row of statistics: the application, the database's name, and the id of a statement.
The row with a database's totals has :data:`NO_STATEMENT` as its id."""


@define
class _Database:
    incarnation: str
    total: Tally = field(factory=Tally)
    statements: dict[str, Tally] = field(factory=dict[str, Tally])


class Store:
    def __init__(self) -> None:
        self._apps: dict[str, dict[str, _Database]] = {}
        self._sizes = Counter[str]()
        """For each application, the number of distinct statements whose statistics are kept."""

    def add(self, report: DatabaseTallies, incarnation: str) -> None:
        """Add a worker's counts for one database, whose current incarnation is ``incarnation``. The
        counts of an earlier incarnation with the same name are discarded."""
        app = report.app
        database = self._apps.get(app, {}).get(report.name)
        if database is None or database.incarnation != incarnation:
            self.remove(app, report.name)
            database = self._apps.setdefault(app, {})[report.name] = _Database(incarnation)
        for statement_id, tally in report.by_id.items():
            database.total.add(tally)
            if statement_id != NO_STATEMENT:
                self._sizes[app] += statement_id not in database.statements
                database.statements.setdefault(statement_id, Tally()).add(tally)
        database.total.text = ""
        while len(database.statements) > OF_DATABASE:
            self._evict(app, [database])
        while self._sizes.total() > OF_NODE:
            [(largest, _)] = self._sizes.most_common(1)
            self._evict(largest, self._apps[largest].values())

    def _evict(self, app: str, databases: Iterable[_Database]) -> None:
        """Remove the statistics of a tenth of these databases' statements. The databases with the
        most statements lose those that have taken the least time. If only one statement were
        removed, two new ones would evict each other for ever."""
        ranked = [
            (rank, -database.statements[statement_id].seconds, statement_id, database)
            for database in databases
            for rank, statement_id in enumerate(_costliest_first(database.statements))
        ]
        ranked.sort(key=lambda entry: entry[:2], reverse=True)
        for _, _, statement_id, database in ranked[: len(ranked) // 10 + 1]:
            del database.statements[statement_id]
            self._sizes[app] -= 1

    def remove(self, app: str, name: str) -> None:
        if (database := self._apps.get(app, {}).pop(name, None)) is not None:
            self._sizes[app] -= len(database.statements)
            if not self._apps[app]:
                del self._apps[app], self._sizes[app]

    def keep(self, incarnations: Container[str]) -> None:
        """Remove every database whose incarnation is not among these."""
        for app, databases in list(self._apps.items()):
            for name, database in list(databases.items()):
                if database.incarnation not in incarnations:
                    self.remove(app, name)

    def tallies(self, app: str = "", name: str = "") -> Iterator[tuple[Key, Tally]]:
        """Yield the tallies of databases and of their statements. If ``app`` or ``name`` is given,
        only the matching databases are included."""
        for app_name, databases in self._apps.items():
            for database_name, database in databases.items() if app in ("", app_name) else ():
                if name in ("", database_name):
                    yield (app_name, database_name, NO_STATEMENT), database.total
                    for statement_id, tally in database.statements.items():
                        yield (app_name, database_name, statement_id), tally


def _costliest_first(statements: Mapping[str, Tally]) -> list[str]:
    return sorted(statements, key=lambda statement_id: -statements[statement_id].seconds)


def highest(tallies: Mapping[Key, Tally], figure: str, count: int) -> list[Key]:
    """Return the keys of the ``count`` databases and then the ``count`` statements with the highest
    ``figure``, which is an attribute of a tally."""
    value = attrgetter(figure)
    databases = [key for key in tallies if key[2] == NO_STATEMENT]
    statements = [key for key in tallies if key[2] != NO_STATEMENT]
    return [
        key
        for keys in (databases, statements)
        for key in heapq.nlargest(count, keys, key=lambda key: value(tallies[key]))
    ]
