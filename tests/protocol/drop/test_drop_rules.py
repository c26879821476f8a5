"""The conditions for each step of a drop (R8)."""

from __future__ import annotations

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    DISCARDED,
    OTHER_EPOCHS,
    OUTBID,
    REPLACES,
    SEEKS_EPOCH,
    SYNCING,
    UNKNOWN,
    down,
    member,
    passes,
    recorded,
)
from tests.protocol.moments import (
    Moment,
    ago,
    both,
    but,
    database,
    each,
    given,
    message_with,
    node,
    plus,
)

NOT_TO_BE_DROPPED = (SYNCING, UNKNOWN, DISCARDED)


def test_R8_drop_request_is_sent_to_each_member_in_turn() -> None:
    queries = Moment(stories.dropped, "p4", "DropRequest")
    assert queries.when(down("p1")).recipients(ms.DropRequest) == ["p2"]
    queries.even_if(both(down("p1"), down("p2"), down("p3")))
    trial = queries.when()
    for expected in ("p1", "p2", "p3", "p1"):
        for _ in range(limits.DROP_TRIES):
            assert trial.recipients(ms.DropRequest) == [expected]
            trial.take(passes("drop"))
    assert trial.take(passes("drop"), node(records={})).first(fx.Answer).problem is None


def test_R8_drop_coordinator_requests_an_epoch_and_then_prepares_the_remaining_members() -> None:
    seeks = Moment(stories.dropped, "p1", "PromiseRequest")
    seeks.unless(*NOT_TO_BE_DROPPED)
    assert seeks.when(node(replicas={})).recipients(ms.ReplicaStatus) == ["p4"]
    assert Moment(stories.dropped, "p1", "PrepareDrop", ms.PromiseResponse).when().recipients(
        ms.PrepareDrop
    ) == [
        "p2",
        "p3",
    ]
    again = Moment(stories.drop_unanswered, "p1", "PrepareDrop", ms.DropRequest)
    assert again.when(database(drop__round=but(prepared={"p2"}))).recipients(ms.PrepareDrop) == [
        "p3"
    ]


def test_member_prepares_a_drop_only_for_the_newest_epoch() -> None:
    stops = Moment(stories.dropped, "p2", "Terminate", ms.PrepareDrop)
    over = recorded(version=lambda trial, old: old._replace(epoch=trial.given.message.epoch))
    stops.unless(*NOT_TO_BE_DROPPED, OUTBID, over, both(given(sender="p4"), message_with(epoch=99)))
    assert stops.when(OUTBID).recipients(ms.ReplicaStatus) == ["p1"]
    done = stops.when(SEEKS_EPOCH, REPLACES, database(timeouts=3))
    assert (
        done.replica.epochs.round,
        done.replica.membership.change,
        done.replica.drop.timeouts,
    ) == (None, None, 0)
    assert (
        fx.Terminate(done.replica.incarnation, done.replica.process.run, limits.KILL_GRACE)
        in done.effects.actions
    )
    assert done.due("prepared") == 2 * limits.PROMISE_WINDOW + limits.RANK_DELAY
    assert "DropPrepared" not in done.emitted


def test_member_reports_a_prepared_drop_after_its_rqlited_exits() -> None:
    reports = Moment(stories.dropped, "p2", "DropPrepared", ip.ProcessExited)
    reports.unless(OUTBID, database(promise=but(holder="")))


def test_drop_commits_when_all_members_prepared_or_a_majority_did_a_lease_ago() -> None:
    known = Moment(stories.dropped, "p1", "Dropped", ms.DropPrepared)
    most, few = (database(drop__round=but(prepared=some)) for some in ({"p1"}, set()))
    known.unless(*OTHER_EPOCHS, UNKNOWN, database(drop__round=None), most)
    assert known.when(most).due("prepared") == limits.LEASE
    assert known.when(most).take(given(now=plus(1))).due("prepared") == limits.LEASE - 1
    assert known.when(few, given(now=plus(1))).due("prepared") != limits.LEASE
    assert "Dropped" in known.when(most).take(passes("prepared")).emitted
    unknown = known.when(few).take(passes("prepared"))
    assert (unknown.emitted, unknown.replica.drop.round) == ({"PromiseRequest"}, None)


def test_waiting_clients_are_rejected_after_a_prepared_drop_times_out_twice() -> None:
    stopped = Moment(stories.dropped, "p2", "DropPrepared")
    for other in (SYNCING, DISCARDED):
        assert not stopped.when().take(passes("prepared"), other).emitted
    trial = stopped.when(database(waiters=[7]))
    assert trial.take(passes("prepared")).emitted == {"PromiseRequest"}
    assert trial.take(passes("prepared")).first(fx.Answer).problem == "members-unheard"


def test_record_of_a_later_epoch_aborts_a_prepared_drop() -> None:
    stopped = Moment(stories.dropped, "p2", "DropPrepared")
    later = recorded(version=lambda _, old: old._replace(epoch=99))
    same = recorded(version=lambda trial, old: old._replace(epoch=trial.replica.drop.epoch))
    asleep = both(later, recorded(phase="hibernating"))
    assert stopped.when(same).replica.state == "dropping"
    assert stopped.when(later).replica.state == "waking"
    spared = stopped.when(asleep, database(failures=2)).replica
    assert (spared.state, spared.process.failures) == ("hibernating", 0)
    assert "WakeIntent" in stopped.when(asleep, database(waiters=[7])).emitted


def test_drop_starts_only_while_its_operator_is_still_waiting() -> None:
    confirms = Moment(stories.dropped, "p4", "DropRequest", ms.DropCheck)
    confirms.unless(node(dropping={}), node(dropping=each(deadline=ago(1 - limits.DROP_FRESH))))
    begins = Moment(stories.dropped, "p1", "PromiseRequest", ms.DropRequest)
    begins.unless(message_with(until=ago(0)), message_with(until=ago(-1 - limits.DROP_FRESH)))
    assert begins.when(message_with(until=ago(-5))).due("promise") == 5


def test_R8_drop_is_retried_until_its_deadline_and_then_fails_for_all_operators() -> None:
    queries = Moment(stories.dropped, "p4", "DropRequest")
    assert queries.when(member("p1", raft=0)).recipients(ms.DropRequest) == ["p2"]
    trial = queries.when()
    assert trial.due("drop") == limits.DROP_REPEAT
    trial.take(given(request=plus(1), now=plus(limits.DROP_DEADLINE - 1)))
    assert "Answer" not in trial.emitted
    trial.take(given(now=plus(1)), passes("drop"))
    answers = [action.problem for action in trial.effects.actions if isinstance(action, fx.Answer)]
    assert answers == ["members-unheard"] * 2


def test_member_checks_with_the_coordinator_before_obeying_a_stale_prepare_drop() -> None:
    stops = Moment(stories.dropped, "p2", "Terminate", ms.PrepareDrop)
    for late in (message_with(until=ago(0)), message_with(until=ago(-1 - limits.DROP_FRESH))):
        trial = stops.when(late)
        assert trial.emitted == {"PrepareDropCheck"}
        assert trial.first(ms.PrepareDropCheck).until == trial.now + limits.DROP_FRESH
    confirms = Moment(stories.dropped, "p1", "PrepareDrop", ms.PrepareDropCheck)
    confirms.unless(*OTHER_EPOCHS, UNKNOWN, database(drop__round=None))
