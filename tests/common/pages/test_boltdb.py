"""The reader of rqlited's Raft log takes no lock, so it may meet a tenant's bytes in any page."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest

from runtime.common.pages import boltdb


def test_page_whose_elements_claim_more_bytes_than_it_has_is_rejected(tmp_path: Path) -> None:
    """Each element is copied, so thousands of them with the same range could exhaust the memory."""
    data = boltdb.new_file(1, 2)
    # This is the header of the element that names the bucket, up to the size of its value.
    element = struct.pack("<III", 1, 16, len(b"logs"))
    at = data.index(element) + len(element)
    (path := tmp_path / "raft.db").write_bytes(data)
    assert [entry.index for entry in boltdb.backwards(path)] == [2]
    path.write_bytes(data[:at] + struct.pack("<I", 1 << 20) + data[at + 4 :])
    with pytest.raises(boltdb.Unreadable, match="larger than the page"):
        list(boltdb.backwards(path))
