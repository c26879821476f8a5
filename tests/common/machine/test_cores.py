"""A node's limits on running databases follow the cores that it may use."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from runtime.common.machine import cores


@pytest.mark.parametrize(("quota", "usable"), [("150000 100000", 2), ("max 100000", 3)])
def test_cores_are_limited_by_affinity_and_quota(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quota: str, usable: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 4, 9})
    (tmp_path / "cpu.max").write_text(f"{quota}\n")
    assert (cores.usable(tmp_path / "cpu.max"), cores.usable(tmp_path / "none")) == (usable, 3)
