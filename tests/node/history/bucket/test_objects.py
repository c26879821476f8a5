"""Objects and their encryption, in a directory and in a real S3 server."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.common.settings.load import SettingsError, load
from runtime.node.history.bucket.encryption import BLOCK, HEAD, Damaged, Secret, WrongSecret
from runtime.node.history.bucket.objects import Missing, Objects
from runtime.node.history.bucket.s3 import Unavailable
from runtime.node.network import identity
from tests.node.history.bucket.seaweed import Seaweed
from tests.ports import free_port

SECRET, OTHER = Secret(b"a" * 32), Secret(b"b" * 32)
CLUSTER = "c" * 32


@pytest.mark.parametrize("size", [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 17 * BLOCK])
def test_object_is_read_back_unchanged(url: str, size: int, request: pytest.FixtureRequest) -> None:
    if url.startswith("s3:"):  # The caller has to repeat a multipart upload that is cut.
        request.getfixturevalue("cloud").cut = 0
    objects, data = Objects(url, CLUSTER, SECRET), os.urandom(size)
    assert objects.probe() == ""
    objects.put("db/x/one", (data[at : at + 700_001] for at in range(0, size, 700_001)))
    (stored,) = objects.list("")
    assert (stored.stem, objects.read(stored)) == ("one", data)


def test_H8_second_put_of_an_object_name_does_not_overwrite_the_first(url: str) -> None:
    objects = Objects(url, CLUSTER, SECRET)
    names = [objects.put("db/x/one", [text]) for text in (b"first", b"second")]
    objects.put("db/xy/one", [b"of another"])
    found = objects.list("db/x")
    assert sorted(map(objects.read, found)) == [b"first", b"second"]
    assert objects.clusters() == [CLUSTER]
    objects.delete(names + names)
    assert objects.list("db/x") == []
    with pytest.raises(Missing, match=found[0].name):
        objects.read(found[0])


def test_every_modification_of_an_encrypted_object_is_detected() -> None:
    data = b"a row of a tenant " * (BLOCK // 8)
    whole = b"".join(SECRET.encrypt("name", [data]))
    assert b"tenant" not in whole
    block = BLOCK + 16
    head, first, second = whole[:HEAD], whole[HEAD:][:block], whole[HEAD + block :][:block]
    flipped = [
        whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]
        for at in (0, HEAD - 1, HEAD, HEAD + block, len(whole) - 1)
    ]
    swapped = head + second + first + whole[HEAD + 2 * block :]
    for changed in (b"", head, head + first, whole[:-1], whole + b"x", swapped, *flipped):
        with pytest.raises(Damaged):
            list(SECRET.decrypt("name", [changed]))
    with pytest.raises(Damaged):
        list(SECRET.decrypt("another name", [whole]))
    with pytest.raises(WrongSecret, match="another history secret"):
        list(OTHER.decrypt("name", [whole]))


def test_same_object_is_never_encrypted_with_the_same_key_twice() -> None:
    """The nonces only count blocks, so a repeated key would repeat the key stream."""
    first, second = (b"".join(SECRET.encrypt("name", [bytes(32)])) for _ in range(2))
    assert first[HEAD:] != second[HEAD:]


def test_history_secret_must_be_a_private_file_of_64_hex_digits(tmp_path: Path) -> None:
    identity.mint(tmp_path)
    with pytest.raises(WrongSecret, match="64 hex digits"):
        Secret.read(tmp_path / identity.DIRECTORY / identity.SECRET)
    file = tmp_path / "secret"
    with pytest.raises(WrongSecret, match="No such file"):
        Secret.read(file)
    file.write_text(SECRET.key.hex() + "\n")
    file.chmod(0o640)
    with pytest.raises(WrongSecret, match="chmod 600"):
        Secret.read(file)
    file.chmod(0o600)
    for encoding in ("utf-16", "utf-8-sig"):
        file.write_text(SECRET.key.hex() + "\r\n", encoding)
        assert Secret.read(file) == SECRET
    assert Secret.read(file) == SECRET


def test_a_directory_that_is_not_mounted_is_an_error_and_is_not_created(tmp_path: Path) -> None:
    objects = Objects(str(tmp_path / "absent"), CLUSTER, SECRET)
    for call in (lambda: objects.put("x", [b""]), lambda: objects.list("db")):
        with pytest.raises(Unavailable, match="create or mount it"):
            call()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "url", ["bucket", "./bucket", "file://", "/", "s3://", "gs://a/b", "/a/../b"]
)
def test_bucket_url_must_not_be_a_relative_path(url: str) -> None:
    with pytest.raises(SettingsError, match="is not a bucket"):
        load(None, [f"history.url={url}", "history.secret_file=/secret"])


def test_a_bucket_needs_a_secret() -> None:
    with pytest.raises(SettingsError, match=r"needs history\.secret_file"):
        load(None, ["history.url=s3://backups/torpor"])


@pytest.mark.tools
def test_s3_server_that_hangs_or_rejects_the_key_gives_a_clear_error(
    s3: str, server: Seaweed, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.cloud.reset()
    server.process.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(Unavailable, match=f"the bucket {s3} fails"):
            Objects(s3, CLUSTER, SECRET, timeout=0.2).put("x", [b""])
    finally:
        server.process.send_signal(signal.SIGCONT)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(Unavailable, match=r"SignatureDoesNotMatch: .*; correct AWS_ACCESS_KEY_ID"):
        Objects(s3, CLUSTER, SECRET).put("x", [b""])


def test_missing_credentials_are_named_in_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name in ("AWS_METADATA_ENDPOINT", "AWS_ENDPOINT_URL"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{free_port()}")
    with pytest.raises(Unavailable, match="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"):
        Objects("s3://backups/torpor", CLUSTER, SECRET).put("x", [b""])


def test_obstore_is_loaded_before_a_thread_can_make_the_first_request() -> None:
    """The threads of a node begin to use the bucket at the same moment, and their imports of
    obstore would race."""
    program = (
        "import sys; from runtime.node.history.bucket.objects import Objects, Secret; "
        "Objects('/bucket', '', Secret(bytes(32))); "
        "assert {'obstore.store', 'obstore.exceptions'} <= sys.modules.keys()"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
