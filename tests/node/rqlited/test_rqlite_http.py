"""The node's HTTP client for rqlited handles errors that come with status 200, pooled connections
that have died, and responses that never arrive."""

from functools import partial
from pathlib import Path

import pytest
import trio

from runtime.common.pages.layout import PAGE, USABLE
from runtime.common.sql.batch import Batch
from runtime.common.sql.messages import ChangeSet
from runtime.node.rqlited.http import Reply, RqliteError, RqliteHttp
from tests.node.rqlited.rqlited_world import NODE_ID, world


@pytest.mark.real
async def test_error_in_a_response_with_status_200_raises(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        before = await run.writer_state()
        other_version = {PAGE + USABLE: b"new!old!"}
        changes = ChangeSet(base=0, head=1, stages=0, edits=other_version, growth=0)
        with pytest.raises(RqliteError, match="another version of its page"):
            await run.send(Batch((), changes).statements(before))
        assert await run.writer_state() == before, "all or nothing"
        async with run.client() as client:
            with pytest.raises(RqliteError, match="no such table"):
                await client.query("SELECT * FROM missing", 5, "weak")
            store = await client.store(5)
            assert (store.leader_id, store.leads, store.voters) == (NODE_ID, True, (NODE_ID,))
        await run.stop()


@pytest.mark.real
async def test_pooled_connection_to_a_restarted_rqlited_is_replaced_transparently(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        async with run.client() as client:
            await client.strong_read(5)
            await run.stop()
            run = await w.start("restart", http_port=run.spec.http_port)
            await client.strong_read(5)
        await run.stop()


@pytest.mark.real
async def test_a_client_that_keeps_its_connection_does_not_hold_up_a_stop(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        async with run.client() as client:
            await client.strong_read(5)
            w.supervisor.terminate(run.spec.incarnation, run.spec.run, 30)
            with trio.fail_after(15):
                ended = await run.until_ended()
            assert ended.cause == "stopped"


def test_errors_are_detected_in_the_status_the_body_and_each_result() -> None:
    assert Reply(200, b'{"results": [{"rows_affected": 1}]}').json() == {
        "results": [{"rows_affected": 1}]
    }
    for status, body, text in (
        (200, b'{"error": "leadership lost"}', "leadership lost"),
        (200, b'{"results": [{}, {"error": "stale read"}]}', "stale read"),
        (503, b"leader not found\n", "HTTP 503: leader not found"),
        (200, b"<html>", "not JSON"),
        (200, b"[1]", "no JSON object"),
    ):
        with pytest.raises(RqliteError, match=text):
            Reply(status, body).json()


@pytest.mark.parametrize(
    ("said", "text"),
    [
        (b"", "no answer to GET /status within 0.2 s"),
        (b"not http\r\n\r\n", "HttpParserError"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{", "no answer"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n" + b"x" * 5000000, "longer than"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", "not as expected"),
    ],
)
async def test_server_that_is_not_rqlited_gives_an_error_within_the_timeout(
    said: bytes, text: str
) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        try:
            await stream.receive_some(65536)
            await stream.send_all(said)
            await trio.sleep_forever()
        except trio.BrokenResourceError:
            pass

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
        port = listeners[0].socket.getsockname()[1]
        async with RqliteHttp(port) as client:
            with pytest.raises(RqliteError, match=text):
                await client.store(0.2 if not said or len(said) < 100 else 5)
        nursery.cancel_scope.cancel()


async def test_a_closed_port_is_an_error() -> None:
    async with RqliteHttp(1) as client:
        with pytest.raises(RqliteError, match="ConnectionRefused"):
            await client.strong_read(1)
