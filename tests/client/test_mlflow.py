"""MLflow is a program that expects SQLite's driver: it accepts only the URLs of databases that it
knows, and registers functions with every connection."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.launcher import Node

LOCK = Path(__file__).parents[2] / "configs/lock/mlflow.txt"
PROGRAM = """
import sys, mlflow
client = mlflow.MlflowClient(sys.argv[1])
run = client.create_run(client.create_experiment("first")).info.run_id
for step, loss in enumerate([0.5, 0.25]):
    client.log_metric(run, "loss", loss, step=step)
print([metric.value for metric in client.get_metric_history(run, "loss")])
"""


@pytest.mark.real
@pytest.mark.long
def test_mlflow_migrates_its_schema_and_logs_a_metric(three: list[Node], tmp_path: Path) -> None:
    packages = tmp_path / "packages"
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable]
    locked = ["--no-deps", "--require-hashes", "--requirement", LOCK]
    subprocess.run([*install, "--target", packages, *locked], check=True)
    node = three[0]
    url = f"sqlite+torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/mlflow"
    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM, url],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(packages), "MLFLOW_DISABLE_TELEMETRY": "true"},
        text=True,
    )
    assert output.strip() == "[0.5, 0.25]"
