"""A program keeps its write lock while it is alive, and only then."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve

from runtime.gateway.routing.sessions import HOLDING_S, Token
from tests.client.faults import counted_steps
from tests.client.lock_holder import WRITE
from tests.client.relay import Relay
from tests.client.users import users
from tests.launcher import Node
from torpor import dbapi
from torpor.calls import Call, session_step

pytestmark = pytest.mark.real

SCHEMA = "CREATE TABLE t AS SELECT '' AS log"
WAITER = "UPDATE t SET log = log || 'waiter' RETURNING log"
LOST_WITHIN_S = HOLDING_S + 2
"""This includes the gateway's poll, and the waiter's own write on a busy machine."""


def test_only_a_program_that_is_alive_keeps_its_lock(three: list[Node]) -> None:
    """Each story takes seconds, so they run at once, in a database each. Their gateways differ, so
    that some keep-alives are forwarded."""

    def play(
        number: int, story: str, fault: Callable[[subprocess.Popen[bytes], Relay], None] | None
    ) -> None:
        node = three[number % 3]
        host = node.gateway.removeprefix("http://")
        place = f"{node.app}/d{number}"
        with (
            closing(Relay(int(host.partition(":")[2]))) as relay,
            closing(
                dbapi.connect(f"torpor://:{node.key}@{host}/{place}", autocommit=True)
            ) as other,
            ThreadPoolExecutor(1) as thread,
        ):
            other.execute(SCHEMA)
            script = str(Path(__file__).with_name("lock_holder.py"))
            program = [sys.executable, script, f"torpor://:{node.key}@{relay.host}/{place}", story]
            with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
                assert holder.stdin is not None
                assert holder.stdout is not None
                try:
                    assert holder.stdout.readline()
                    waiter = thread.submit(lambda: other.execute(WAITER).fetchone()[0])
                    if fault is None:
                        time.sleep(LOST_WITHIN_S)
                        holder.stdin.close()
                        assert waiter.result() == "holder waiter", story
                        assert holder.wait() == 0, story
                    else:
                        fault(holder, relay)
                        assert waiter.result(LOST_WITHIN_S) == "waiter", story
                finally:
                    holder.kill()

    def later(fault: Callable[..., object]) -> Callable[..., None]:
        def after_keep_alives(holder: subprocess.Popen[bytes], relay: Relay) -> None:
            time.sleep(2.5)
            fault(holder, relay)

        return after_keep_alives

    stories = [
        ("computes", None),
        ("blocks_its_event_loop", None),
        ("is_a_child_with_signals", None),
        ("waits", later(lambda holder, _: holder.kill())),
        ("waits", later(lambda holder, _: holder.send_signal(signal.SIGSTOP))),
        ("waits", later(lambda _, relay: relay.fall_silent())),
        ("dies_before_its_child", lambda *_: None),
        ("drops_its_connection", lambda *_: None),
    ]
    with ThreadPoolExecutor(len(stories)) as threads:
        for played in [threads.submit(play, n, *story) for n, story in enumerate(stories)]:
            played.result()


def test_lock_outlasts_a_gateway_that_cannot_reach_its_session(three: list[Node]) -> None:
    node = three[0]
    address = f"torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/users"
    unreachable_workers = ["0" * 16]

    def misdirect_once(*args: Any, **options: Any) -> Call[Any]:
        if options["number"] == 0 and unreachable_workers:
            token = Token.of("users", options["session"])
            options["session"] = str(evolve(token, worker=unreachable_workers.pop()))
        return session_step(*args, **options)

    with (
        closing(dbapi.connect(address)) as holder,
        closing(dbapi.connect(address, autocommit=True)) as other,
        ThreadPoolExecutor(1) as thread,
        counted_steps() as steps,
    ):
        steps.side_effect = misdirect_once
        other.execute(SCHEMA)
        holder.execute(WRITE)
        waiter = thread.submit(lambda: other.execute(WAITER).fetchone()[0])
        time.sleep(LOST_WITHIN_S)
        holder.commit()
        assert waiter.result() == "holder waiter"
    assert not unreachable_workers


async def test_program_that_waits_for_itself_fails_and_a_forgotten_lock_ends(
    tmp_path: Path,
) -> None:
    def story(address: str) -> None:
        with (
            closing(dbapi.connect(address)) as first,
            closing(dbapi.connect(address)) as second,
        ):
            first.execute(SCHEMA)
            with counted_steps() as steps, first:
                first.execute(WRITE)
            assert steps.call_count == 2, "a quick transaction needs no keep-alive"

            first.execute(WRITE)
            began = time.monotonic()
            with pytest.raises(dbapi.OperationalError, match="database is locked"):
                second.execute(WAITER)
            second.rollback()
            assert second.execute(WAITER).fetchone() == ("holder waiter",)
            assert HOLDING_S + 1 < time.monotonic() - began < 3 + LOST_WITHIN_S
            with pytest.raises(dbapi.OperationalError, match="others waited"):
                first.commit()

    async with users(tmp_path, transaction_timeout_s=3.0, query_timeout_s=5.5) as world:
        host = world.address.removeprefix("http://")
        await trio.to_thread.run_sync(story, f"torpor://:{world.keys['one']}@{host}/one/users")
