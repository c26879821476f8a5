"""The errors that end a command with one line and an exit code (R61)."""

from __future__ import annotations

import click


class Failed(click.ClickException):
    """The cluster has rejected the request, or the command could not do its work."""

    exit_code = 1


class NodeRejected(Failed):
    """An operation has failed. ``problem`` is its type in
    :mod:`runtime.common.requests.problems`."""

    def __init__(self, message: str, problem: str) -> None:
        super().__init__(message)
        self.problem = problem


class Unusable(Failed):
    """The command cannot use the cluster: it is not clear which one is meant, no node is reachable,
    or the key is not accepted."""

    exit_code = 2
