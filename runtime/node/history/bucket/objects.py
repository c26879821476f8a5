"""Encrypted, immutable objects in S3 or in a directory, through obstore.

Every call blocks, so a node makes it in a thread. :meth:`Objects.put` adds a random part to each
name, so it cannot overwrite an object (H8), even if a request is repeated or two nodes race.
"""

from __future__ import annotations

import importlib
import os.path
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence, Sized
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from runtime.common.machine import clock, lookup, randomness
from runtime.common.machine.directories import (
    make_directory,
    sync_directory,
    sync_file,
    sync_foreign_directory,
)
from runtime.node.history.bucket import s3
from runtime.node.history.bucket.encryption import BLOCK, BucketError, Secret
from runtime.node.history.bucket.overlap import AT_ONCE, overlapping, read_ahead
from runtime.node.history.bucket.s3 import Busy, Interrupted, Unavailable

if TYPE_CHECKING:
    from obstore.store import LocalStore, S3Store

INTERRUPTIONS: Final = 8
"""A transfer fails when its connection has broken this many times in a row."""
_PART: Final = 8 << 20
_PAGE: Final = 1000
"""How many objects S3 lists in one response."""
_DRAFT: Final = "#1"
"""The suffix of an object's file while it is being written, if the bucket is a local directory.
obstore leaves such files out of its listings."""
_CLUSTER: Final = re.compile(r"[0-9a-f]{32}")
_NAME: Final = re.compile(r"((db|audit)/[^/]+|(?!db/)\w+)/[^/~]+~[0-9a-f]+(-[0-9a-f]{16})?")
"""The form of our objects' names. Consoles, copying tools and people add others, such as an empty
object for each folder."""
_PROBE: Final = "probe"


class Missing(BucketError):
    """The requested object does not exist in the bucket, or its database was dropped meanwhile."""


class Stored(NamedTuple):
    """An object in a listing of the bucket. ``name`` is relative to the cluster's prefix, ``size``
    is its encrypted size in bytes, and ``time`` is when it was uploaded, in Unix seconds."""

    name: str
    size: int
    time: float

    @property
    def stem(self) -> str:
        """The object's name without its folders, and without the ``~RANDOM-KEY_ID`` that
        :meth:`Objects.put` has appended."""
        return self.name.rpartition("/")[2].rpartition("~")[0]

    @property
    def key_id(self) -> str:
        """The id of the key that encrypted the object, as given at the end of the object's name. It
        is empty for an object that Torpor 0.3.0 wrote."""
        return self.name.rpartition("~")[2].partition("-")[2]


def timestamp() -> str:
    """Return the current UTC time as text for an object's name, so that people who look into the
    bucket see objects in order. Correctness never depends on it."""
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.now()))


def _write_file(bucket: Path, path: str, blocks: Iterable[bytes]) -> None:
    """Store an object in a directory durably. obstore would name the file without syncing it, so a
    power cut could leave a torn object, which every listing would count as uploaded."""
    for folder in reversed(Path(path).parents[:-1]):
        make_directory(bucket / folder)
    draft = bucket / f"{path}{_DRAFT}"
    try:
        with draft.open("xb") as file:
            file.writelines(blocks)
        sync_file(draft)
        draft.rename(bucket / path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise
    sync_directory(draft.parent)


class Objects:
    """Reads and writes the encrypted objects of one cluster in a bucket. All methods block, and
    raise :class:`Unavailable` if the bucket fails.

    Args:
        url: ``s3://bucket[/prefix]``, or the absolute path of an existing directory.
        cluster: The cluster's id, which is its prefix below ``url``.
        secret: Encrypts and decrypts all objects.
        timeout: The seconds without progress after which a request fails.
        store: The client of a simulated bucket, whose requests are made one at a time.
        patient: Whether to repeat a failed request for minutes, as a command must. A node repeats
            its work itself, and reports the failure meanwhile.
    """

    def __init__(
        self,
        url: str,
        cluster: str,
        secret: Secret,
        timeout: float = s3.TIMEOUT,
        *,
        store: S3Store | None = None,
        patient: bool = False,
    ) -> None:
        if not url.startswith(("s3://", "/")):
            raise ValueError(f"{url!r} is neither in S3 nor an absolute path")
        # Load obstore before any thread uses this object. Of two threads that import it at once,
        # one may get a half-initialized module, and that would end the node.
        importlib.import_module("obstore.store")
        self.url = url
        self.cluster = cluster
        self.secret = secret
        self.requests = Counter[str]()
        """The number of requests made to the bucket so far, by kind: ``put``, ``get``, ``list`` and
        ``delete``."""
        self.keeps_versions = False
        """Whether an upload has shown that the bucket keeps objects after their deletion."""
        self._timeout = timeout
        self._given_store = store
        self._patient = patient
        self._needs_checksums = False
        self._stores: dict[tuple[int, bool], S3Store] = {}
        self._creating = threading.Lock()
        self._uploading: list[str] = []
        """For each upload in progress, the id of the key that encrypts it."""
        self._directory = Path(url) if url.startswith("/") else None

    @classmethod
    def for_command(cls, url: str, cluster: str, secret: Secret) -> Objects:
        """Return a patient client, after a request that reports a wrong address within seconds."""
        with suppress(Busy):
            cls(url, cluster or _PROBE, secret).list(_PROBE)
        return cls(url, cluster, secret, patient=True)

    def of_cluster(self, cluster: str) -> Objects:
        """Return the objects of another cluster in the same bucket."""
        return Objects(
            self.url, cluster, self.secret, store=self._given_store, patient=self._patient
        )

    def with_secret(self, secret: Secret) -> Objects:
        """Return a client for the same cluster's objects that encrypts and decrypts with
        ``secret``."""
        return Objects(self.url, self.cluster, secret, store=self._given_store)

    def encrypting(self) -> Sequence[str]:
        """Return the ids of the keys that this client still encrypts with: the current key, and
        those of the uploads in progress."""
        return sorted({self.secret.id.hex(), *self._uploading})

    def each[T, R](
        self,
        work: Callable[[T], R],
        items: Iterable[T],
        size: Callable[[T], int] = lambda _: 0,
        at_once: int = AT_ONCE,
    ) -> Iterator[R]:
        """Map ``items`` with ``work``, which makes requests. See :func:`overlapping`."""
        if self._given_store is not None or (isinstance(items, Sized) and len(items) < 2):
            return map(work, items)
        return overlapping(work, items, size, at_once)

    def run_all[T](
        self,
        work: Callable[[T], object],
        items: Iterable[T],
        size: Callable[[T], int] = lambda _: 0,
        at_once: int = AT_ONCE,
    ) -> None:
        """Call ``work`` for all items as :meth:`each` does, and wait for it."""
        for _ in self.each(work, items, size, at_once):
            pass

    def probe(self) -> str:
        """Try each kind of request that a backup needs. Returns a warning, or an empty string."""
        name = self.put(f"{_PROBE}/whole", [b""])
        with suppress(Interrupted):
            self._put(f"{_PROBE}/parts~{randomness.name()}", self.secret, iter([b""]), part=0)
        listing = self.list(_PROBE)
        new = [stored for stored in listing if stored.name == name]
        if not new:
            raise Unavailable(f"the bucket {self.url} does not list new objects; use another one")
        self.read(new[0])
        self.delete([stored.name for stored in listing])
        with suppress(Busy):
            return self.delete_drafts([_PROBE])
        return ""

    def put(self, stem: str, chunks: Iterable[bytes], *, read_back: bool = False) -> str:
        """Store a new object durably, and return its name, ``STEM~RANDOM-KEY_ID``. With
        ``read_back``, it is then downloaded and authenticated by :meth:`get`. A list of chunks is
        sent in one request, so a crash leaves no parts of it."""
        secret = self.secret
        key_id = secret.id.hex()
        name = f"{stem}~{randomness.name()}-{key_id}"
        self._uploading.append(key_id)
        try:
            size = self._put(name, secret, chunks)
        finally:
            self._uploading.remove(key_id)
        if read_back:
            for _ in self.get(Stored(name, size, 0.0)):
                pass
        return name

    def _put(self, name: str, secret: Secret, chunks: Iterable[bytes], part: int = _PART) -> int:
        """Encrypt and store an object, and return its size as stored. A stream that reaches about
        ``part`` bytes is sent as a multipart upload."""
        path = self._path(name)
        size = 0

        def counted(block: bytes) -> bytes:
            nonlocal size
            size += len(block)
            return block

        blocks = map(counted, secret.encrypt(path, chunks))
        in_one_request = isinstance(chunks, Sized)
        first = list(islice(blocks, None if in_one_request else part // BLOCK + 1))
        if self._directory is not None:
            with self._request("put"):
                _write_file(self._directory, path, chain(first, blocks))
        elif in_one_request or len(first) <= part // BLOCK:
            self._put_whole(path, b"".join(first))
        else:
            # The blocks may come from a download, which obstore cannot run within an upload.
            rest = chain(first, read_ahead(blocks))
            with self._request("put"):
                self._store(_PART).put(path, rest, chunk_size=_PART, max_concurrency=2)
        return size

    def _put_whole(self, path: str, data: bytes) -> None:
        had_checksums = self._needs_checksums
        try:
            stored = self._repeating(
                "put", lambda: self._store(len(data)).put(path, data, use_multipart=False)
            )
            self.keeps_versions = stored["version"] not in (None, "null")
        except Unavailable:
            if had_checksums == self._needs_checksums:
                raise
            self._put_whole(path, data)

    def get(self, stored: Stored) -> Iterator[bytes]:
        """Download and decrypt an object, and yield its contents in blocks. They are complete only
        if the iterator ends without an error. Raises :class:`Missing`, ``Damaged`` and
        ``WrongSecret``."""
        path = self._path(stored.name)
        received = 0

        def rest() -> Iterator[bytes]:
            nonlocal received
            if received < stored.size:
                response = self._store().get(path, options={"range": (received, stored.size)})
                for piece in response.stream(BLOCK):
                    received += len(piece)
                    yield bytes(piece)

        return self.secret.decrypt(path, self._resuming("get", rest, path))

    def read(self, stored: Stored) -> bytes:
        """Download and decrypt an object, and return its whole contents. Raises the same errors as
        :meth:`get`."""
        return b"".join(self.get(stored))

    def list(self, folder: str) -> Sequence[Stored]:
        """Return all objects below ``folder``, sorted by name."""
        return sorted(self.stream(folder))

    def stream(self, folder: str, *, foreign: bool = False) -> Iterator[Stored]:
        """Yield all objects below ``folder`` in the bucket's own order, with only one page of the
        listing in memory. Those of other programs are left out, unless ``foreign`` is set."""
        last: str | None = None

        def rest() -> Iterator[Stored]:
            nonlocal last
            # obstore's types name Arrow, which is not installed.
            pages = self._store().list(self._path(folder), offset=last, chunk_size=_PAGE)  # pyright: ignore[reportUnknownMemberType]
            for number, page in enumerate(pages):
                if number:
                    self.requests["list"] += 1
                for metadata in page:
                    last = metadata["path"]
                    name = last.partition("/")[2]
                    if _NAME.fullmatch(name) or (foreign and name.startswith(f"{folder}/")):
                        yield Stored(name, metadata["size"], metadata["last_modified"].timestamp())
            # If the bucket is a directory, another node may have renamed a file into place without
            # having synced the folder yet. Sync it, because the caller may delete older copies on
            # the strength of this listing.
            self._sync(folder)

        return self._resuming("list", rest)

    def clusters(self) -> Sequence[str]:
        """The ids of all clusters that have a prefix below the URL."""
        paths = self._repeating(
            "list",
            lambda: self._store().list_with_delimiter(None)["common_prefixes"],  # pyright: ignore[reportUnknownMemberType]
        )
        names = sorted(path.rpartition("/")[2] for path in paths)
        return [name for name in names if _CLUSTER.fullmatch(name)]

    def delete(self, names: Iterable[str]) -> None:
        """Durably delete these objects, in any order. One that is gone already is no error."""

        def request(name: str) -> None:
            self._store().delete(self._path(name))
            self._sync(name.rpartition("/")[0])

        def delete(name: str) -> None:
            with suppress(Missing):
                self._repeating("delete", lambda: request(name), name)

        self.run_all(delete, names)

    def delete_drafts(self, folders: Collection[str], stem: str = "") -> str:
        """Durably delete the unfinished uploads in these folders whose names begin with ``stem``.
        One that is still running fails. If S3 does not allow that, return a sentence that says what
        may be left, and otherwise an empty string."""
        if self._directory is None:
            is_real = self._given_store is None
            return self._abort_uploads(folders, stem) if folders and is_real else ""
        for folder in folders:
            for draft in lookup.matching(self._directory / self._path(folder), f"{stem}*{_DRAFT}"):
                with self._request("delete"):
                    draft.unlink(missing_ok=True)
                    self._sync(folder)
        return ""

    def _abort_uploads(self, folders: Collection[str], stem: str) -> str:
        paths = {self._path(folder) for folder in folders}
        left = "any unfinished upload, which could not be listed"
        try:
            with self._request("list"):
                uploads = s3.Uploads(self.url, self._s3_store(0))
                unfinished = [
                    (path, upload_id)
                    for path, upload_id in uploads.below(os.path.commonprefix([*paths]))  # noqa: RUF071
                    if path.rpartition("/")[0] in paths and path.rpartition("/")[2].startswith(stem)
                ]
            for path, upload_id in unfinished:
                left = f"{len(unfinished)} unfinished uploads, such as {path}"
                with self._request("delete"):
                    uploads.abort(path, upload_id)
        except Busy:
            raise
        except Unavailable as error:
            cause = str(error).rpartition(" fails: ")[2].partition(";")[0]
            return (
                f"the bucket keeps the parts of {left} ({cause}); allow "
                "s3:ListBucketMultipartUploads and s3:AbortMultipartUpload, or add a lifecycle "
                "rule that aborts such uploads"
            )
        return ""

    def _sync(self, folder: str) -> None:
        if self._directory is not None:
            with suppress(FileNotFoundError):
                sync_foreign_directory(self._directory / self._path(folder))

    def _path(self, name: str) -> str:
        return f"{self.cluster}/{name}"

    def _store(self, size: int = 0) -> LocalStore | S3Store:
        """Return the client for a request that sends ``size`` bytes."""
        if self._directory is not None:
            return self._local_store
        return self._given_store or self._s3_store(size)

    @cached_property
    def _local_store(self) -> LocalStore:
        from obstore.store import LocalStore

        return LocalStore(self._directory)

    def _s3_store(self, size: int) -> S3Store:
        timeouts = s3.upload_timeouts(size)
        checksums = self._needs_checksums
        with self._creating:
            if (timeouts, checksums) not in self._stores:
                self._stores[timeouts, checksums] = s3.client(
                    self.url, timeouts * self._timeout, patient=self._patient, checksums=checksums
                )
        return self._stores[timeouts, checksums]

    def _repeating[T](self, kind: str, request: Callable[[], T], name: str = "") -> T:
        """Make a request that does no harm twice, and make it again if its connection breaks."""
        (response,) = self._resuming(kind, lambda: [request()], name)
        return response

    def _resuming[T](
        self, kind: str, rest: Callable[[], Iterable[T]], name: str = ""
    ) -> Iterator[T]:
        """Yield the items of a response. If its connection breaks, call ``rest`` again, which
        requests those that it has not yielded yet."""
        interruptions = 0
        while True:
            try:
                with self._request(kind, name):
                    for item in rest():
                        interruptions = 0
                        yield item
                return
            except Interrupted:
                interruptions += 1
                if interruptions == INTERRUPTIONS:
                    raise

    @contextmanager
    def _request(self, kind: str, name: str = "") -> Generator[None]:
        from obstore.exceptions import BaseError

        self.requests[kind] += 1
        # Without this check, a volume that is not mounted would look like an empty bucket.
        if self._directory is not None and not lookup.is_dir(self._directory):
            raise Unavailable(f"the bucket {self.url} is not a directory; create or mount it")
        try:
            yield
        except (BaseError, OSError) as error:
            if name and isinstance(error, FileNotFoundError) and "NoSuchBucket" not in str(error):
                raise Missing(f"the object {name} is missing") from None
            # AWS's object lock demands a checksum, which some other services reject.
            self._needs_checksums |= "with Object Lock parameters" in str(error)
            raise s3.failure(self.url, error) from None
