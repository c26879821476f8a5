"""Encrypted, immutable objects in S3 or in a directory, through obstore.

Every call blocks, so a node makes it in a thread. :meth:`Objects.put` adds a random part to each
name, so it cannot overwrite an object (H8), even if a request is repeated or two nodes race.
"""

from __future__ import annotations

import importlib
import os
import re
import time
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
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
from runtime.node.history import errors
from runtime.node.history.bucket.encryption import BLOCK, BucketError, Secret

if TYPE_CHECKING:
    from obstore.store import LocalStore, S3Store

TIMEOUT: Final = 30.0
"""The timeout of one request to the bucket, in seconds. Large objects are transferred in several
requests."""
_PART: Final = 8 << 20
_PAGE: Final = 1000
"""How many objects S3 lists in one response."""
_DRAFT: Final = "#1"
"""The suffix of an object's file while it is being written, if the bucket is a local directory.
obstore leaves such files out of its listings."""
_CLUSTER: Final = re.compile(r"[0-9a-f]{32}")


class Unavailable(BucketError, errors.Unavailable):
    """The bucket does not respond, or it rejects the request."""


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
        timeout: Seconds for one request.
        store: The client of the bucket. By default it is made from ``url`` and the environment.
    """

    def __init__(
        self,
        url: str,
        cluster: str,
        secret: Secret,
        timeout: float = TIMEOUT,
        *,
        store: S3Store | None = None,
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
        self._timeout = timedelta(seconds=timeout)
        self._given_store = store
        self._uploading: list[str] = []
        """For each upload in progress, the id of the key that encrypts it."""
        self._directory = Path(url) if url.startswith("/") else None

    def of_cluster(self, cluster: str) -> Objects:
        """Return the objects of another cluster in the same bucket."""
        return Objects(self.url, cluster, self.secret, store=self._given_store)

    def with_secret(self, secret: Secret) -> Objects:
        """Return a client for the same cluster's objects that encrypts and decrypts with
        ``secret``."""
        return Objects(self.url, self.cluster, secret, store=self._given_store)

    def encrypting(self) -> Sequence[str]:
        """Return the ids of the keys that this client still encrypts with: the current key, and
        those of the uploads in progress."""
        return sorted({self.secret.id.hex(), *self._uploading})

    def put(self, stem: str, chunks: Iterable[bytes], *, read_back: bool = False) -> str:
        """Store a new object durably, and return its name, ``STEM~RANDOM-KEY_ID``. With
        ``read_back``, it is then downloaded and authenticated by :meth:`get`."""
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

    def _put(self, name: str, secret: Secret, chunks: Iterable[bytes]) -> int:
        """Encrypt and store an object, and return its size as stored."""
        path = self._path(name)
        size = 0

        def counted(block: bytes) -> bytes:
            nonlocal size
            size += len(block)
            return block

        blocks = map(counted, secret.encrypt(path, chunks))
        first = list(islice(blocks, _PART // BLOCK))
        with self._request("put"):
            if self._directory is not None:
                _write_file(self._directory, path, chain(first, blocks))
            elif len(first) < _PART // BLOCK:
                self._store.put(path, b"".join(first), use_multipart=False)
            else:
                self._store.put(path, chain(first, blocks), chunk_size=_PART, max_concurrency=2)
        return size

    def get(self, stored: Stored) -> Iterator[bytes]:
        """Download and decrypt an object, and yield its contents in blocks. They are complete only
        if the iterator ends without an error. Raises :class:`Missing`, ``Damaged`` and
        ``WrongSecret``."""
        path = self._path(stored.name)

        def parts() -> Iterator[bytes]:
            for start in range(0, stored.size, _PART):
                with self._request("get", path):
                    end = min(stored.size, start + _PART)
                    part = bytes(self._store.get_range(path, start=start, end=end))
                yield part

        return self.secret.decrypt(path, parts())

    def read(self, stored: Stored) -> bytes:
        """Download and decrypt an object, and return its whole contents. Raises the same errors as
        :meth:`get`."""
        return b"".join(self.get(stored))

    def list(self, folder: str) -> Sequence[Stored]:
        """Return all objects below ``folder``, sorted by name."""
        return sorted(self.stream(folder))

    def stream(self, folder: str) -> Iterator[Stored]:
        """Yield all objects below ``folder`` in the bucket's own order, with only one page of the
        listing in memory."""
        with self._request("list"):
            # obstore's types name Arrow, which is not installed.
            pages = self._store.list(self._path(folder), chunk_size=_PAGE)  # pyright: ignore[reportUnknownMemberType]
            for number, page in enumerate(pages):
                if number:
                    self.requests["list"] += 1
                for metadata in page:
                    name = metadata["path"].partition("/")[2]
                    yield Stored(name, metadata["size"], metadata["last_modified"].timestamp())
            # If the bucket is a directory, another node may have renamed a file into place without
            # having synced the folder yet. Sync it, because the caller may delete older copies on
            # the strength of this listing.
            self._sync(folder)

    def clusters(self) -> Sequence[str]:
        """The ids of all clusters that have a prefix below the URL."""
        with self._request("list"):
            paths = self._store.list_with_delimiter(None)["common_prefixes"]  # pyright: ignore[reportUnknownMemberType]
        names = sorted(path.rpartition("/")[2] for path in paths)
        return [name for name in names if _CLUSTER.fullmatch(name)]

    def delete(self, names: Iterable[str]) -> None:
        """Durably delete these objects. One that is gone already is no error."""
        for name in names:
            try:
                with self._request("delete", name):
                    self._store.delete(self._path(name))
                    self._sync(name.rpartition("/")[0])
            except Missing:
                continue

    def delete_drafts(self, folder: str) -> None:
        """If the bucket is a local directory, durably delete the unfinished files that interrupted
        uploads have left in ``folder``."""
        if self._directory is not None:
            for draft in lookup.matching(self._directory / self._path(folder), f"*{_DRAFT}"):
                with self._request("delete"):
                    draft.unlink(missing_ok=True)
                    self._sync(folder)

    def _sync(self, folder: str) -> None:
        if self._directory is not None:
            with suppress(FileNotFoundError):
                sync_foreign_directory(self._directory / self._path(folder))

    def _path(self, name: str) -> str:
        return f"{self.cluster}/{name}"

    @cached_property
    def _store(self) -> LocalStore | S3Store:
        from obstore.store import LocalStore, S3Store

        if self._given_store is not None:
            return self._given_store
        if self._directory is not None:
            return LocalStore(self._directory)
        endpoint = os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT", "")
        return S3Store.from_url(
            self.url,
            client_options={"timeout": self._timeout, "allow_http": endpoint.startswith("http:")},
            # Retry only briefly here. Callers repeat a failed request themselves, and report the
            # failure meanwhile.
            retry_config={"max_retries": 2, "retry_timeout": self._timeout},
        )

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
            if name and isinstance(error, FileNotFoundError):
                raise Missing(f"the object {name} is missing") from None
            cause = " ".join(str(error).partition("Debug source")[0].split())[:400]
            # Without a key, the client falls back to the metadata service of an EC2 machine.
            if "/latest/api/token" in cause and not os.environ.get("AWS_ACCESS_KEY_ID"):
                cause = (
                    "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set in the node's "
                    "environment, and this machine has no instance role"
                )
            raise Unavailable(f"the bucket {self.url} fails: {cause}") from None
