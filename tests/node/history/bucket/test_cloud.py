"""Commands and nodes with a bucket that behaves like a cloud's."""

from __future__ import annotations

import os
import shutil
import sqlite3
import ssl
import sys
import time
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
import trio
from attrs import frozen

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.history.bucket import s3 as client
from runtime.node.history.bucket.encryption import BLOCK
from runtime.node.history.bucket.objects import Objects
from runtime.node.history.bucket.s3 import Busy, Unavailable
from runtime.node.network.cluster_ca import ClusterCa
from tests.cli.command import torpor
from tests.fork_server import run_command
from tests.gateway.tls_world import Authority
from tests.launcher import APP, single_node
from tests.node.history.bucket.backups import (
    eventually,
    fill,
    opened,
    restorable,
    rows_of,
    settings,
    sleep,
    until_backed_up,
)
from tests.node.history.bucket.catalogs import CLUSTER, SECRET
from tests.node.history.bucket.cloud import DENIED, SLOW_DOWN, Cloud, Error, Request, running
from tests.node.history.bucket.seaweed import Seaweed
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.tools]

LISTENERS = ("node.join_listen", "gateway.listen", "gateway.internal_listen")
ROWS = {f"t{number}": [number, os.urandom(100_000).hex()] for number in range(6)}


@frozen
class Backup:
    """The backup of a stopped node that had :data:`ROWS`. ``place`` has its secret."""

    place: Path
    url: str

    def init(self, data: Path, *options: str) -> list[str]:
        machine = ["--data-dir", str(data), "init", "--no-start", "--address=127.0.0.1"]
        ports = [f"node.listen_addresses=[/ip4/127.0.0.1/tcp/{free_port()}]"]
        ports += [f"{key}=127.0.0.1:{free_port()}" for key in LISTENERS]
        ports.append(f"node.raft_port={free_port()}")
        secret = f"--secret-file={self.place / 'history.secret'}"
        return [*machine, *(f"--set={port}" for port in ports), secret, *options]


@pytest.fixture(scope="module")
def backup(server: Seaweed, tmp_path_factory: pytest.TempPathFactory) -> Backup:
    made = Backup(tmp_path_factory.mktemp("old"), f"{server.url}/old")

    async def run() -> None:
        async with single_node(made.place, history=settings(made.place, made.url)) as node:
            for name, rows in ROWS.items():
                await fill(node, name, *rows)
                await sleep([node], name)
            await until_backed_up(made.place, made.url, **ROWS)
            await node.stop()
        prefix = opened(made.place, made.url)
        prefix.compact(prefix.journal())

    with pytest.MonkeyPatch.context() as patch:
        for name, value in server.environment.items():
            patch.setenv(name, value)
        server.cloud.misbehave()
        trio.run(run)
    return made


def downloads(cloud: Cloud, part: str) -> Counter[str]:
    return Counter(
        {
            request.key: count
            for request, count in cloud.served.items()
            if request.kind == "GET" and part in request.key
        }
    )


def test_restore_and_extract_outlast_a_burst_of_503_and_read_each_object_once(
    backup: Backup, s3: str, cloud: Cloud, tmp_path: Path
) -> None:
    """The burst is longer than the retries of a node."""

    def burst(request: Request) -> None:
        if request.kind == "PUT" and "/db/" in request.key:
            cloud.rule = lambda _request: None
            cloud.slow_down(5)

    cloud.cut = 0
    cloud.rule = burst
    words = backup.init(tmp_path / "data", f"--from={backup.url}", f"--bucket={s3}")
    code, out, errors = run_command(words, os.environ)
    assert (code, "6 databases" in out) == (0, True), errors
    assert {*downloads(cloud, "/old/").values()} == {1}
    assert cloud.most_at_once >= len(ROWS)

    cloud.misbehave()
    cloud.slow_down(1)
    words = ["extract", s3, str(tmp_path / "out"), f"--secret-file={backup.place}/history.secret"]
    code, _, errors = run_command(words, os.environ)
    assert code == 0, errors
    assert {file.stem: rows_of(file) for file in (tmp_path / "out" / APP).iterdir()} == ROWS


async def test_killed_restore_continues_where_it_has_stopped(
    backup: Backup, s3: str, cloud: Cloud, tmp_path: Path
) -> None:
    words = backup.init(tmp_path / "data", f"--from={backup.url}", f"--bucket={s3}")
    histories = sorted(history for history, _ in opened(backup.place, backup.url).histories())
    first_half = histories[:3]

    def stall_second_half(request: Request) -> Error | None:
        is_stalled = any(history in request.key for history in histories[3:])
        return SLOW_DOWN if request.kind == "PUT" and is_stalled else None

    async def has_first_half() -> bool:
        links = [request.key for request in [*cloud.served] if request.kind == "PUT"]
        return all(any(f"/{history}.2." in key for key in links) for history in first_half)

    cloud.reset()
    cloud.rule = stall_second_half
    process = await trio.lowlevel.open_process([sys.executable, "-m", "torpor", *words])
    try:
        await eventually(has_first_half)
    finally:
        process.kill()
        await process.wait()
    cloud.reset()
    code, _, errors = await trio.to_thread.run_sync(run_command, words, os.environ)
    assert code == 0, errors
    assert {key.split("/")[-2] for key in downloads(cloud, "/db/")} == {*histories[3:]}
    shutil.copy(backup.place / "history.secret", tmp_path)
    assert restorable(tmp_path, s3) == ROWS
    for _, listing in opened(tmp_path, s3).histories():
        assert [segment.generation for segment in listing if segment.kind == "link"].count(2) == 1
        assert {len(copies) for copies in listing.values()} == {1}


def test_init_rejects_a_bucket_that_cannot_delete_and_warns_if_it_cannot_abort(
    backup: Backup, s3: str, cloud: Cloud, tmp_path: Path
) -> None:
    words = backup.init(tmp_path / "data", f"--bucket={s3}")
    cloud.lock = "r2"
    code, _, errors = run_command(words, os.environ)
    assert code
    assert "ObjectLockedByBucketPolicy: The object is locked by the bucket policy; remove" in errors
    cloud.reset()
    cloud.rule = lambda request: (
        DENIED if request.kind == "GET" and "uploads" in request.query else None
    )
    code, out, errors = run_command(words, os.environ)
    assert (code, "allow s3:ListBucketMultipartUploads" in out) == (0, True), errors


def test_cluster_ca_in_the_environment_is_trusted_for_no_bucket_and_hides_no_public_ca(
    backup: Backup, s3: str, server: Seaweed, tmp_path: Path
) -> None:
    """``SSL_CERT_DIR`` stands for the system's CAs."""
    public, own = Authority(), ClusterCa(bytes(range(32)), CLUSTER)
    (tmp_path / "public").mkdir()
    (tmp_path / "public" / "ca.pem").write_text(public.certificate())
    (tmp_path / "torpor-ca.pem").write_text(own.pem)
    issued = own.issue(["127.0.0.1"])
    (tmp_path / "own.pem").write_bytes(issued.certificate + issued.key)

    def extract(output: str, *certificate: Path) -> tuple[int | None, str]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        secure = Cloud(server.cloud.upstream)
        secure.socket = context.wrap_socket(secure.socket, server_side=True)
        environment = os.environ | {
            "AWS_ENDPOINT_URL": secure.endpoint.replace("http", "https"),
            "SSL_CERT_DIR": str(tmp_path / "public"),
            "SSL_CERT_FILE": str(tmp_path / "torpor-ca.pem"),
        }
        words = ["extract", backup.url, str(tmp_path / output), f"--match={APP}/t0"]
        with running(secure):
            code, _, errors = run_command(
                [*words, f"--secret-file={backup.place}/history.secret"], environment
            )
        return code, errors

    assert extract("first", *public.pair().write(tmp_path)) == (0, "")
    code, errors = extract("second", tmp_path / "own.pem")
    assert (code, "InvalidCertificate UnknownIssuer; use a name" in errors) == (1, True), errors


async def test_erasure_aborts_the_uploads_that_a_crash_has_left_or_names_them(
    s3: str, cloud: Cloud, tmp_path: Path
) -> None:
    """The node is killed when it has sent all parts of two tenants' first checkpoints."""
    stalled: set[str] = set()

    def never_complete(request: Request) -> Error | None:
        if request.kind in ("POST", "DELETE") and "uploadId" in request.query:
            stalled.add(request.key.split("/")[-2])
            return SLOW_DOWN
        return None

    async def are_stalled() -> bool:
        return len(stalled) == 2

    def unfinished() -> set[str]:
        cloud.throttled = cloud.cut = 0
        uploads = client.Uploads(s3, client.client(s3, 30, patient=False, checksums=False))
        return {path.split("/")[-2] for path, _ in uploads.below("")}

    with closing(sqlite3.connect(file := tmp_path / "large.sqlite")) as plain:
        plain.execute(f"CREATE TABLE t AS SELECT randomblob(1000000) FROM json_each('{[0] * 9}')")
    cloud.rule = never_complete
    async with single_node(tmp_path, history=settings(tmp_path, s3, lag="1h")) as node:
        for name in ("first", "second"):
            code, said = await torpor(node, "import", str(file), f"{APP}/{name}")
            assert code == 0, said
            await node_rpc(node, "sleep", app=APP, name=name)
        await eventually(are_stalled)
        await node.killed()
        assert unfinished() == stalled
        cloud.misbehave()
        await node.start()
        code, said = await torpor(node, "drop", f"{APP}/first", "--erase", "--yes")
        assert (code, "it is erased on all 1 nodes" in said, "but" in said) == (0, True, False), (
            said
        )
        (left,) = unfinished()
        cloud.rule = lambda request: DENIED if request.kind == "DELETE" and request.query else None
        code, said = await torpor(node, "drop", f"{APP}/second", "--erase", "--yes")
        assert (code, "keeps the parts of" in said, left in said) == (0, True, True), said
        assert opened(tmp_path, s3).objects.list("db") == []


def test_transfer_on_a_slow_link_times_out_only_without_progress(s3: str, cloud: Cloud) -> None:
    objects, data = Objects(s3, CLUSTER, SECRET, timeout=1), os.urandom(2 * BLOCK)
    cloud.reset()
    cloud.up.rate = cloud.down.rate = len(data) / 2
    objects.put("db/x/large", [data])
    (stored,) = objects.list("db")
    assert objects.read(stored) == data
    assert max(cloud.up.carried, cloud.down.carried) < 1.1 * len(data)
    cloud.rule = lambda _request: time.sleep(2)
    with pytest.raises(Busy, match="TimedOut"):
        objects.read(stored)


def test_listing_and_download_resume_after_a_cut(s3: str, cloud: Cloud) -> None:
    objects, data = Objects(s3, CLUSTER, SECRET), os.urandom(6 * BLOCK)
    cloud.reset()
    names = [objects.put("db/x/large", [data])]
    (large,) = objects.list("db")
    names += objects.each(lambda _: objects.put("db/x/small", []), range(1_001))

    def cut_seven_responses(request: Request) -> None:
        """That is more than obstore repeats. The listing's first page arrives whole."""
        if (
            request.kind == "GET"
            or "continuation" in request.query
            or "start-after" in request.query
        ):
            cloud.cut = next(cuts, 0)

    for read, expected in (
        (lambda: [stored.name for stored in objects.list("db")], sorted(names)),
        (lambda: objects.read(large), data),
    ):
        cloud.reset()
        cuts = iter([1] * 7)
        cloud.rule = cut_seven_responses
        assert read() == expected
        assert next(cuts, None) is None


def test_upload_and_deletion_are_repeated_if_their_rejection_is_cut(s3: str, cloud: Cloud) -> None:
    """Only the whole rejection says that the bucket demands a checksum, or why it denies."""

    def cut_first_response(_request: Request) -> None:
        cloud.cut = next(cuts, 0)

    objects = Objects(s3, CLUSTER, SECRET)
    cloud.reset()
    cloud.rule = cut_first_response
    cloud.lock, cuts = "aws", iter([1])
    name = objects.put("db/x/one", [b"one"])
    assert [objects.read(stored) for stored in objects.list("db")] == [b"one"]
    cloud.rule = lambda request: cut_first_response(request) or DENIED
    cuts = iter([1])
    with pytest.raises(Unavailable, match="AccessDenied"):
        objects.delete([name])


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (DENIED, "allow this key"),
        (Error(403, "RequestTimeTooSkewed", "The difference is too large"), "this machine's clock"),
        (Error(404, "NoSuchBucket", "The specified bucket does not exist"), "create the bucket"),
        (Error(400, "AuthorizationHeaderMalformed", "The region is wrong"), "AWS_REGION"),
    ],
)
def test_bucket_error_has_its_code_message_and_advice(
    s3: str, cloud: Cloud, error: Error, advice: str
) -> None:
    objects = Objects(s3, CLUSTER, SECRET)
    objects.put("db/x/one", [b""])
    (stored,) = objects.list("db")
    cloud.cut = 0
    cloud.rule = lambda _request: error
    for call in (lambda: objects.list("db"), lambda: objects.read(stored), objects.probe):
        with pytest.raises(
            Unavailable, match=f"{s3} fails: {error.code}: {error.message}; .*{advice}"
        ):
            call()


def test_endpoint_without_a_scheme_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"127.0.0.1:{free_port()}")
    with pytest.raises(Unavailable, match="must have the form https://HOST"):
        Objects("s3://backups", CLUSTER, SECRET).list("db")
