"""Applications written for Django and SQLAlchemy run unchanged but for their address (R21)."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import trio

from tests.gateway.gateway_world import World


async def output_of(program: str, address: str) -> str:
    done = await trio.run_process(
        [sys.executable, str(Path(__file__).with_name(program)), address],
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = done.stdout.decode(errors="replace")
    assert done.returncode == 0, output[-5000:]
    return output


def address_of(world: World) -> str:
    return f"torpor://:{world.keys['one']}@{world.address.removeprefix('http://')}/one/users"


@pytest.mark.real
async def test_R20_R21_django_application_runs_unchanged(empty: World) -> None:
    await output_of("django_app.py", address_of(empty))


@pytest.mark.real
async def test_R20_R21_sqlalchemy_application_prints_the_same_as_on_sqlite(
    empty: World,
) -> None:
    expected = await output_of("sqlalchemy_app.py", "sqlite://")
    assert "that name is taken" in expected
    assert await output_of("sqlalchemy_app.py", address_of(empty)) == expected
