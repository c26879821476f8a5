"""The database for Django's tests: another one of the same application, with ``-test`` at the end
of its name. It is emptied before and after them."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from typing import Any

from django.db.backends.base.creation import BaseDatabaseCreation


class DatabaseCreation(BaseDatabaseCreation):
    def _get_test_db_name(self) -> str:
        address, mark, options = str(self.connection.settings_dict["NAME"]).partition("?")
        return self.connection.settings_dict["TEST"]["NAME"] or f"{address}-test{mark}{options}"

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        name = self._get_test_db_name()
        if not keepdb:
            self._empty(name)
        return name

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        self._empty(test_database_name)

    def _empty(self, name: str) -> None:
        wrapper: Any = type(self.connection)
        own = wrapper({**self.connection.settings_dict, "NAME": name}, "empties")
        try:
            with own.constraint_checks_disabled(), own.cursor() as cursor:
                for table in own.introspection.table_names(cursor):
                    cursor.execute(f"DROP TABLE IF EXISTS {own.ops.quote_name(table)}")
        finally:
            own.close()
