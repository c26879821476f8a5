"""What every test may rely on: a real rqlited or a plain word that there is none, hypothesis
profiles that give the same examples everywhere, and the check that a test run leaves no process
behind (F61).
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path

import psutil
import pytest
import structlog
from hypothesis import HealthCheck, settings

from runtime.rqlited.binary import RqlitedMissing, find_binary
from runtime.spawned import children

# ci: the same examples on every machine, a failing one printed so that it can be replayed. No
# deadline and no complaint about slowness: how fast a machine is says nothing about what is true.
# long: `make fuzz`, new examples every time.
settings.register_profile(
    "ci",
    derandomize=True,
    print_blob=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("long", settings.get_profile("ci"), derandomize=False, max_examples=5_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci"))

MARK = "TORPOR_TEST_SESSION"
"""In the environment of this process, and so of the programs that tests start, their children
included."""

TIMEOUT_S = 5.0
"""Seconds in which a process that was signalled may still do so after the last test."""


TIERS = {
    "quick": "make test",
    "ci": "make test-ci",
    "long": "make long",
}


def tier(item: pytest.Item) -> str:
    """Each test belongs to exactly one tier, which its markers decide."""
    marks = {mark.name for mark in item.iter_markers()}
    if "long" in marks:
        return "long"
    if "smoke" not in marks and marks & {"real", "slow", "tools"}:
        return "ci"
    return "quick"


def pytest_addoption(parser: pytest.Parser) -> None:
    tiers = ", ".join(f"{name} ({command})" for name, command in TIERS.items())
    parser.addoption(
        "--tier",
        action="append",
        choices=TIERS,
        help=f"run only this tier, may be repeated: {tiers}. Default: quick and ci",
    )


def pytest_report_header() -> str:
    try:
        found = find_binary()
    except RqlitedMissing as missing:
        return f"rqlited: {missing}"
    return f"rqlited: {found.path} (rqlite {found.version})"


class Failures:
    """Names a test when it fails. pytest itself would do so when all tests are over."""

    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self.terminal = terminal

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            cause = getattr(report.longrepr, "reprcrash", None)
            why = str(cause.message).partition("\n")[0] if cause else ""
            self.terminal.write_line(f"\nFAILED {report.nodeid} ({report.when}): {why}", red=True)


@pytest.hookimpl(trylast=True)  # the terminal comes first
def pytest_configure(config: pytest.Config) -> None:
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None:  # one of several processes has none, and reports to the first one
        config.pluginmanager.register(Failures(terminal))


def _group(item: pytest.Item) -> object:
    """Tests with the same value begin in the same process."""
    return item.path if item.get_closest_marker("together") else item


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Selects the tiers, and orders their tests. The smoke tests come first and stay together,
    since they share a cluster. Then come the slow tests with real processes, then the other real
    ones, so that at the end nobody waits for one long test.

    Each of several processes begins with a block of this order, and takes over from the others what
    they have not come to. The last one begins with tests that only compute: they use the cores
    while the others wait."""
    tiers = config.getoption("tier") or ("quick", "ci")
    config.hook.pytest_deselected(items=[item for item in items if tier(item) not in tiers])
    chosen = [item for item in items if tier(item) in tiers]
    smoke = [item for item in chosen if item.get_closest_marker("smoke")]
    items[:] = [item for item in chosen if not item.get_closest_marker("smoke")]

    def turn(item: pytest.Item) -> int:
        if not item.get_closest_marker("real"):
            return 2
        return 0 if item.get_closest_marker("slow") else 1

    items.sort(key=turn)
    others = getattr(config, "workerinput", {}).get("workercount", 1) - 1
    if others:
        share = len(items) // (others + 1)
        waiting = [item for item in items if turn(item) < 2]
        computing = items[len(waiting) :]
        groups = [list(group) for _, group in groupby(waiting, _group)]
        items.clear()
        for number in range(others):
            block = [item for group in groups[number::others] for item in group]
            room = max(0, share - len(block))
            items += block + computing[:room]
            del computing[:room]
        items += computing
    items[:0] = smoke


@pytest.fixture(scope="session")
def rqlited_path() -> Path:
    """The rqlited that the node itself would run. Without one, an error where it is required (`make
    test`), else a skip."""
    try:
        return find_binary().path
    except RqlitedMissing as missing:
        if os.environ.get("TORPOR_REQUIRE_RQLITED") == "1":
            raise
        pytest.skip(str(missing))


@pytest.fixture(autouse=True)
def logs_are_nobodys() -> Iterator[None]:
    """A test may set up logs as a node or a worker does; the next one must not write to what it has
    closed."""
    yield
    structlog.reset_defaults()


@pytest.fixture(scope="session", autouse=True)
def nothing_is_left_behind(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Fails the run when a process outlived it: a child or its children, or an orphan that still
    names our directories (an rqlited gets none of our environment) or carries our mark (a node, a
    worker). Whatever is found is ended, by its pid."""
    temporary = str(tmp_path_factory.getbasetemp())
    os.environ[MARK] = str(os.getpid())
    before = {process.pid for process in psutil.Process().children(recursive=True)}
    yield
    # Those that Python starts for the nodes' fork server end with this process.
    before |= {process.pid for process in children(os.getpid(), "from multiprocessing.")}
    found = {process.pid: process for process in _ours(temporary) if process.pid not in before}
    _, alive = psutil.wait_procs(found.values(), timeout=TIMEOUT_S)
    words = [_words(process) for process in alive]
    for process in alive:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    del os.environ[MARK]
    assert not words, "left behind by the tests:\n" + "\n".join(words)


def _ours(temporary: str) -> Iterator[psutil.Process]:
    yield from psutil.Process().children(recursive=True)
    for process in psutil.process_iter():
        try:
            named = any(temporary in argument for argument in process.cmdline())
            marked = process.environ().get(MARK) == str(os.getpid())
        except psutil.Error:  # not ours to look at, or gone by now
            continue
        if (named or marked) and process.pid != os.getpid() and process.pid not in _ancestors():
            yield process
            with suppress(psutil.NoSuchProcess):
                yield from process.children(recursive=True)


def _ancestors() -> set[int]:
    """Whoever started this run may have named its directory, in `--basetemp` for example."""
    return {process.pid for process in psutil.Process().parents()}


def _words(process: psutil.Process) -> str:
    try:
        return (
            f"  {process.pid} {process.status()}: {' '.join(process.cmdline()) or process.name()}"
        )
    except psutil.Error:
        return f"  {process.pid}"
