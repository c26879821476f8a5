"""An export never overwrites an existing file, even if that file appears during the export."""

from __future__ import annotations

from pathlib import Path
from typing import BinaryIO

import pytest

from torpor.cli import transfers
from torpor.cli.errors import Failed
from torpor.cli.remote import Gateways
from torpor.cli.target import Target

TARGET = Target("app", "db", Gateways(("http://127.0.0.1:1",), "key"))


def test_export_does_not_overwrite_a_file_that_appears_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "out.sqlite"

    def fetch(_target: Target, into: BinaryIO, _at: None) -> int:
        file.write_text("somebody else's")
        return into.write(b"ours")

    monkeypatch.setattr(transfers, "_fetch", fetch)
    with pytest.raises(Failed, match="already exists"):
        transfers.export(TARGET, file)
    assert file.read_text() == "somebody else's"
    assert list(tmp_path.iterdir()) == [file]


def test_concurrent_exports_into_one_directory_do_not_interfere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fetch(_target: Target, into: BinaryIO, _at: None) -> int:
        if not (tmp_path / "inner").exists():
            monkeypatch.setattr(transfers, "_fetch", lambda _, other, _at: other.write(b"inner"))
            transfers.export(TARGET, tmp_path / "inner")
        return into.write(b"outer")

    monkeypatch.setattr(transfers, "_fetch", fetch)
    transfers.export(TARGET, tmp_path / "outer")
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {
        "inner": b"inner",
        "outer": b"outer",
    }
