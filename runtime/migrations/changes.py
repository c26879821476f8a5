"""What each command makes of a migration set. These are pure functions, so the store can repeat
them when another change has come first. All raise :class:`runtime.operations.Rejected`.

    done ── push ──▶ rolling (first, ten, awake, rest) ──▶ done
                      │   ▲
       pause, failure ▼   │ resume, push
                      paused

A set that is done can be paused too. ``undo`` leads from any state through undoing to undone.
"""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Final

from msgspec.structs import replace

from runtime.gateway.sql.messages import Migration
from runtime.gateway.sql.sets import MigrationSet
from runtime.operations import Rejected, Wave

SETS: Final = 32
"""Of one application."""
FAILURES: Final = 100
"""A set remembers the last so many."""
_ERROR: Final = 500
"""Characters of each."""
_NEXT: Final[dict[Wave, Wave]] = {"first": "ten", "ten": "awake", "awake": "rest"}

Sets = tuple[MigrationSet, ...]


def find(sets: Sets, match: str) -> MigrationSet:
    for one in sets:
        if one.match == match:
            return one
    known = ", ".join(repr(one.match) for one in sets) or "none"
    raise Rejected(f"no migrations were pushed for {match!r}; the sets are: {known}", "not-found")


def put(sets: Sets, new: MigrationSet) -> Sets:
    others = [one for one in sets if one.match != new.match]
    return tuple(sorted([*others, new], key=lambda one: one.match))


def overlap(left: str, right: str) -> bool:
    """Whether some name matches both patterns. If both have a ``*``, only their ends matter."""
    if "*" not in left or "*" not in right:
        return fnmatchcase(left, right) or fnmatchcase(right, left)
    (head, *_, tail), (other_head, *_, other_tail) = left.split("*"), right.split("*")
    heads = head.startswith(other_head) or other_head.startswith(head)
    return heads and (tail.endswith(other_tail) or other_tail.endswith(tail))


def pushed(
    sets: Sets, match: str, migrations: tuple[Migration, ...], *, eager: bool, force: bool
) -> MigrationSet:
    """The set of ``match`` after a push. Its stored migrations have to be the first of these."""
    old = next((one for one in sets if one.match == match), None)
    for other in () if old else sets:
        if overlap(match, other.match):
            raise Rejected(
                f"a database belongs to one set, and {match!r} overlaps {other.match!r}: use that "
                "pattern, or remove its set with `torpor migrate forget`",
                "conflict",
            )
    if old is None and len(sets) >= SETS:
        raise Rejected(f"an application has at most {SETS} sets: forget one", "conflict")
    old = old or MigrationSet(match)
    _check_not_undoing(old)
    _check_extends(old, migrations)
    if len(migrations) > len(old.migrations):
        previous = old.target if old.released else old.previous
        return MigrationSet(match, migrations, previous, "rolling", "first", False, eager, force)
    new = replace(old, migrations=migrations)
    if old.state in ("rolling", "paused"):
        return resumed(replace(new, eager=eager or old.eager), force=force)
    if eager:  # it only wakes databases, so an undo still takes back the push that brought them
        return replace(new, state="rolling", wave="rest", eager=True, released=True)
    return new


def _check_extends(old: MigrationSet, migrations: tuple[Migration, ...]) -> None:
    names = [one.name for one in migrations]
    for index, stored in enumerate(old.migrations):
        if stored.name not in names:
            wrong = "is missing"
        elif names[index : index + 1] != [stored.name]:
            wrong = (
                f"was migration {index + 1}, and is now migration {names.index(stored.name) + 1}"
            )
        elif migrations[index].checksum != stored.checksum:
            wrong = "has changed since it was pushed"
        else:
            continue
        undo = ", or take it back with `torpor migrate undo`" * (index >= old.previous)
        raise Rejected(
            f"nothing was pushed: {stored.name} {wrong}. Databases may have it already, so put it "
            f"back as it was and add a new migration after the others{undo}",
            "conflict",
        )


def _check_not_undoing(one: MigrationSet) -> None:
    if one.state == "undoing":
        raise Rejected("an undo is under way: wait for it, see `torpor migrate status`", "conflict")


def paused(one: MigrationSet) -> MigrationSet:
    _check_not_undoing(one)
    if one.state == "undone":
        raise Rejected("nothing to pause: the last push was undone", "conflict")
    return replace(one, state="paused")


def resumed(one: MigrationSet, *, force: bool) -> MigrationSet:
    _check_not_undoing(one)
    if one.state == "paused":
        return replace(one, state="rolling", wave=one.wave or "awake", force=force, failures={})
    return replace(one, force=one.force or force) if one.state == "rolling" else one


def failed(one: MigrationSet, errors: Mapping[str, str]) -> MigrationSet:
    """Once a schema is released, programs depend on it. One database must not take it from all
    that have yet to wake, so its failure then pauses nothing."""
    failures = one.failures | {name: error[:_ERROR] for name, error in errors.items()}
    pauses = bool(errors) and one.state == "rolling" and not (one.force or one.released)
    last = dict([*failures.items()][-FAILURES:])
    return replace(one, state="paused" if pauses else one.state, failures=last)


def advanced(one: MigrationSet) -> MigrationSet:
    """After a wave, or after the restores of an undo."""
    if one.state == "undoing":
        return replace(one, state="undone", force=False)
    wave = _NEXT.get(one.wave)
    if wave is None or (wave == "rest" and not one.eager):
        return replace(one, state="done", wave="", released=True, eager=False, force=False)
    return replace(one, wave=wave)


def withdrawn(one: MigrationSet, *, force: bool) -> MigrationSet:
    """Without the migrations of the last push. A second undo only repeats the restores."""
    kept, removed = one.migrations[: one.previous], one.migrations[one.previous :]
    names = tuple(each.name for each in removed) or one.withdrawn
    return MigrationSet(one.match, kept, len(kept), "undoing", force=force, withdrawn=names)
