"""Hands one cluster from test to test. The fixture ``three`` does so for default settings, and a
file whose tests all need other settings can have a cluster of its own."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest

from tests.launcher import Node, begin_application, blocking, blocking_cluster, end_application


class Shared:
    """A cluster that tests share. It starts when a test first needs it. ``options`` are those of
    :func:`tests.launcher.cluster`."""

    def __init__(self, directories: pytest.TempPathFactory, **options: Any) -> None:
        self.applications = (f"app{number}" for number in count(1))
        self._directories = directories
        self._options = options
        self._nodes: list[Node] = []
        self._stack = ExitStack()

    def nodes(self) -> list[Node]:
        if not self._nodes:
            directory = self._directories.mktemp("shared")
            started = blocking_cluster(directory, **self._options)
            self._nodes = self._stack.enter_context(started)
        return self._nodes

    def lend(self, request: pytest.FixtureRequest) -> Iterator[list[Node]]:
        """The body of a fixture that gives the nodes to one test, as ``three`` describes."""
        nodes = self.nodes()
        failures = request.session.testsfailed
        with ExitStack() as discard:
            discard.callback(self.close)
            blocking(begin_application, nodes, next(self.applications))
            yield [*nodes]
            if request.session.testsfailed > failures:
                for node in nodes:
                    node.print_log()
            else:
                blocking(end_application, nodes)
                discard.pop_all()

    def close(self) -> None:
        self._nodes = []
        self._stack.close()
