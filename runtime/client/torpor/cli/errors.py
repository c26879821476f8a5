"""The exceptions that end a command. Click prints each as one line, and exits with its exit code
(R61)."""

from __future__ import annotations

import click

from torpor.cli.hints import with_commands


class Failed(click.ClickException):
    """The cluster has rejected the request, or the command could not do its work."""

    exit_code = 1

    def format_message(self) -> str:
        return with_commands(self.message)


class NodeRejected(Failed):
    """A node has rejected a management operation, or the operation has failed. ``problem`` is the
    error's type, such as ``not-empty``; see :mod:`runtime.common.requests.problems`."""

    def __init__(self, message: str, problem: str) -> None:
        super().__init__(message)
        self.problem = problem


class Unusable(Failed):
    """The command lacks something that it needs in order to begin its work. For example, it is not
    clear which cluster is meant, no node is reachable, the key or a certificate is not accepted,
    the saved profiles cannot be read, or the server's package is not installed."""

    exit_code = 2
