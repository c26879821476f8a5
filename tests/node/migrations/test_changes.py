"""Commands and failures change the state of a migration set, and with it the schema that the set
requires (R95)."""

from __future__ import annotations

from fnmatch import fnmatchcase
from itertools import product

import pytest

from runtime.common.operations.declaration import Rejected
from runtime.common.operations.migrations import Fault
from runtime.common.sql.plans import Migration
from runtime.common.sql.sets import MigrationSet
from runtime.node.migrations import changes

ALL = tuple(Migration(f"m{number}", str(number), ()) for number in range(1, 5))
FINAL = {"t-1": ("s1-1-aa", 0)}
FAULT = {"t-1": Fault("query-timeout", 3)}


def after(story: str) -> MigrationSet:
    """``3``: a push of three migrations, ``3e`` with --eager, ``3f`` with --force. ``wave``: one
    ends. ``waves``: all do."""
    of_set = MigrationSet("t-*")
    for step in story.split():
        if step[0].isdigit():
            how = {"eager": "e" in step, "force": "f" in step}
            of_set = changes.pushed((of_set,), of_set.match, ALL[: int(step[0])], **how)
        elif step == "waves":
            while of_set.state in ("rolling", "undoing"):
                of_set = changes.advanced(of_set)
        else:
            of_set = {
                "wave": changes.advanced,
                "fails": lambda now: changes.failed(now, {"t-1": Fault("sql-error", 2)}),
                "final": lambda now: changes.made_final(changes.failed(now, FAULT), FINAL),
                "pause": changes.paused,
                "resume": lambda now: changes.resumed(now, force=False),
                "undo": lambda now: changes.withdrawn(now, force=False),
            }[step](of_set)
    return of_set


@pytest.mark.parametrize(
    ("story", "state", "target", "allowed"),
    [
        ("3 wave wave", "rolling", 1, 3),
        ("3 wave wave wave", "rolling", 3, 3),
        ("3 wave wave wave wave", "done", 3, 3),
        ("3e wave wave wave", "rolling", 3, 3),
        ("3 wave fails", "paused", 1, 1),
        ("3f wave fails", "rolling", 1, 3),
        ("3 fails 3", "rolling", 1, 3),
        ("3 fails 4 undo", "undoing", 1, 1),
        # Programs depend on a schema that was released.
        ("3 waves fails", "done", 3, 3),
        ("3e wave wave wave fails", "rolling", 3, 3),
        ("3 waves 3e fails", "rolling", 3, 3),
        ("3 waves 4 fails", "paused", 3, 3),
        ("3 waves 3", "done", 3, 3),
        # Only `resume` repeats a migration that has failed, and the schema stays released.
        ("3 waves final 3", "done", 3, 3),
        ("3 waves final resume", "rolling", 3, 3),
        ("3 waves final resume final", "rolling", 3, 3),
        ("3 waves resume", "done", 3, 3),
        ("3 waves fails resume", "rolling", 3, 3),
        # Only an undo lowers the required schema (P83).
        ("3 waves pause", "paused", 3, 1),
        ("3e wave wave wave pause", "paused", 3, 1),
        ("3 waves pause 4", "rolling", 3, 4),
        ("3e wave wave wave 4", "rolling", 3, 4),
        ("3 waves pause resume", "rolling", 3, 3),
        # An undo that is repeated, as with --force, goes no further back.
        ("2 waves 3 waves undo waves undo waves", "undone", 2, 2),
        ("3 waves 3 3e waves undo waves", "undone", 1, 1),
        ("3 waves undo waves 2", "rolling", 1, 2),
    ],
)
def test_R95_each_sequence_of_commands_gives_the_expected_state_and_required_schema(
    story: str, state: str, target: int, allowed: int
) -> None:
    of_set = after(f"1 waves {story}")
    assert (of_set.state, of_set.target, of_set.allowed) == (state, target, allowed)


@pytest.mark.parametrize(
    ("story", "error"), [("3 2", "m3 is missing"), ("2 undo 2", "undo is under way")]
)
def test_P73_push_may_only_append_migrations(story: str, error: str) -> None:
    with pytest.raises(Rejected, match=error):
        after(story)


def test_undo_that_is_under_way_is_started_again_only_to_force_it() -> None:
    unforced = after("1 waves 3 waves undo")
    forced = changes.withdrawn(unforced, force=True)
    assert (forced.force, forced.push) == (True, unforced.push)
    assert changes.withdrawn(unforced, force=False) == unforced
    assert changes.withdrawn(forced, force=False) == forced


@pytest.mark.parametrize("story", ["3 final resume", "3 waves final resume", "3 waves final 4"])
def test_final_failure_stays_listed_until_a_wave_has_tried_its_database(story: str) -> None:
    """Without the entry, the database's next statement would wait for the whole migration."""
    of_set = after(f"1 waves {story}")
    assert (of_set.state, of_set.failures, of_set.final) == ("rolling", FAULT, FINAL)
    assert (of_set.needs_rollout("t-1"), of_set.needs_rollout("t-2")) == (True, False)


@pytest.mark.parametrize("count", [changes.SLOW, changes.SLOW + 1])
def test_rollout_includes_every_slow_database_however_many_there_are(count: int) -> None:
    slow = {f"t-{number}": number for number in range(count)}
    of_set = changes.with_slow(changes.with_slow(after("1 waves 3"), slow), {})
    assert all(map(of_set.needs_rollout, slow))
    assert of_set.needs_rollout("t-quick") == (count > changes.SLOW)


def test_R95_patterns_overlap_exactly_if_some_name_matches_both() -> None:
    def texts(letters: str, longest: int) -> list[str]:
        return ["".join(word) for n in range(1, longest + 1) for word in product(letters, repeat=n)]

    names = texts("ab", 6)
    matched = {
        pattern: {name for name in names if fnmatchcase(name, pattern)}
        for pattern in texts("ab*", 3)
    }
    for left, right in product(matched, repeat=2):
        assert changes.overlap(left, right) == bool(matched[left] & matched[right]), (left, right)
