"""How a member makes sure that the bucket has every write of its log, and when it records that.

The test plays the runtime: it answers each ``Archive``, which reads the log, and each ``Upload``.
p1 has the first turn to upload, and p2 the second. A receipt that is complete too early leaves
acknowledged writes out of the backup for good, because nothing looks at that log again.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.wire import codec, rows
from protocol.wire import messages as ms
from protocol.wire.records import Position
from tests.protocol.driver import WORKER, Output, ScriptedNode
from tests.protocol.drop.states import record_written_by_p3
from tests.protocol.hibernate.states import snapshotting_member
from tests.protocol.replica.states import BUCKET, ORIGIN, START, new_generation, unstarted_rows
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record
from tests.protocol.states import ready_node

BEFORE = Position(1, 5)
"""The end of the log before the latest wake."""
COMMITTED = Position(1, 9)
LATER = Position(1, 12)
OLD_RECEIPT = rows.UploadReceipt(DATABASE, BUCKET, BEFORE, complete=True)
EVICT_AFTER = 60 * SECOND


def receipt(node: ScriptedNode) -> tuple[Position, bool]:
    """Return the position of the stored receipt, and whether it is complete."""
    row = codec.decode_row(node.store[f"uploaded/{DATABASE}"])
    assert isinstance(row, rows.UploadReceipt)
    return row.through, row.complete


def log_is_read(
    node: ScriptedNode,
    archive: fx.Archive,
    *,
    committed: Position = COMMITTED,
    last_write: Position = COMMITTED,
) -> Output:
    return node.step(
        ip.Archived, DATABASE, committed, request=archive.request, last_write=last_write.index
    )


def upload_succeeds(node: ScriptedNode, upload: fx.Upload, **fields: Any) -> Output:
    usual = {"verified": upload.verify, "reached": upload.through}
    return node.step(ip.Uploaded, DATABASE, upload.through, **usual | fields)


def p3_has_uploaded(node: ScriptedNode, through: Position) -> Output:
    return node.receive(ms.HistoryUploaded(DATABASE, through), sender="p3")


def wake(node: ScriptedNode) -> Output:
    return node.receive(ms.WakeIntent(DATABASE, node.record.version.epoch), sender="p5")


def wake_and_sleep(node: ScriptedNode) -> fx.Archive:
    """Let the database serve and hibernate again. Returns the request to read the stopped log."""
    asleep = record_written_by_p3(epoch=node.record.version.epoch + 3)
    wake(node)
    node.rqlited_becomes_ready()
    node.receive(ms.RecordUpdate(asleep), sender="p3")
    node.worker_acks_gate()
    return node.rqlited_exits("stopped").action(fx.Archive)


def backed_up_member(name: str, **settings: Any) -> ScriptedNode:
    """Return a hibernating member whose whole log is in the bucket."""
    return ready_node(name, *member_rows(record()), OLD_RECEIPT, bucket=BUCKET, **settings)


def member_waiting_for_its_turn(*, last_write: Position = COMMITTED) -> ScriptedNode:
    """Return p2, which has just hibernated, and has archived its log up to ``COMMITTED``."""
    node = backed_up_member("p2")
    log_is_read(node, wake_and_sleep(node), last_write=last_write)
    return node


def uploading_member(*, last_write: Position = COMMITTED) -> tuple[ScriptedNode, fx.Upload]:
    node = member_waiting_for_its_turn(last_write=last_write)
    return node, node.advance(limits.UPLOAD_RANK_DELAY).action(fx.Upload)


def is_left_alone(node: ScriptedNode) -> bool:
    """Return whether the node neither reads the log, nor uploads, nor wakes the database."""
    effects = node.advance(3 * limits.UPLOAD_RANK_DELAY)
    return not any(effects.actions(kind) for kind in (fx.Archive, fx.Upload, fx.Start))


# --- receipts -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "is_read"),
    [
        pytest.param((), True, id="no receipt"),
        pytest.param((evolve(OLD_RECEIPT, complete=False),), True, id="incomplete"),
        pytest.param((evolve(OLD_RECEIPT, bucket="former"),), True, id="another bucket"),
        pytest.param((OLD_RECEIPT,), False, id="complete"),
    ],
)
def test_log_is_read_at_boot_unless_this_bucket_is_known_to_have_all_of_it(
    stored: tuple[rows.UploadReceipt, ...], is_read: bool
) -> None:
    """The node may have crashed between an acknowledged write and its upload."""
    node = ScriptedNode("p1", *member_rows(record()), *stored, bucket=BUCKET)

    assert bool(node.boot_and_sync().actions(fx.Archive)) == is_read


@pytest.mark.parametrize(
    ("stored", "bucket"),
    [(member_rows(record()), ""), ((), BUCKET)],
    ids=["the bucket is switched off", "the replica is gone"],
)
def test_receipt_that_no_longer_applies_is_erased_at_boot(
    stored: tuple[Any, ...], bucket: str
) -> None:
    """If the bucket or the replica came back, the receipt would hide the writes made meanwhile."""
    node = ScriptedNode("p1", *stored, OLD_RECEIPT, bucket=bucket)

    assert f"uploaded/{DATABASE}" in node.boot().deleted_keys


def test_receipt_is_withdrawn_in_the_step_that_starts_rqlited() -> None:
    """A power cut may follow the first write, and the next boot has to read the log."""
    node = backed_up_member("p2")

    assert wake(node).actions(fx.Start)
    assert receipt(node) == (BEFORE, False)


def test_receipt_stays_incomplete_while_rqlited_runs() -> None:
    """The bucket has all that the log had when it was read, but the log still grows."""
    node = member_waiting_for_its_turn()
    wake(node)
    node.rqlited_becomes_ready()
    archive = node.advance(limits.UPLOAD_RANK_DELAY).action(fx.Archive)
    upload = log_is_read(node, archive, last_write=LATER).action(fx.Upload)

    upload_succeeds(node, upload)

    assert receipt(node) == (COMMITTED, False)
    assert is_left_alone(node)


def test_drop_ends_the_uploads_and_erases_the_receipt() -> None:
    node, upload = uploading_member()
    node.step(ip.Uploaded, DATABASE, upload.through, error="the bucket is down")

    node.receive(ms.Dropped(DATABASE), sender="p1")

    assert f"uploaded/{DATABASE}" not in node.store
    assert is_left_alone(node)


def test_node_without_a_bucket_archives_its_log_but_uploads_nothing() -> None:
    """The local history serves forks and restores. Another node may have a bucket already."""
    node = ScriptedNode("p1", *member_rows(record()), evict_after=SECOND)
    assert not node.boot_and_sync().actions(fx.Archive)

    effects = log_is_read(node, wake_and_sleep(node)) + p3_has_uploaded(node, COMMITTED)
    effects += node.advance(limits.UPLOAD_RANK_DELAY)

    assert not effects.stored(rows.UploadReceipt)
    assert not effects.actions(fx.Archive)
    assert not effects.sent(ms.PrefetchRequest)


# --- reading the log ------------------------------------------------------------------------------


@pytest.mark.parametrize(("cause", "checkpoint"), [("stopped", True), ("crashed", False)])
def test_H1_P38_sleep_archives_up_to_its_snapshot_and_a_clean_one_may_be_a_checkpoint(
    cause: str, checkpoint: bool
) -> None:
    """The snapshot is later than the last probe. After a crash, the file may not equal it."""
    node = snapshotting_member("p2")
    node.rqlited_reports(ip.Snapshotted, ok=True, applied=LATER.index)

    archive = node.rqlited_exits(cause).action(fx.Archive)

    assert (Position(archive.generation, archive.through), archive.checkpoint) == (
        LATER,
        checkpoint,
    )


def test_log_is_read_after_an_exit_that_is_no_sleep() -> None:
    """A follower stores writes before it is ready, and they may have been acknowledged."""
    node = backed_up_member("p1")
    wake(node)
    node.rqlited_exits("spawn_failed")

    archive = node.advance(0).action(fx.Archive)

    assert log_is_read(node, archive).action(fx.Upload).through == COMMITTED


def test_reading_from_before_a_wake_does_not_count_for_the_next_sleep() -> None:
    """It has missed the writes of that wake, so the receipt would seem to cover the log."""
    node = backed_up_member("p1")
    earlier = wake_and_sleep(node)
    latest = wake_and_sleep(node)

    log_is_read(node, earlier, committed=BEFORE, last_write=BEFORE)
    assert receipt(node) == (BEFORE, False)

    assert log_is_read(node, latest).action(fx.Upload).through == COMMITTED


def test_segment_that_the_node_has_made_by_itself_is_uploaded_after_a_reading_of_the_log() -> None:
    """Its report does not say where the log ends, so it cannot complete the receipt."""
    node = backed_up_member("p1")

    node.step(ip.Archived, DATABASE, COMMITTED)

    assert receipt(node) == (BEFORE, False)
    assert node.advance(0).action(fx.Archive).through == COMMITTED.index


def test_H2_failed_reading_is_repeated_and_its_position_is_not_trusted() -> None:
    """The history lacks those writes, so an upload would succeed without them."""
    node = backed_up_member("p1")
    failed = wake_and_sleep(node)

    effects = node.step(ip.Archived, DATABASE, LATER, "the disk is full", failed.request)
    effects += node.advance(limits.UPLOAD_BACKOFF)

    assert receipt(node) == (BEFORE, False)
    assert log_is_read(node, effects.action(fx.Archive)).action(fx.Upload).through == COMMITTED


def test_slow_reading_is_awaited() -> None:
    """Each new request would void the one before, so a long log might never be uploaded."""
    node, earlier = uploading_member()
    slow = wake_and_sleep(node)
    upload_succeeds(node, earlier)
    assert is_left_alone(node)

    log_is_read(node, slow, committed=LATER, last_write=LATER)

    assert node.advance(limits.UPLOAD_RANK_DELAY).action(fx.Upload).through == LATER


def test_member_that_lost_its_data_does_not_take_its_empty_log_for_uploaded() -> None:
    """It reads the log once it has its copy."""
    node = backed_up_member("p1")
    wake(node)
    node.rqlited_exits("data_missing")

    assert not node.advance(limits.UPLOAD_BACKOFF).actions(fx.Archive)
    assert node.time_until("upload") is not None


def test_sleep_without_new_writes_needs_no_upload() -> None:
    node = backed_up_member("p1")

    log_is_read(node, wake_and_sleep(node), committed=BEFORE, last_write=BEFORE)

    assert receipt(node) == (BEFORE, True)
    assert is_left_alone(node)


# --- uploading ------------------------------------------------------------------------------------


def test_second_member_uploads_if_no_notification_arrives_in_time() -> None:
    """The first member may have died, or may be the one that lacks the last writes."""
    node = backed_up_member("p2")

    early = log_is_read(node, wake_and_sleep(node)) + node.advance(limits.UPLOAD_RANK_DELAY - 1)
    upload = node.advance(1).action(fx.Upload)

    assert not early.actions(fx.Upload)
    assert (upload.through, upload.verify, upload.listed) == (COMMITTED, False, False)


def test_upload_completes_the_receipt_and_notifies_the_other_members() -> None:
    node, upload = uploading_member()

    effects = upload_succeeds(node, upload)

    assert receipt(node) == (COMMITTED, True)
    assert effects.recipients(ms.HistoryUploaded) == ["p1", "p3"]
    assert effects.sent_one(ms.HistoryUploaded).through == COMMITTED
    assert not node.state.uploads


def test_failed_upload_is_repeated_after_a_pause_that_doubles() -> None:
    """All databases of a node fail together while the bucket is down."""
    node, upload = uploading_member()

    for backoff in (limits.UPLOAD_BACKOFF, 2 * limits.UPLOAD_BACKOFF):
        node.step(ip.Uploaded, DATABASE, upload.through, error="the bucket is down")
        assert receipt(node) == (BEFORE, False)
        assert not node.advance(backoff + limits.UPLOAD_RANK_DELAY - 1).actions(fx.Archive)
        upload = log_is_read(node, node.advance(1).action(fx.Archive)).action(fx.Upload)


@pytest.mark.parametrize("last_write", [COMMITTED, LATER], ids=["committed", "not committed"])
def test_upload_that_began_before_a_wake_does_not_cover_the_writes_of_that_wake(
    last_write: Position,
) -> None:
    """A second upload follows when the first has ended, since two would confuse their outcomes."""
    node, slow = uploading_member(last_write=last_write)
    meanwhile = log_is_read(node, wake_and_sleep(node), committed=LATER, last_write=LATER)
    meanwhile += node.advance(limits.UPLOAD_RANK_DELAY)
    assert not meanwhile.actions(fx.Upload)

    upload_succeeds(node, slow)

    assert receipt(node) == (COMMITTED, False)
    assert node.advance(limits.UPLOAD_RANK_DELAY).action(fx.Upload).through == LATER


@pytest.mark.parametrize(("reached", "complete"), [(COMMITTED, False), (LATER, True)])
def test_H1_writes_that_are_not_known_to_be_committed_need_a_wake_unless_the_bucket_has_them(
    reached: Position, complete: bool
) -> None:
    """They may have been acknowledged, but may also be replaced, so they are not uploaded yet."""
    node, upload = uploading_member(last_write=LATER)
    assert (upload.through, upload.listed) == (COMMITTED, True)

    upload_succeeds(node, upload, reached=reached)

    assert receipt(node) == (reached, complete)
    assert bool(node.advance(limits.UPLOAD_RANK_DELAY).actions(fx.Start)) != complete


# --- notifications --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("last_write", "notified", "complete"),
    [
        pytest.param(COMMITTED, COMMITTED, True, id="the whole log"),
        pytest.param(COMMITTED, Position(1, 8), False, id="not the last committed write"),
        pytest.param(LATER, COMMITTED, False, id="only the committed writes"),
    ],
)
def test_notification_replaces_an_upload_only_if_it_covers_the_whole_log(
    last_write: Position, notified: Position, complete: bool
) -> None:
    """The sender may be the member that lacks the last acknowledged write."""
    node = member_waiting_for_its_turn(last_write=last_write)

    p3_has_uploaded(node, notified)

    assert receipt(node) == (notified, complete)
    assert is_left_alone(node) == complete


def test_notification_counts_only_once_the_log_has_been_read() -> None:
    node = backed_up_member("p2")
    archive = wake_and_sleep(node)

    p3_has_uploaded(node, COMMITTED)
    assert receipt(node) == (COMMITTED, False)

    log_is_read(node, archive)
    assert receipt(node) == (COMMITTED, True)


def test_late_notification_leaves_the_receipt_as_it_is() -> None:
    node = backed_up_member("p2")

    assert p3_has_uploaded(node, Position(1, 2)).is_empty


# --- origins and evictions ------------------------------------------------------------------------


def member_with_an_origin(name: str, **settings: Any) -> ScriptedNode:
    """Return a member that has not run its generation, whose origin is in the bucket."""
    stored = new_generation()
    uploaded = rows.UploadReceipt(DATABASE, BUCKET, START, complete=True)
    return ready_node(name, *unstarted_rows(stored), uploaded, bucket=BUCKET, **settings)


@pytest.mark.parametrize("bucket", [BUCKET, ""])
def test_fetched_origin_is_uploaded_although_its_generation_has_never_run(bucket: str) -> None:
    """A fork that nobody ever queries would otherwise have no backup."""
    former = rows.UploadReceipt(DATABASE, BUCKET, ORIGIN.position, complete=True)
    node = ScriptedNode("p1", *unstarted_rows(new_generation()), former, bucket=bucket)
    fetch = node.boot_and_sync().action(fx.Fetch)

    effects = node.step(ip.Fetched, fetch.request, DATABASE) + node.advance(0)

    assert [upload.through for upload in effects.actions(fx.Upload)] == ([START] if bucket else [])


def test_log_of_a_generation_that_has_run_is_read_although_the_bucket_has_its_origin() -> None:
    uploaded = rows.UploadReceipt(DATABASE, BUCKET, START, complete=False)
    node = ScriptedNode("p1", *member_rows(new_generation()), uploaded, bucket=BUCKET)

    archive = node.boot_and_sync().action(fx.Archive)

    assert Position(archive.generation, archive.through) == START
    assert receipt(node) == (START, False)


def test_origin_that_the_bucket_has_is_not_uploaded_again_after_a_boot() -> None:
    node = member_with_an_origin("p1")
    fetch = node.boot_and_sync().action(fx.Fetch)

    node.step(ip.Fetched, fetch.request, DATABASE)

    assert is_left_alone(node)
    assert receipt(node) == (START, True)


@pytest.mark.parametrize(
    ("evicted", "evict_after", "owes", "uploads"),
    [
        pytest.param(True, 0, False, False, id="restored cluster"),
        pytest.param(True, 0, True, True, id="earlier upload is not finished"),
        pytest.param(True, EVICT_AFTER, False, True, id="eviction"),
        pytest.param(False, 0, False, True, id="repair"),
    ],
)
def test_new_generation_needs_no_upload_only_if_the_bucket_is_known_to_have_everything(
    evicted: bool, evict_after: int, owes: bool, uploads: bool
) -> None:
    former = rows.UploadReceipt(DATABASE, BUCKET, ORIGIN.position, complete=not owes)
    node = ScriptedNode(
        "p1", *member_rows(record()), former, bucket=BUCKET, evict_after=evict_after
    )
    node.boot_and_sync()

    effects = node.receive(ms.RecordUpdate(new_generation(evicted=evicted)), sender="p3")
    for fetch in effects.actions(fx.Fetch):
        effects += node.step(ip.Fetched, fetch.request, DATABASE)

    assert effects.actions(fx.BeginGeneration)
    assert (DATABASE in node.state.uploads, receipt(node)[1]) == (uploads, not uploads)


def test_H7_member_reads_an_evicted_origin_back_although_another_member_has_uploaded_it() -> None:
    """It deletes its files next, so it trusts neither a receipt nor a notification."""
    node = ScriptedNode(
        "p1", *unstarted_rows(new_generation(evicted=True)), bucket=BUCKET, evict_after=EVICT_AFTER
    )
    effects = node.boot() + p3_has_uploaded(node, START) + node.advance(0)

    upload = effects.action(fx.Upload)

    assert (upload.through, upload.verify) == (START, True)


def test_H7_eviction_begins_with_reading_the_origin_back_in_spite_of_the_receipt() -> None:
    node = member_with_an_origin("p1", evict_after=EVICT_AFTER)

    upload = node.advance(EVICT_AFTER).action(fx.Upload)

    assert (upload.through, upload.verify) == (START, True)
    assert upload_succeeds(node, upload).sent(ms.PrefetchRequest)


def test_H7_read_during_an_eviction_ends_it() -> None:
    node = member_with_an_origin("p1", evict_after=EVICT_AFTER)
    upload = node.advance(EVICT_AFTER).action(fx.Upload)

    node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert not upload_succeeds(node, upload).sent(ms.PrefetchRequest)


@pytest.mark.parametrize("use", ["wake", "read"])
def test_use_postpones_the_eviction(use: str) -> None:
    """A read of the sealed file counts too, although it starts no rqlited."""
    node = backed_up_member("p1", evict_after=EVICT_AFTER)
    node.advance(EVICT_AFTER // 2)
    if use == "wake":
        wake_and_sleep(node)
    else:
        node.step(ip.ReadSealed, WORKER, "myapp", "users")

    assert not node.advance(EVICT_AFTER - 1).sent(ms.PrefetchRequest)
    assert node.advance(limits.EVICT_PAUSE).sent(ms.PrefetchRequest)


def test_database_in_regular_use_does_not_delay_the_eviction_of_another() -> None:
    """The node has one queue and one timer for all of its evictions."""
    unused = record(incarnation="s2-2-00", name="orders")
    stored = (*member_rows(record()), *member_rows(unused))
    node = ready_node("p1", *stored, bucket=BUCKET, evict_after=EVICT_AFTER)
    node.advance(EVICT_AFTER // 2)
    node.step(ip.ReadSealed, WORKER, "myapp", "users")

    request = node.advance(EVICT_AFTER // 2).sent_one(ms.PrefetchRequest)

    assert request.record.incarnation == unused.incarnation


def test_fetch_after_a_boot_does_not_postpone_the_eviction() -> None:
    """A node that restarts more often than ``evict_after`` would never evict an unused fork."""
    node = member_with_an_origin("p1", evict_after=EVICT_AFTER)
    fetch = node.boot_and_sync().action(fx.Fetch)
    node.step(ip.UnusedBeforeBoot, ((DATABASE, EVICT_AFTER),))

    node.step(ip.Fetched, fetch.request, DATABASE)

    assert node.advance(limits.EVICT_PAUSE).action(fx.Upload).verify


def test_dropped_database_is_not_evicted_although_a_late_read_names_it() -> None:
    node = backed_up_member("p1", evict_after=EVICT_AFTER)
    request = ms.CurrentRequest(DATABASE, 1, EPOCH, node.record.stamp)

    node.receive(ms.Dropped(DATABASE), sender="p2")
    node.receive(request, sender="p3")

    assert not node.advance(EVICT_AFTER).sent(ms.PrefetchRequest)
