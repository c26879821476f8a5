"""Runs Django's own ``migrate``, in one database or in many tenants."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import multiprocessing
import sys
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from multiprocessing.connection import wait
from typing import Any

from attrs import frozen
from django.apps import apps
from django.core.management import CommandError, call_command
from django.core.management.commands import migrate
from django.db import connections, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from torpor.django import identity
from torpor.django.scope import tenant


@frozen
class Order:
    """The arguments of ``migrate``. ``target`` is empty, or an application's label, or that and a
    migration's name."""

    using: str
    target: tuple[str, ...]
    verbosity: int = 0

    def run(self, command: AtomicMigrate) -> None:
        options = {"database": self.using, "interactive": False, "verbosity": self.verbosity}
        call_command(command, *self.target, **options)


class AtomicMigrate(migrate.Command):
    """Django's ``migrate``, but each migration commits together with its record.

    Django records a migration that creates an index only after it has committed. If the process
    dies in between, the next run adds the field again, and sets all its values to the default. Two
    runs at the same time can do the same."""

    requires_system_checks = ()

    def handle(self, *args: Any, **options: Any) -> None:
        self._using = options["database"]
        forget_migration_modules()
        with ExitStack() as self._transaction:
            super().handle(*args, **options)

    def migration_progress_callback(
        self, action: str, migration: Any = None, fake: bool = False
    ) -> None:
        if action in ("apply_start", "unapply_start"):
            if migration.atomic:
                self._begin(migration, is_forward=action == "apply_start")
        elif action in ("apply_success", "unapply_success"):
            self._transaction.close()
        super().migration_progress_callback(action, migration, fake)

    def _begin(self, migration: Any, *, is_forward: bool) -> None:
        connection = connections[self._using]
        # SQLite can switch foreign keys off only outside a transaction.
        self._transaction.enter_context(connection.constraint_checks_disabled())
        self._transaction.enter_context(transaction.atomic(self._using))
        records = set(MigrationRecorder(connection).migration_qs.values_list("app", "name"))
        migration_keys = migration.replaces or [(migration.app_label, migration.name)]
        is_applied = any(tuple(key) in records for key in migration_keys)
        if is_applied == is_forward:
            raise CommandError(f"another process has run {migration} meanwhile")


def forget_migration_modules() -> None:
    """Make Django import the migrations again. A database must not get a value that a module has
    computed for another one, such as a random default."""
    labels = (config.label for config in apps.get_app_configs())
    packages = {MigrationLoader.migrations_module(label)[0] for label in labels}
    for name, module in [*sys.modules.items()]:
        if name.rpartition(".")[0] in packages and hasattr(module, "Migration"):
            del sys.modules[name]


@contextmanager
def replacing(connection: Any) -> Generator[None]:
    """Within this block, ``connection`` serves its alias. It is closed afterwards, so no later
    database inherits an atomic block that a failed migration has left open."""
    usual = connections[connection.alias]
    connections[connection.alias] = connection
    try:
        yield
    finally:
        connections[connection.alias] = usual
        connection.close()


@contextmanager
def connected(using: str) -> Generator[Any]:
    """Give an alias a new connection, which also reaches suspended tenants."""
    connection = connections.create_connection(using)
    connection.ignores_blocks = True
    with replacing(connection):
        yield connection


def migrate_database(order: Order, name: str | None) -> None:
    """Migrate the template, or with None the project's own database."""
    with connected(order.using), nullcontext() if name is None else tenant(name, using=order.using):
        order.run(AtomicMigrate())


def migrate_tenant(order: Order, name: str) -> str:
    """Migrate a tenant, and return its error, or an empty string."""
    try:
        with connected(order.using) as connection, tenant(name, using=order.using):
            identity.store_if_missing(connection, name)
            order.run(AtomicMigrate())
    except (Exception, SystemExit) as error:  # noqa: BLE001 (a migration may raise anything)
        return f"{type(error).__name__}: {error}"
    return ""


def in_parallel(
    work: Callable[[str], str], names: Iterable[str], jobs: int
) -> Iterator[tuple[str, str]]:
    """Yield each name with the result of ``work``, in the order in which they end.

    Each runs in a process of its own, because a migration need not be safe for threads, and may
    keep a tenant's values in a global variable. Only Linux forks safely, and a process of a
    parallel test run may have no children. There, they run one after another."""
    if jobs == 1 or sys.platform != "linux" or multiprocessing.current_process().daemon:
        yield from ((name, work(name)) for name in names)
        return

    def send_result(sender: Any, name: str) -> None:
        sender.send(work(name))

    connections.close_all()  # Two processes must not share a connection of another alias.
    context = multiprocessing.get_context("fork")
    waiting = deque(names)
    running: dict[Any, tuple[str, Any]] = {}
    while waiting or running:
        while waiting and len(running) < jobs:
            name = waiting.popleft()
            receiver, sender = context.Pipe(duplex=False)
            process = context.Process(target=send_result, args=(sender, name))
            process.start()
            sender.close()
            running[receiver] = name, process
        for receiver in wait([*running]):
            name, process = running.pop(receiver)
            yield name, _result_of(receiver, process)


def _result_of(receiver: Any, process: Any) -> str:
    try:
        with receiver:
            result = receiver.recv()
    except EOFError:
        process.join()
        return f"its process has ended with the exit code {process.exitcode}"
    process.join()
    return result
