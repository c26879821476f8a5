"""The parsers of outside input that run outside a sandbox, grouped by where the input comes from.

SQL's grammar, uploaded files and migration folders are not here, because only sandboxes read them.
"""

from __future__ import annotations

import atexit
import base64
import gzip
import hmac
import io
import socket
import time
import zlib
from contextlib import closing, suppress
from functools import cache, partial
from pathlib import Path

import msgspec
import zstandard

from protocol.wire import codec
from protocol.wire.structure import CodecError
from runtime.common.machine import memory_files
from runtime.common.operations.registry import OPERATIONS
from runtime.common.pages.layout import PAGE, AppliedMigration
from runtime.common.pages.protobuf import delimited
from runtime.common.requests.problems import ApiError
from runtime.common.sql import batch, outcomes
from runtime.common.sql.messages import (
    ChangeSet,
    Failure,
    Outcome,
    Reply,
    Result,
    State,
    Statement,
    WriterState,
    decode,
    encode,
)
from runtime.common.sql.normalization import normalized
from runtime.common.trust.credentials import TokenKey
from runtime.common.trust.tokens import Tokens, UnknownSecret
from runtime.gateway.api import bodies, endpoint, statements
from runtime.gateway.api.hrana import http, messages, stream
from runtime.gateway.api.hrana import socket as hrana_socket
from runtime.gateway.callers import authentication
from runtime.gateway.routing import sessions
from runtime.node.history import commands, segment
from runtime.node.history.bucket import encryption, prefix
from runtime.node.history.bucket.catalog import Catalog
from runtime.node.history.bucket.objects import Stored
from runtime.node.history.errors import Damaged
from runtime.node.network.cluster_ca import ClusterCa, ca_key
from runtime.node.network.join.server import JoinServer
from tests.formats import samples
from tests.parsers.cost import Parser
from tests.parsers.worker import Worker

_SECRET = b"s" * 32


@cache
def _worker() -> Worker:
    worker = Worker()
    atexit.register(worker.loop.close)
    return worker


def _seeds(*texts: str | bytes) -> list[bytes]:
    return [text.encode() if isinstance(text, str) else text for text in texts]


# Hrana.


def _hrana(operation: str, body: bytes) -> None:
    _worker().hrana(operation, body)


_STEP = '{"stmt":{"sql":"SELECT 2"}}'
_BY_ID = '{"stmt":{"sql_id":1}}'
_EXECUTE = '{"type":"execute","stmt":{"sql":"SELECT 2"}}'
_STORE = '{"type":"store_sql","sql_id":1,"sql":"SELECT 1 /*%s*/"}'


def _batch(steps: str, before: str = "") -> str:
    return 'pipeline {"requests":[%s{"type":"batch","batch":{"steps":[%s]}}]}' % (before, steps)


def _condition(condition: str) -> str:
    return _batch('%s,{"stmt":{"sql":"COMMIT"},"condition":%s}' % (_STEP, condition))


def _baton(saved: stream.Saved, texts: dict[int, str], requests: str) -> bytes:
    return b"baton %b\n[%b]" % (encode((saved, texts)), requests.encode())


HRANA = Parser(
    "hrana",
    {
        "pipeline": partial(_hrana, "v3/pipeline"),
        "cursor": partial(_hrana, "v3/cursor"),
        "execute": partial(_hrana, "v1/execute"),
        "baton": lambda data: _worker().with_baton(data),
        "socket": partial(messages.decode, hrana_socket._MESSAGE),
        "message": lambda data: _worker().forward(data),
        "program": lambda data: _worker().forward(delimited(2, data)),
        "query": lambda data: _worker().forward(delimited(2, delimited(1, delimited(2, data)))),
    },
    _seeds(
        _batch('«{"stmt":{"sql":"EXPLAIN SELECT ?32766"}},»' + _STEP),
        _batch(f"«{_BY_ID},»{_STEP}", _STORE % "«x»" + ","),
        _batch(f"«{_BY_ID},»{_STEP}", _STORE % (";" * 4900) + ","),
        _batch('{"stmt":{"sql":"BEGIN"}},{"stmt":{"sql":"SELECT fail«x»"}}«,%s»' % _STEP),
        _batch('«{"stmt":{"sql":"fail"}},{"stmt":{"sql":"SAVEPOINT a"}},»' + _STEP),
        _condition('{"type":"and","conds":[«{"type":"ok","step":0},»{"type":"is_autocommit"}]}'),
        _condition(
            '{"cond":' * 400 + '{"type":"error","step":0,"x":[«1,»1]}' + ',"type":"not"}' * 400
        ),
        _condition('«{"type":"not","cond":»{"type":"or","conds":[]}«}»'),
        'pipeline {"requests":[«{"type":"get_autocommit"},%s,»{"type":"close"}]}' % _EXECUTE,
        'pipeline {"requests":[«{"type":"sequence","sql":"%s"},»{"type":"describe","sql":"?9"}]}'
        % ("a;" * 60),
        'pipeline {"requests":[{"type":"sequence","sql":"«END;»"},{"type":"close_sql","sql_id":1}]}',
        'cursor {"batch":{"steps":[«%s,»{"stmt":{"sql":"PRAGMA a = 1","want_rows":false}}]}}'
        % _STEP,
        'execute {"stmt":{"sql":"SELECT ?","args":[{"type":"integer","value":"«9»"}]}}',
        'execute {"stmt":{"sql":"SELECT :a","named_args":[«{"name":"a","value":{"type":"blob","base64":"AA"}},»{"name":"b","value":{"value":1e9,"type":"float"}}]}}',
        r'execute {"stmt":{"sql":"SELECT ?","args":[{"type":"text","value":"«\\\ud800»"}]}}',
        _baton(
            stream.Saved(), {1: "SELECT 2"}, '«{"type":"execute","stmt":{"sql_id":1}},»' + _EXECUTE
        ),
        _baton(
            stream.Saved(State({"a": "1"}), "session", 1, True, lost="x" * 9000),
            {},
            f"«{_EXECUTE},»{_EXECUTE}",
        ),
        "message «\x08\x01»",
        "program «\n\t\x12\x07\n\x05BEGIN\n\x07\x12\x05\n\x03END»",
        b"query " + delimited(1, b"SELECT ?") + delimited(2, delimited(1, delimited(1, bytes(4)))),
        'socket {"type":"hello","jwt":"«a»"}',
        'socket {"request":{"batch":{"steps":[«%s,»%s]},"stream_id":1,"cursor_id":1,"type":"open_cursor"},"request_id":1,"type":"request"}'
        % (_STEP, _STEP),
    ),
    (ApiError,),
)


# The HTTP API, with the lexer.

_ENDPOINTS = ("sql", "transaction", "table/create", "table/drop", "session")
_BODIES = {
    *bodies.Named.__subclasses__(),
    *(operation.takes for operation in OPERATIONS.values() if operation.path),
}


def _post(path: str, body: bytes) -> None:
    _worker().post(path, body)


def _script(text: bytes) -> None:
    _post("sql", msgspec.json.encode({"database": "d", "sql": text.decode(errors="replace")}))


def _query_string(kind: type, data: bytes) -> None:
    bodies.parameters(endpoint.query_as_json(data), kind)


API = Parser(
    "api",
    {path: partial(_post, path) for path in _ENDPOINTS}
    | {"script": _script}
    | {kind.__name__: partial(bodies.decode, kind=kind) for kind in _BODIES}
    | {f"{kind.__name__}?": partial(_query_string, kind) for kind in _BODIES},
    _seeds(
        'sql {"database":"d","sql":"«SELECT :a;»","args":{"a":"«x»","b":{"base64":"AA=="}}}',
        'sql {"database":"d","sql":"SELECT ?","args":[«1,»{"real":"Infinity"}],"at":"now"}',
        'sql {"database":"d","sql":"SELECT ?","args":[«9»]}',
        'transaction {"database":"d","queries":[{"sql":"«DELETE FROM t;»","args":{«"a":1,»"b":2}},"fail"]}',
        'table/create {"database":"d","schema":"CREATE TABLE t (a«,a»)"}',
        'table/drop {"database":"d","table_name":"«\\"»"}',
        'session {"database":"d","queries":["«SELECT 1;»"],"fetch":1,"state":{"pragmas":{"a":"b"}}}',
        'session {"database":"d","session":"«a.»","queries":["SELECT 1"],"n":1}',
        "script WITH «()» SELECT 1",
        "script WITH «(»«)select» /**/ DELETE FROM t",
        "script CREATE TRIGGER g BEGIN «;/**/»«';'» END; EXPLAIN SELECT $a(b)",
        "script «; »«/*»«--\n»«[»",
        "script «SAVEPOINT a;»«RELEASE b;»ROLLBACK",
        "script BEGIN IMMEDIATE; PRAGMA main.user_version = -«1»; SAVEPOINT «a »; END",
        'Fork {"database":"d","name":"«a»","ttl":1e3}',
        'PushMigrations {"app":"a","match":"«*a»","files":{«"a.sql":"",»"b":""}}',
        "Search? database=d&limit=«1»&grep=«%41»",
        "Export? «at=1&»database=d",
    ),
    (ApiError,),
)


# The statistics of statements.


def _normalized(text: bytes) -> None:
    normalized([Statement(sql, "select") for sql in text.decode(errors="replace").split(";")])


STATISTICS = Parser(
    "statistics",
    {"normalize": _normalized},
    _seeds(
        "normalize SELECT \"t\".a FROM t WHERE b IN («-1.5e3, x'00', »:a) /*«*»",
        "normalize INSERT INTO t VALUES «(?, f()), »(«(»«)»",
        "normalize «$a(»«(?,»«[\x1b»",
        "normalize «SELECT a, b, c;»",
    ),
    (),
)


# What anybody can send: paths, credentials, and the request to the join port.


def _token(text: bytes) -> None:
    Tokens((), time.time, (TokenKey("", _SECRET),)).verified(text.decode("latin-1"))


def _signed_token(data: bytes) -> None:
    """``data``: the header, a space, and the claims."""
    encoded = [base64.urlsafe_b64encode(part).rstrip(b"=") for part in data.split(b" ", 1)]
    signature = base64.urlsafe_b64encode(hmac.digest(_SECRET, b".".join(encoded), "sha256"))
    _token(b".".join([*encoded, signature.rstrip(b"=")]))


@cache
def _join_server() -> JoinServer:
    with closing(socket.socket()) as listener:
        ca = ClusterCa(ca_key(_SECRET), "cluster")
        return JoinServer(listener, "host", ca, lambda: _SECRET, lambda: None, print)


_CLAIMS = '"aud":"torpor","app":"a","scope":"read","database":"d","database_id":"i","generation":0'

ANONYMOUS = Parser(
    "anonymous",
    {
        "path": lambda data: http.serves("POST", data.decode(errors="replace")),
        "host": lambda data: http.database_of(None, {b"host": data}, "example.com"),
        "bearer": lambda data: authentication.presented({b"authorization": data}),
        "token": _token,
        "signed": _signed_token,
        "session": lambda data: sessions.Token.of("d", data.decode(errors="replace")),
        "join": lambda data: _join_server()._respond(data, b"certificate", "host"),
    },
    _seeds(
        "path /db/d«/»\n",
        "path /sync/«a/»v2/pipeline",
        "host «a.»example.com:80",
        "bearer Bearer « »a,b",
        "token eyJhbGciOiJIUzI1NiJ9.«e30».AAAA",
        'signed {"alg":"HS256"} {%s,"exp":4102444800,"nbf":1}' % _CLAIMS,
        'signed {"alg":"HS256"} {%s,"exp":%s}' % (_CLAIMS, "9" * 400),
        'signed {"alg":"HS256","secret":"a","kid":"b","crit":["b64"],"b64":false} {}',
        'signed {"alg":%s} {}' % ("[" * 3000),
        'signed {"alg":"HS256"} {"a":%s}' % ("[" * 3000),
        "session «a.»1",
        "join POST /v1/join/1/%s HTTP/1.1\r\n«a: b\r\n»\r\n" % ("0" * 64),
    ),
    (ApiError, UnknownSecret),
)


# The replies of a sandbox, which a tenant may have taken over.


def _reply(data: bytes) -> None:
    reply = decode(data, Reply)
    batch.encoded(batch.stage(WriterState(), 0, reply.stage or None))
    if reply.changes is None or reply.changes.stages <= 2:  # the writer checks their number
        batch.encoded(batch.Batch([], reply.changes).statements(WriterState()))
    for outcome in reply.outcomes:
        if outcome.stored is not None:
            outcomes.stored(outcome.stored, "")
        statements.answers([Statement("", "", None, 0)] * len(outcome.results), outcome)
        stream.batch_result([*outcome.results])


def _stored(data: bytes) -> None:
    outcomes.stored(("", zlib.compress(data, 1)), "")


_OUTCOME = Outcome([Result(b'"a":1', b'"rows":[]')], Failure("sql-error", "x"), State({"a": "b"}))
_MIGRATION = AppliedMigration("name", "checksum", 1, "digest", "at", "by")

SANDBOXES = Parser(
    "sandboxes",
    {"reply": _reply, "stored": _stored},
    _seeds(
        b"reply "
        + encode(Reply("done", [_OUTCOME], ChangeSet(1, 2, 1, {PAGE: b"a"}, 0, [_MIGRATION]))),
        b"reply " + encode(Reply("stage", stage=encode({PAGE + n: b"a" for n in range(20)}))),
        b"reply " + encode(Reply("done", [Outcome(stored=("", encode(_OUTCOME)))])),
        b"reply " + encode(Reply("done", [Outcome(stored=("", zlib.compress(bytes(64 << 20))))])),
        b"reply \x92\xa4done\x91\x91\xdd\x7f\xff\xff\xff" + "«".encode() + b"\x90" + "»".encode(),
        b"reply \x92\xa4done\xdd\x7f\xff\xff\xff",
        b"reply \x99\xa4done\x90\xc0\xc2\xc2\xc2\xc2\xc4\x00"
        + "«".encode()
        + b"\x91"
        + "»".encode(),
        b"stored " + encode(_OUTCOME),
    ),
    (msgspec.MsgspecError, batch.Invalid),
    expands_to=dict.fromkeys(("reply", "stored"), 10 * outcomes.OUTCOME_BYTES),
)


# Other nodes and the bucket.

_SEGMENT = segment.Segment("h", 1, 0, 1, "checkpoint", id="0" * 32)


def _file(data: bytes) -> None:
    descriptor = memory_files.create("segment")
    with io.FileIO(descriptor, "w") as file:
        file.write(data)
        path = Path(f"/proc/self/fd/{descriptor}")
        for _ in segment.read_entries(path, _SEGMENT):
            pass
        segment.read_pages([(path, _SEGMENT)])


def _blocks(data: bytes) -> None:
    """A file with valid checksums. Each line of ``data`` is a block, after its type."""
    writer = segment._Writer(file := io.BytesIO())
    for line in filter(None, data.split(b"\n")[:64]):
        writer.block(line[:1], line[1:])
    writer.finish(_SEGMENT)
    _file(file.getvalue())


def _object(data: bytes) -> None:
    prefix.unpack(data, Catalog, Stored("catalog/1", 0, 0))


def _request(command: bytes) -> None:
    with suppress(ValueError):
        commands.descriptions(command)


def _command(body: bytes) -> bytes:
    packed = gzip.compress(body, mtime=0)
    return b"\x08\x02\x12%b%b\x18\x01" % (bytes([len(packed)]), packed)


_CLAIMS_A_TERABYTE = b"\x28\xb5\x2f\xfd\xe0" + (1 << 40).to_bytes(8, "little") + b"\x01\0\0"
_LAUGHS = (
    b"\x83\x98\x1e\xd8\x1c\x80"
    + b"".join(b"\xd8\x1c\x82" + 2 * (b"\xd8\x1d\x18" + bytes([n])) for n in range(29))
    + b"\0\0"
)
"""A version in CBOR, in which each of 30 arrays has two references to the one before."""

PEERS = Parser(
    "peers",
    {
        "message": codec.decode,
        "file": _file,
        "blocks": _blocks,
        "name": lambda data: segment.parse_all([data.decode("latin-1")]),
        "command": _request,
        "object": _object,
        "catalog": lambda data: _object(zstandard.compress(data)),
    },
    _seeds(
        *(
            b"message " + bytes.fromhex(sample["bytes"])
            for sample in samples.of_each_tag().values()
        ),
        b"message " + _LAUGHS,
        b"message " + "«".encode() + b"\x9a\x00\x00\xff\xff" + "»".encode(),
        b"file " + segment.pack_entries("h", 1, 0, 1, [segment.Write(1, 1, b"command")])[1],
        b"blocks s\0\0\x10\0\x7f\xff\xff\xff\nh" + bytes(20) + b"\nw" + bytes(20),
        "name h.1.0.1.«9».h.1.1.1.link",
        b"command " + _command(b"\x0a\x07\x08\x01\x12\x03\x0a\x01a"),
        b"command \x08" + "«".encode() + b"\xff" + "»".encode(),
        b"command \x08\x02\x10\x00",
        b"object " + _CLAIMS_A_TERABYTE,
        b"catalog " + msgspec.msgpack.encode(Catalog()),
    ),
    (CodecError, Damaged, encryption.Damaged),
    expands_to={"file": segment._LARGEST, "command": segment._LARGEST, "object": prefix._LARGEST},
)

PARSERS = {parser.name: parser for parser in (HRANA, API, STATISTICS, ANONYMOUS, SANDBOXES, PEERS)}
