"""Logs are events with fields, written as readable text or as one JSON object per line. A failure
to log never ends the node (R60)."""

from __future__ import annotations

import json
import logging
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog
from attrs import evolve
from libp2p.utils.logging import setup_logging

from runtime.common.settings import logs
from runtime.common.settings.load import SettingsError
from runtime.common.settings.sections import LoggingSettings
from runtime.gateway.log import Log

PEER = "12D3KooWALS2dL1iEXrnkZstqd3PSgaBcJNVaFa7G753e4c3EP8T"


@pytest.fixture(autouse=True)
def _as_it_was() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    for handler in root.handlers[:]:
        if handler not in handlers:
            root.removeHandler(handler)
            handler.close()
    root.setLevel(level)
    structlog.reset_defaults()


def test_R60_json_log_has_one_object_per_line(tmp_path: Path) -> None:
    early = structlog.stdlib.get_logger(
        "cluster"
    )  # as a module does at import, before anything is configured
    file = tmp_path / "torpor.log"
    logs.configure(LoggingSettings(format="json", file=file), PEER)
    early.info("database idle", database="shop_users", idle_time=61.5, because="nobody asked")
    early.debug("below the level")
    try:
        raise ValueError("a\nb")
    except ValueError:
        early.exception("rqlited failed", path=tmp_path)
    logging.getLogger("httpx").info("chatter")
    logging.getLogger("httpx").warning("slow %s", "reader", extra={"database": "shop_users"})
    first, second, third = (json.loads(line) for line in file.read_text().splitlines())
    assert first.pop("timestamp").endswith("Z")
    assert first == {
        "event": "database idle",
        "database": "shop/users",
        "idle_time": 61.5,
        "because": "nobody asked",
        "node_id": PEER,
        "level": "info",
        "logger": "cluster",
    }
    assert (second["event"], second["level"], second["path"]) == (
        "rqlited failed",
        "error",
        str(tmp_path),
    )
    assert "ValueError: a\nb" in second["exception"]
    assert (third["event"], third["database"], third["logger"]) == (
        "slow reader",
        "shop/users",
        "httpx",
    )


def test_R60_console_log_is_readable_text_on_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    logs.configure(LoggingSettings(), PEER)
    structlog.stdlib.get_logger("cluster").info("hibernated", database="shop_users", requester=PEER)
    shown = capsys.readouterr()
    assert shown.out == ""
    assert "hibernated" in shown.err
    assert "database=shop/users" in shown.err
    assert "node_id=753e4c3EP8T"[-11:] in shown.err
    assert PEER not in shown.err


def test_R60_workers_write_the_console_format_of_their_node(
    capfd: pytest.CaptureFixture[str],
) -> None:
    logs.configure(LoggingSettings())
    structlog.stdlib.get_logger("cluster").info("hibernated", database="a__b_c")
    Log("info", 1, console=True).info("hibernated", database="a_b/c")
    lines = capfd.readouterr().err.splitlines()
    assert len(lines) == 2
    for line in lines:
        assert re.match(r"\S+Z \[info +\] hibernated .*database=a_b/c", line), line


def test_R60_latest_logging_configuration_replaces_earlier_ones(tmp_path: Path) -> None:
    for name in ("a", "b"):
        logs.configure(LoggingSettings(format="json", level="error", file=tmp_path / name))
    log = structlog.stdlib.get_logger("cluster")
    log.warning("not this")
    log.error("this")
    assert (tmp_path / "a").read_text() == ""
    assert [json.loads(line)["event"] for line in (tmp_path / "b").read_text().splitlines()] == [
        "this"
    ]


def test_R60_unwritable_log_file_does_not_raise() -> None:
    logs.configure(LoggingSettings(file=Path("/dev/full")))
    structlog.stdlib.get_logger("cluster").info("hibernated")


def test_R60_libp2p_logs_follow_the_logging_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    theirs = logging.getLogger("libp2p.transport.tcp.tcp")
    for settings, lines in (
        (LoggingSettings(level="info"), 0),
        (LoggingSettings(level="debug"), 1),
    ):
        file = tmp_path / settings.level
        logs.configure(evolve(settings, format="json", file=file))
        setup_logging()  # as importing libp2p does, after the node's logs were configured
        logs.capture_libp2p()
        theirs.error("Failed to open TCP stream")
        assert len(file.read_text().splitlines()) == lines
    assert capsys.readouterr().err == ""


def test_R61_a_log_file_that_cannot_be_opened_is_reported(tmp_path: Path) -> None:
    with pytest.raises(SettingsError) as caught:
        logs.configure(LoggingSettings(file=tmp_path / "absent" / "torpor.log"))
    assert str(caught.value).endswith(
        "torpor.log: logging.file: cannot be opened: No such file or directory; name another file"
    )


@pytest.mark.slow
@pytest.mark.parametrize("level", ["info", "debug"])
def test_R60_importing_libp2p_does_not_override_the_logging_settings(
    tmp_path: Path, level: str
) -> None:
    """Importing libp2p resets its loggers, and a node imports it after logging has been
    configured."""
    file = tmp_path / "torpor.log"
    program = (
        "import logging; from pathlib import Path; from runtime.common.settings import logs; from "
        "runtime.common.settings.sections import LoggingSettings; "
        f"logs.configure(LoggingSettings(format='json', level={level!r}, "
        f"file=Path({str(file)!r}))); "
        "import runtime.node.network.host; "
        "logging.getLogger('libp2p.transport.tcp').error('Failed to open TCP stream')"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert (done.stdout, done.stderr) == ("", "")
    assert ("Failed to open TCP stream" in file.read_text()) == (level == "debug")
