"""The table of the engine's safeguards, each with a switch.

Both the tests of ablations and ``explore --without`` use it to show that a safeguard matters, so
both switch off the same thing. Production code has no switches: a switch here replaces a function
of the engine for as long as its context lasts.

A switch takes away only what keeps the law in the engine. A test, a scenario or the explorer has to
find out what then goes wrong.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from protocol import endings, ids, limits
from protocol.clocks import Context
from protocol.cluster import (
    coordination,
    digest,
    directory,
    directory_sync,
    keys,
    membership,
    standing,
    suspicion,
)
from protocol.lifecycle import (
    creation,
    current,
    doors,
    fate,
    learning,
    outcomes,
    process,
    rebuild,
    routing,
    sealed,
    sleep,
    stopping,
)
from protocol.lifecycle.orders import Subject
from protocol.state import Hosted, State
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    RecordNews,
    SleepReport,
    Standing,
    StoreBirth,
    WakeIntent,
)
from sim.rqlite.host import Ports
from sim.safeguards import switches as off
from sim.safeguards.birth_switches import count_nobody
from sim.safeguards.dropping import DROPPING
from sim.safeguards.election import ELECTION
from sim.safeguards.gateway import GATEWAY
from sim.safeguards.overload import OVERLOAD
from sim.safeguards.rebuilding import REBUILDING, REPLACEMENT
from sim.safeguards.safeguard import Safeguard, Twin
from sim.safeguards.sealing import SEALING
from sim.world.execute import Executor


@contextmanager
def without(*safeguards: Safeguard) -> Generator[None]:
    """Run the engine without these safeguards. They are back afterwards."""
    with ExitStack() as stack:
        for safeguard in safeguards:
            stack.enter_context(safeguard.switch())
        yield


def forget_sleep(_turn: Turn, hosted: Hosted) -> None:
    """End the round, but not its deadlines."""
    hosted.sleep = None


def of(law: str) -> tuple[Safeguard, ...]:
    """All safeguards that keep this law."""
    return tuple(one for one in SAFEGUARDS if one.law == law)


SAFEGUARDS: Final[tuple[Safeguard, ...]] = (
    Safeguard(
        "P1",
        "a second coordinator is promised the same epoch",
        off.promise_to_anybody,
        ("two_coordinators_one_epoch",),
    ),
    Safeguard("P1", "a promise is not durable", off.write_nothing("promise/"), ("node_killed",)),
    Safeguard(
        "P1",
        "a promise under older members counts",
        off.under_any_members,
        ("old_members_ask",),
        # Members change only under an epoch that a majority has promised. So a coordinator that
        # missed the change asks for an epoch that is spent.
        twin=Twin("a lower epoch is promised as well", off.promise_lower),
    ),
    Safeguard(
        "P4",
        "an intent out of an old directory is not answered",
        off.never_send(RecordNews, Standing),
        ("wake_with_wiped_member", "commit_then_death"),
    ),
    Safeguard(
        "P4",
        "what is stale is not answered",
        off.replaced(standing, "tell", off.nothing),
        ("commit_then_death", "wake_with_wiped_member"),
    ),
    Safeguard(
        "P2", "all try again at one moment", off.at_one_moment, ("both_tell_that_it_is_awake",)
    ),
    Safeguard(
        "P5",
        "each coordinator signs the birth that it carries on",
        off.coordinator_writes,
        ("birth_carried_on",),
    ),
    Safeguard(
        "P6",
        "members count before a majority has stored them",
        off.replaced(process, "enough", off.always),
        ("moves_while_cut_off",),
    ),
    Safeguard(
        "P7",
        "messages are looked at before deadlines",
        off.look_before_expiring,
        ("deadline_passes_in_the_pause",),
    ),
    Safeguard(
        "P10",
        "a denial promises nothing",
        lambda: patch.dict(
            off.MESSAGES, {CreateRequest: off.deny_without_promise, StoreBirth: off.store_any_birth}
        ),
        ("outbid_creation", "late_confirm"),
    ),
    Safeguard(
        "P10",
        "who still listens is not asked again",
        off.replaced(creation, "_fall_short", creation._fail),  # pyright: ignore[reportPrivateUsage]
        ("asked_while_joining",),
    ),
    Safeguard(
        "P11",
        "the founder starts before its birth is durable",
        off.write_nothing("name/"),
        ("birth_remembered",),
    ),
    Safeguard(
        "P11",
        "a coordinator counts whom it knows, not whom those know that answer",
        off.replaced(membership, "count_too", count_nobody),
        ("joined_while_cut_off",),
    ),
    Safeguard(
        "P12",
        "an unacknowledged birth is resumed",
        off.resume_unacknowledged,
        ("moved_and_then_a_member_is_lost",),
    ),
    Safeguard(
        "P12",
        "a birth's outcome is told before a majority has stored it",
        off.replaced(fate, "enough", off.always),
        ("dropped_and_finished",),
    ),
    Safeguard(
        "P12",
        "what was decided of a birth is decided anew",
        off.replaced(fate, "stored_before", off.nothing),
        ("dropped_and_finished",),
    ),
    Safeguard(
        "P13",
        "every chosen member is waited for",
        off.replaced(creation, "majority", off.all_of),
        ("create_coordinator_dies", "stale_directory_first_access"),
    ),
    Safeguard(
        "P15",
        "two databases of one name both go on",
        off.replaced(directory, "_part", off.nothing),
        ("two_of_one_name",),
    ),
    Safeguard(
        "P15",
        "who was heard of first is the database",
        off.replaced(directory, "by_birth", off.zero),
        ("two_of_one_name",),
    ),
    Safeguard(
        "P23",
        "what was told last of a key counts",
        off.replaced(keys, "join_keys", off.last_wins),
        ("key_revoked_apart",),
    ),
    Safeguard("P23", "a key is not durable", off.write_nothing("key/"), ("key_known_everywhere",)),
    Safeguard(
        "F87",
        "a revocation whose news was lost is never told again",
        off.replaced(digest, "key_leaves", off.no_bytes),
        ("key_revoked_unheard",),
    ),
    Safeguard(
        "F87",
        "a worker that joins is told of no keys",
        off.replaced(keys, "tell_worker", off.nothing),
        ("key_known_everywhere", "key_revoked_unheard"),
    ),
    Safeguard(
        "P20",
        "the context is forgotten",
        off.replaced(Context, "__contains__", off.never),
        ("node_killed",),
    ),
    Safeguard(
        "P10",
        "who gives way does not say which attempt to beat",
        off.replaced(creation, "CreateSuperseded", off.give_way_to_nobody),
        ("outbid_creation",),
    ),
    Safeguard(
        "P13",
        "a replica that cannot serve when its birth is finished waits for ever",
        off.replaced(learning, "_born", off.acknowledge_only),
        ("born_without_quorum", "concurrent_create"),
    ),
    Safeguard(
        "P30",
        "the vote does not wait for the workers",
        off.replaced(doors, "drained", off.drained),
        ("close_not_heard",),
    ),
    Safeguard(
        "P31",
        "the last look at the counters is left out",
        off.any_counter,
        ("direct_at_the_last_moment",),
    ),
    Safeguard(
        "P31",
        "a veto forbids nothing, and a majority is enough",
        off.veto_forbids_nothing,
        ("paused_coordinator",),
    ),
    Safeguard("P31", "who is heard is not waited for", off.wait_for_nobody, ("heard_and_silent",)),
    Safeguard(
        "P32",
        "any commit is obeyed",
        off.replaced(Subject, "vote_is_highest_promise", off.ALWAYS),
        ("late_commit_to_the_idle",),
    ),
    Safeguard(
        "P33",
        "who follows a sleep does not drain",
        off.replaced(sleep, "follow", off.follow_at_once),
        ("followed_while_in_use",),
    ),
    Safeguard(
        "P33",
        "who stopped for a sleep without a record sleeps on",
        off.no_timer("doubt"),
        ("commit_then_death",),
    ),
    Safeguard(
        "F113",
        "who serves on while the others obey a commit calls nobody",
        off.replaced(stopping, "_serve_on", off.nothing),
        ("asked_after_its_vote",),
    ),
    Safeguard(
        "P33",
        "who wakes without a quorum asks nobody",
        off.no_timer("quorum"),
        ("wakes_without_quorum",),
    ),
    Safeguard(
        "P34",
        "any stop counts for the seal",
        off.handled_by(SleepReport, off.seal_any_stop),
        ("unclean_stop",),
    ),
    Safeguard(
        "P34",
        "a start does not wait for readers of the copy",
        off.replaced(sealed, "revoked", off.always),
        ("stale_read_while_waking", "reader_in_a_stopped_worker"),
    ),
    Safeguard("P34", "a copy without a seal is read", off.read_any_copy, ("stale_read_unsealed",)),
    Safeguard(
        "P35",
        "a member that has promised a newer epoch says that the database sleeps on",
        off.replaced(current, "_sleeps_on", off.always),
        ("cold_read_apart",),
    ),
    Safeguard(
        "P35",
        "a copy is called current before a majority has said so",
        off.replaced(current, "enough", off.always),
        ("cold_read_apart",),
    ),
    Safeguard(
        "F53", "an age that is not known is taken to be none", off.unknown_is_new, ("age_unknown",)
    ),
    Safeguard(
        "P40",
        "an intent ends any sleep",
        off.handled_by(WakeIntent, off.end_any_sleep),
        ("old_intent",),
    ),
    Safeguard(
        "P41",
        "a start does not wait for the exit",
        off.replaced(Subject, "exit_observed", off.ALWAYS),
        ("query_after_sigterm",),
    ),
    Safeguard(
        "P42",
        "a changed address needs no promise",
        off.launch_at_once,
        ("port_taken", "taken_port"),
    ),
    Safeguard(
        "P42",
        "a member moves before the database is born",
        off.replaced(process, "_unborn", off.never),
        ("moves_before_birth",),
    ),
    Safeguard(
        "P42",
        "any number of members may move at once",
        off.replaced(coordination, "_others_serve", off.always),
        ("two_ports_taken",),
    ),
    Safeguard(
        "P36",
        "a snapshot that failed is followed by one like any other",
        off.replaced(Executor, "distrust", off.nothing),
        ("report_across_a_snapshot",),
    ),
    *SEALING,
    Safeguard(
        "P38",
        "a copy that its log does not mend is used on",
        off.replaced(rebuild, "set_aside", off.nothing),
        ("copy_set_aside",),
    ),
    *REBUILDING,
    *REPLACEMENT,
    *OVERLOAD,
    *GATEWAY,
    *ELECTION,
    *DROPPING,
    Safeguard(
        "F156",
        "a member that has not joined yet is waited for",
        off.replaced(coordination, "present", off.all_members),
        ("born_short_coordinator_dies",),
    ),
    Safeguard(
        "F360",
        "no two databases get the same Raft port",
        off.replaced(Ports, "share", off.never),
        ("raft_range_full",),
    ),
    Safeguard(
        "P42",
        "who moved and cannot tell its group never goes back",
        off.replaced(process, "_turn_back", off.nothing),
        ("back_where_it_was_known", "moved_and_then_a_member_is_lost"),
    ),
    Safeguard(
        "P54",
        "a member without a copy is waited for",
        off.replaced(sleep, "on_absent", off.nothing),
        ("wake_with_wiped_member",),
    ),
    Safeguard(
        "P61",
        "a node listens to nobody before it creates",
        off.replaced(directory_sync, "enough", off.always),
        ("two_fresh_joiners",),
    ),
    Safeguard(
        "F2",
        "leases do not end",
        lambda: patch.dict(off.TIMERS, {"lease": off.nothing}),
        ("offers_end",),
    ),
    Safeguard(
        "F6",
        "nothing counts against max_databases",
        off.replaced(State, "load", off.zero),
        ("full_node",),
    ),
    Safeguard(
        "F28",
        "a birth that an answer tells of is only noted",
        off.replaced(creation, "_take_in", directory.merge),
        ("chosen_and_told_by_an_answer",),
    ),
    Safeguard(
        "F40", "direct clients are not noticed", off.blind_to_direct_clients, ("direct_traffic",)
    ),
    Safeguard(
        "F45",
        "outcomes of older runs count",
        off.replaced(outcomes, "_current", off.of_any_run),
        ("late_repeats",),
    ),
    Safeguard(
        "F46",
        "a failed start is not retried",
        off.replaced(process, "again_later", off.nothing),
        ("wake_fails",),
    ),
    Safeguard(
        "F46",
        "a start that hung waits as one that failed does",
        off.hung_is_failed,
        ("two_take_turns",),
    ),
    Safeguard(
        "F51",
        "each who waits outside sends an intent",
        off.replaced(routing, "_seek", off.one_intent_each),
        ("from_outside",),
    ),
    Safeguard(
        "F51",
        "a lost intent is not repeated",
        off.replaced(limits, "WAKE_REPEAT", limits.WAKE_DEADLINE),
        ("lost_intent",),
    ),
    Safeguard(
        "F93",
        "a forwarded query is sent on",
        off.replaced(State, "forwarded", property(off.not_forwarded, off.nothing)),
        ("sent_to_a_wiped_member",),
    ),
    Safeguard(
        "F93",
        "members that are not heard are named",
        off.replaced(routing, "hears", off.always),
        ("only_member_dead",),
    ),
    Safeguard(
        "F93",
        "a changed certificate is not told",
        off.replaced(suspicion, "Believe", off.believe_nobody),
        ("late_joiner",),
    ),
    Safeguard(
        "F110",
        "a member whose data another major wrote is waited for",
        off.replaced(rebuild, "FOREIGN", "nothing is"),
        ("foreign_directory",),
    ),
    Safeguard(
        "R3",
        "underscores are not doubled",
        off.replaced(ids.DatabaseName, "internal", property(off.one_underscore)),
        ("slow_network_between_two_replicas",),
    ),
    Safeguard(
        "F111",
        "a deadline outlives its sleep",
        off.replaced(endings, "end_sleep", forget_sleep),
        ("sleep_and_wake",),
    ),
)
