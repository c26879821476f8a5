"""The bucket as a witness of how far a data directory has got (P71)."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.node.history.bucket.catalog import Catalog
from runtime.node.history.bucket.encryption import BucketError, Secret
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.prefix import Entry, Prefix, Serial
from runtime.node.history.bucket.witness import FILE, Witness

NODE, STORE = "node", "store"


@pytest.fixture
def prefix(directory: str) -> Prefix:
    return Prefix(Objects(directory, "c" * 32, Secret(b"a" * 32)))


def send(witness: Witness, prefix: Prefix) -> None:
    count = witness.advance()
    prefix.append(NODE, Entry(catalog=Catalog(counts={STORE: count})), count)


@pytest.mark.parametrize("compacted", [False, True])
def test_only_an_older_copy_of_the_same_store_has_gone_back_in_time(
    tmp_path: Path, prefix: Prefix, compacted: bool
) -> None:
    witness = Witness(tmp_path, STORE)
    send(witness, prefix)
    snapshot = (tmp_path / FILE).read_bytes()
    send(witness, prefix)
    if compacted:
        prefix.compact(prefix.journal())
    assert not witness.evidence(prefix, NODE)
    witness.advance()  # The power fails before this object is sent.
    assert not witness.evidence(prefix, NODE)

    (tmp_path / FILE).write_bytes(snapshot)
    assert witness.evidence(prefix, NODE)
    (tmp_path / FILE).unlink()  # The snapshot is older than the first object, or than the upgrade.
    assert witness.evidence(prefix, NODE)
    assert not Witness(tmp_path, "a new store").evidence(prefix, NODE)


def test_journal_without_counts_is_no_evidence(tmp_path: Path, prefix: Prefix) -> None:
    prefix.append(NODE, Entry(serials=[Serial(NODE, 10**18, 0)]))
    assert not Witness(tmp_path, STORE).evidence(prefix, NODE)
    prefix.compact(prefix.journal())
    assert not Witness(tmp_path, STORE).evidence(prefix, NODE)


def test_name_of_an_object_is_no_evidence(tmp_path: Path, prefix: Prefix, directory: str) -> None:
    witness = Witness(tmp_path, STORE)
    send(witness, prefix)
    (file,) = Path(directory).glob("*/journal/*")
    file.rename(file.with_name(file.name.replace("-1-", "-9-")))
    assert not witness.evidence(prefix, NODE)


def test_ordinary_start_reads_no_object_of_the_journal(tmp_path: Path, prefix: Prefix) -> None:
    witness = Witness(tmp_path, STORE)
    send(witness, prefix)
    assert not witness.evidence(prefix, NODE)
    assert prefix.objects.requests["get"] == 0


def test_bucket_that_is_down_gives_no_verdict(
    tmp_path: Path, prefix: Prefix, directory: str
) -> None:
    Path(directory).rmdir()
    with pytest.raises(BucketError):
        Witness(tmp_path, STORE).evidence(prefix, NODE)
