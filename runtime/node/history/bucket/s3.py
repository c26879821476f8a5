"""What is particular to S3: the client's timeouts and retries, its errors, and unfinished uploads.

Every call blocks. obstore and httpx are imported late, because a node may never need them.
"""

from __future__ import annotations

import html
import os
import re
import ssl
from collections.abc import Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import quote, urlencode
from xml.etree import ElementTree as ET

from runtime.node.history import errors
from runtime.node.history.bucket.encryption import BucketError

if TYPE_CHECKING:
    from obstore.store import S3Store

TIMEOUT: Final = 30.0
"""The seconds without progress after which a request fails."""
_PATIENT_S: Final = 300.0
"""A command repeats a request for this long. Its signature would expire some minutes later."""
_ADVICE: Final = {
    "/latest/api/token": "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the node's "
    "environment, or give this machine an instance role",
    "InvalidAccessKeyId|SignatureDoesNotMatch|ExpiredToken": "correct AWS_ACCESS_KEY_ID and "
    "AWS_SECRET_ACCESS_KEY",
    "ObjectLocked": "remove the lock, because the backup has to delete what it has replaced",
    "AccessDenied": "allow this key to put, get, list and delete objects there",
    "RequestTimeTooSkewed": "correct this machine's clock",
    "NoSuchBucket": "create the bucket, or correct its URL",
    "AuthorizationHeaderMalformed|BareRedirect": "set AWS_REGION to the bucket's region",
    "InvalidCertificate": "use a name of its certificate in AWS_ENDPOINT_URL, and add a private CA "
    "to this machine's trusted ones; SSL_CERT_FILE, if set, replaces those",
    "kind: Connect": "check AWS_ENDPOINT_URL and the network",
    "InvalidPath": "delete that object, whose name cannot be listed",
}
"""What to do about an error whose text matches a pattern. The first match applies."""
_BUSY: Final = re.compile(r"status code: (408|429|50[0234])|TimedOut|IncompleteMessage|Reset")


class Unavailable(BucketError, errors.Unavailable):
    """The bucket does not respond, or it rejects the request."""


class Busy(Unavailable):
    """The bucket throttles or stalls, which passes by itself."""


class Interrupted(Busy):
    """The connection broke within a response. obstore does not repeat such a request."""


def upload_timeouts(size: int) -> int:
    """Return how many timeouts a request gets that sends ``size`` bytes. obstore notices progress
    only in a response, so an upload must be able to share a link of about 2 Mbit/s with others."""
    if size <= 128 << 10:
        return 1
    return 4 if size <= 1 << 20 else 20


def client(url: str, timeout: float, *, patient: bool, checksums: bool) -> S3Store:
    """Return a client with the credentials in the environment. It repeats a failed request for
    seconds, or for minutes if it is ``patient``. Raises :class:`Unavailable`."""
    from obstore.store import S3Store

    endpoint = os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT", "")
    if endpoint and not re.fullmatch(r"https?://[^/\s]+\S*", endpoint):  # obstore would panic.
        raise Unavailable(f"AWS_ENDPOINT_URL must have the form https://HOST, not {endpoint!r}")
    return S3Store.from_url(
        url,
        config={"checksum_algorithm": "SHA256"} if checksums else None,
        # Not all services can delete in bulk, and obstore would not repeat a part that has failed.
        disable_bulk_delete=True,
        client_options={
            "allow_http": endpoint.startswith("http:"),
            "read_timeout": timedelta(seconds=timeout),
            "timeout": timedelta(days=1),
        },
        retry_config={
            "max_retries": 1000 if patient else 5,
            "retry_timeout": timedelta(seconds=_PATIENT_S if patient else min(timeout, _PATIENT_S)),
            "backoff": {"max_backoff": timedelta(seconds=5)},
        },
    )


def failure(url: str, error: object) -> Unavailable:
    """Translate an error of obstore, which ends with a dump of its causes, into one line."""
    text = " ".join(str(error).split())
    summary, _, dump = text.partition(" Debug source: ")
    if answer := re.search(r"<Code>(.*?)</Code>(?:.*?<Message>(.*?)</Message>)?", summary):
        cause = html.unescape(": ".join(filter(None, answer.groups())))
    else:
        # The summary begins with the request's URL, and lacks the innermost cause.
        inner = re.findall(r'InvalidCertificate\( \w+|TimedOut|(?<=message: ")[^"]+', dump)
        cause = ": ".join([summary.rpartition(" - ")[2], *inner[-1:]]).replace("( ", " ")
    advice = [f"; {advice}" for pattern, advice in _ADVICE.items() if re.search(pattern, text)]
    message = f"the bucket {url} fails: {cause[:400].rstrip('.')}{''.join(advice[:1])}"
    if "response body" in summary:
        return Interrupted(message)
    is_busy = _BUSY.search(text) and "/latest/api/token" not in text
    return Busy(message) if is_busy else Unavailable(message)


class Uploads:
    """The unfinished multipart uploads below the URL ``url`` of ``store``. S3 keeps their parts
    until they are aborted, and no listing of objects shows them. The methods raise
    :class:`Unavailable`, and obstore's errors."""

    def __init__(self, url: str, store: S3Store) -> None:
        import obstore

        self._url = url
        self._prefix = f"{store.prefix}/" if store.prefix else ""
        signed = obstore.sign(store, "GET", "key", timedelta(minutes=1))
        self._endpoint = signed.partition("?")[0].rsplit("/", 1 + self._prefix.count("/"))[0]

    def below(self, start: str) -> Iterator[tuple[str, str]]:
        """Yield the path and the id of each upload whose path begins with ``start``."""
        query = {"uploads": "", "prefix": self._prefix + start}
        while True:
            try:
                page = ET.fromstring(self._send("GET", "", query))  # noqa: S314 (expat has limits)
            except ET.ParseError:
                raise Unavailable(f"the bucket {self._url} does not list its uploads") from None
            for upload in page.iterfind("{*}Upload"):
                path = upload.findtext("{*}Key", "").removeprefix(self._prefix)
                yield path, upload.findtext("{*}UploadId", "")
            if page.findtext("{*}IsTruncated") != "true":
                return
            query["key-marker"] = page.findtext("{*}NextKeyMarker", "")
            query["upload-id-marker"] = page.findtext("{*}NextUploadIdMarker", "")

    def abort(self, path: str, upload_id: str) -> None:
        self._send("DELETE", self._prefix + path, {"uploadId": upload_id})

    def _send(self, method: Literal["GET", "DELETE"], key: str, query: dict[str, str]) -> bytes:
        import httpx
        import obstore
        from obstore.store import S3Store

        # obstore has no such requests, but it has the credentials. So it signs the URL as that of
        # an endpoint, to which it appends a key that "#" turns into a fragment.
        url = f"{self._endpoint}/{quote(key)}?{urlencode(query, quote_via=quote)}#"
        signer = S3Store("unused", endpoint=url, virtual_hosted_style_request=True)
        signed = obstore.sign(signer, method, "key", timedelta(seconds=_PATIENT_S))
        try:
            response = httpx.request(
                method, signed, timeout=TIMEOUT, verify=ssl.create_default_context()
            )
        except httpx.HTTPError as error:
            kind = Unavailable if isinstance(error, httpx.ConnectError) else Busy
            raise kind(f"the bucket {self._url} fails: {error!r}") from None
        if not response.is_success and "NoSuchUpload" not in response.text:
            raise failure(self._url, f"status code: {response.status_code}: {response.text}")
        return response.content
