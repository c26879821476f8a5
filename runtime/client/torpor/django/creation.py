"""The databases for Django's tests, which belong to the same application as the real ones.

The test database has ``-test`` at the end of its name, and is emptied before and after the tests.
With ``--parallel``, each process gets a fork of it. During the tests, the name of a tenant's
database is prefixed with that of the test database, so that a test never reaches a real tenant.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from django.conf import settings
from django.db.backends.base.creation import BaseDatabaseCreation

from torpor.django.identity import template_of
from torpor.errors import NoSuchDatabase

IS_TEST: Final = "TORPOR_IS_TEST"
"""This key of a connection's settings is true while ``NAME`` is that of a test database."""


def _with_suffix(name: Any, suffix: str) -> str:
    address, mark, options = str(name).partition("?")
    return f"{address}{suffix}{mark}{options}"


class DatabaseCreation(BaseDatabaseCreation):
    def _get_test_db_name(self) -> str:
        settings_dict = self.connection.settings_dict
        return settings_dict["TEST"]["NAME"] or _with_suffix(settings_dict["NAME"], "-test")

    def create_test_db(self, *args: Any, **options: Any) -> str:
        name = super().create_test_db(*args, **options)
        self._prepare_tenants(self.connection)
        return name

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        name = self._get_test_db_name()
        if not keepdb:
            self._empty(name)
        self.connection.settings_dict[IS_TEST] = True
        return name

    def get_test_db_clone_settings(self, suffix: str) -> dict[str, Any]:
        settings_dict = self.connection.settings_dict
        return {
            **settings_dict,
            "NAME": _with_suffix(settings_dict["NAME"], f"_{suffix}"),
            IS_TEST: True,
        }

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        """Fork the test database for one process of a parallel run. A fork from an earlier run is
        replaced even with ``keepdb``, because it may lack a migration."""
        clone = self._connection_to(self.get_test_db_clone_settings(suffix)["NAME"])
        client = self.connection.torpor
        with suppress(NoSuchDatabase):
            client.database(clone.address.database).drop()
        client.database(self.connection.address.database).fork(clone.address.database)
        self._prepare_tenants(clone)
        clone.close()

    def destroy_test_db(
        self,
        old_database_name: str | None = None,
        verbosity: int = 1,
        keepdb: bool = False,
        suffix: str | None = None,
    ) -> None:
        super().destroy_test_db(old_database_name, verbosity, keepdb, suffix)
        if old_database_name is not None:
            self.connection.settings_dict[IS_TEST] = False

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        connection = self._connection_to(test_database_name)
        self._drop_tenants(connection)
        if test_database_name == self.connection.settings_dict["NAME"]:
            self._empty(test_database_name)  # Unlike a drop, this needs no admin key.
        else:
            connection.torpor.database(connection.address.database).drop()
        connection.close()

    def _connection_to(self, name: str) -> Any:
        wrapper: Any = type(self.connection)
        return wrapper({**self.connection.settings_dict, "NAME": name, IS_TEST: True}, "for tests")

    def _prepare_tenants(self, connection: Any) -> None:
        """Drop the test tenants of an earlier run, and fork the migrated test database as the
        template from which new tenants are created."""
        self._drop_tenants(connection)
        if hasattr(settings, "TORPOR_TENANTS"):
            template = connection.database_of(template_of(connection))
            connection.torpor.database(connection.address.database).fork(template)

    def _drop_tenants(self, connection: Any) -> None:
        if hasattr(settings, "TORPOR_TENANTS"):
            for name in connection.torpor.list(prefix=connection.database_of("")):
                connection.torpor.database(name).drop()

    def _empty(self, name: str) -> None:
        connection = self._connection_to(name)
        try:
            with connection.constraint_checks_disabled(), connection.cursor() as cursor:
                for table in connection.introspection.table_names(cursor):
                    cursor.execute(f"DROP TABLE IF EXISTS {connection.ops.quote_name(table)}")
        finally:
            connection.close()
