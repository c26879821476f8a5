"""``manage.py in_tenant NAME COMMAND …`` runs another management command in one tenant, or in each
that matches a pattern."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import argparse
from fnmatch import fnmatchcase
from typing import Any

from django.core.management import BaseCommand, CommandError, execute_from_command_line

from torpor.django.scope import tenant
from torpor.django.tenants import exists, list_tenants


class Command(BaseCommand):
    help = "Runs another command, such as createsuperuser or clearsessions, in tenants."
    requires_system_checks = ()

    def add_arguments(self, parser: Any) -> None:
        parser.add_argument("name", help="The tenant, or a pattern such as 't-*'.")
        parser.add_argument("command", help="The command to run.")
        parser.add_argument("arguments", nargs=argparse.REMAINDER, help="Its arguments.")

    def run_from_argv(self, argv: list[str]) -> None:
        # The first "--" is for argparse, which would otherwise remove one from the arguments.
        super().run_from_argv([*argv[:4], "--", *argv[4:]] if argv[4:] else argv)

    def handle(self, *_: Any, name: str, command: str, arguments: list[str], **__: Any) -> None:
        argv = ["manage.py", command, *arguments]
        if set(name) & set("*?["):
            self._run_in_each(name, argv)
        elif exists(name):
            with tenant(name):
                execute_from_command_line(argv)
        else:
            raise CommandError(f"there is no tenant {name}")

    def _run_in_each(self, pattern: str, argv: list[str]) -> None:
        """Run the command in one tenant after another. A failure in one stops no other."""
        names = [name for name in list_tenants() if fnmatchcase(name, pattern)]
        if not names:
            raise CommandError(f"no tenant matches {pattern}")
        failed = list[str]()
        for name in names:
            self.stdout.write(f"Running in {name}")
            self.stdout.flush()
            # A tenant that was dropped meanwhile does not count.
            if exists(name) and not self._succeeds(name, argv) and exists(name):
                failed.append(name)
        if failed:
            raise CommandError(
                f"{len(failed)} of {len(names)} tenants have failed: {', '.join(failed)}"
            )

    def _succeeds(self, name: str, argv: list[str]) -> bool:
        try:
            with tenant(name):
                execute_from_command_line(argv)
        except SystemExit as end:  # Django has already printed the reason.
            return not end.code
        except Exception as error:  # noqa: BLE001 (a command may raise anything)
            self.stderr.write(f"{name}: {type(error).__name__}: {error}")
            return False
        return True
