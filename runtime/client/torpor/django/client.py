"""Runs ``torpor sql`` for ``manage.py dbshell``."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence

from django.db.backends.base.client import BaseDatabaseClient


class DatabaseClient(BaseDatabaseClient):
    executable_name = "torpor"

    def runshell(self, parameters: Sequence[str]) -> None:
        address = self.connection.address
        database = self.connection.current_database()
        url = address.peers[0]
        # With -P, a module of the project cannot hide one that the command imports.
        command = [sys.executable, "-P", "-m", "torpor", "--url", url, "sql"]
        # The key is in the environment, because other users can read a command's arguments.
        environment = os.environ | {"TORPOR_URL": url, "TORPOR_KEY": address.key}
        if address.ca:
            environment["TORPOR_CA"] = address.ca
        arguments = [f"{address.app}/{database}", *parameters]
        subprocess.run([*command, *arguments], env=environment, check=True)
