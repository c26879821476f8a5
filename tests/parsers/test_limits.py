"""The limits that keep the cost of an input in proportion, and the event loop running."""

from __future__ import annotations

import gzip
import json
import tracemalloc
import zlib
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import zstandard

from runtime.common.pages.compression import decompress
from runtime.common.pages.layout import PAGE
from runtime.common.requests.problems import ApiError
from runtime.common.sql import batch
from runtime.common.sql.messages import STAGE_BYTES, WriterState, encode
from runtime.gateway.api import bodies
from runtime.gateway.callers import scheduler
from tests.parsers.worker import Worker

COMPRESS = {"zlib": zlib.compress, "gzip": gzip.compress, "zstd": zstandard.compress}


@pytest.mark.parametrize("form", COMPRESS)
def test_decompression_stops_at_its_limit(form: Any) -> None:
    small, bomb = COMPRESS[form](b"a" * 100), COMPRESS[form](bytes(8 << 20))
    assert decompress(small, form, 100) == b"a" * 100
    tracemalloc.start()
    try:
        for data, limit in ((small, 99), (small[:-1], 100), (b"", 100), (bomb, 100)):
            with pytest.raises(ValueError):
                decompress(data, form, limit)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_a_sandbox_cannot_send_more_than_a_stage_at_once() -> None:
    edits = {PAGE * number: bytes(1024) for number in range(1, 2 * STAGE_BYTES // 1024 + 1)}
    with pytest.raises(batch.Invalid):
        batch.stage(WriterState(), 0, encode(edits))


@pytest.fixture
def worker() -> Iterator[Worker]:
    with closing((worker := Worker()).loop):
        yield worker


def test_a_body_of_too_many_objects_is_not_decoded(worker: Worker) -> None:
    objects = b"[%b{}]" % (b'{},"\\\\",' * bodies.ALLOCATIONS)
    for send, endpoint in (
        (worker.post, "sql"),
        (worker.hrana, "v3/pipeline"),
    ):
        with pytest.raises(ApiError) as rejected:
            send(endpoint, objects)
        assert (rejected.value.type, rejected.value.limit) == ("too-large", "body")


def test_brackets_inside_a_json_string_do_not_count_as_objects(worker: Worker) -> None:
    args = ["\\", '"' + "[{:" * bodies.ALLOCATIONS]
    worker.post("sql", json.dumps({"database": "d", "sql": "SELECT ?, ?", "args": args}).encode())


STEP = {"stmt": {"sql": "SELECT 2"}}


@pytest.mark.parametrize(
    ("endpoint", "body"),
    [
        ("transaction", {"database": "d", "queries": ["SELECT 2"] * 200}),
        ("v3/cursor", {"batch": {"steps": [STEP] * 200}}),
        ("v3/pipeline", {"requests": [{"type": "get_autocommit"}] * 200}),
    ],
    ids=lambda given: given if isinstance(given, str) else "",
)
def test_the_event_loop_runs_between_the_parts_of_a_large_request(
    worker: Worker, monkeypatch: pytest.MonkeyPatch, endpoint: str, body: object
) -> None:
    monkeypatch.setattr(scheduler, "STEPS_S", 0)  # as if each part took long
    iterations = 0

    def count() -> None:
        nonlocal iterations
        iterations += 1
        worker.loop.call_soon(count)

    count()
    send = {"transaction": worker.post}.get(endpoint, worker.hrana)
    send(endpoint, json.dumps(body).encode())
    assert iterations > 100
