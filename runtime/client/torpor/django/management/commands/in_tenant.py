"""``manage.py in_tenant NAME COMMAND …`` runs another management command in one tenant."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import argparse
from typing import Any

from django.core.management import BaseCommand, CommandError, execute_from_command_line

from torpor.django.scope import tenant
from torpor.django.tenants import exists


class Command(BaseCommand):
    help = "Runs another command, such as createsuperuser or dbshell, in one tenant."
    requires_system_checks = ()

    def add_arguments(self, parser: Any) -> None:
        parser.add_argument("name", help="The tenant.")
        parser.add_argument("command", help="The command to run.")
        parser.add_argument("arguments", nargs=argparse.REMAINDER, help="Its arguments.")

    def run_from_argv(self, argv: list[str]) -> None:
        # The first "--" is for argparse, which would otherwise remove one from the arguments.
        super().run_from_argv([*argv[:4], "--", *argv[4:]] if argv[4:] else argv)

    def handle(self, *_: Any, name: str, command: str, arguments: list[str], **__: Any) -> None:
        if not exists(name):
            raise CommandError(f"there is no tenant {name}")
        with tenant(name):
            execute_from_command_line(["manage.py", command, *arguments])
