"""Replays one step of a recorded story with one circumstance changed.

Whole runs hide many bugs: if a node acts when it should not, or fails to act, a retry usually
repairs the damage. So the rule tests check each condition of a rule in isolation. A test names the
step in which a node emits an effect. It then lists the circumstances that must prevent the effect,
and those that must not. An *effect* is named by the class of an action or of a message to another
node, or by the event of a decision.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import cache
from typing import Any

import attrs
from attrs import evolve

from protocol import inputs as ip
from protocol import recording
from protocol.effects import NOTHING, Effects
from protocol.node import Node
from protocol.state.replica import Replica
from tests.protocol.stories import Recorded, Story


def _done(effects: Effects) -> list[Any]:
    return [*effects.actions, *(send.message for send in effects.sends), *effects.broadcasts]


def emitted(effects: Effects) -> set[str]:
    named = {type(effect).__name__ for effect in _done(effects)}
    return named | {decision.event for decision in effects.decisions}


def content(given: Any) -> Any:
    """Return the message of a ``Received`` input, and any other input unchanged."""
    return given.message if isinstance(given, ip.Received) else given


class Trial:
    """An engine, its next input, and the effects of its latest step."""

    def __init__(self, checkpoint: bytes, given: Any) -> None:
        self.node = recording.restored(checkpoint)
        self.state = self.node.state
        self.given = given
        self.effects = NOTHING

    @property
    def now(self) -> int:
        return self.given.now

    @property
    def replica(self) -> Replica:
        return next(iter(self.state.replicas.values()))

    def take(self, *changes: Change) -> Trial:
        for change in changes:
            change(self)
        self.effects = self.node.step(self.given)
        return self

    @property
    def emitted(self) -> set[str]:
        return emitted(self.effects)

    def first(self, kind: type) -> Any:
        """Return the first action or message of this kind in the latest step."""
        found = [effect for effect in _done(self.effects) if isinstance(effect, kind)]
        assert found, f"the step has no {kind.__name__}"
        return found[0]

    def recipients(self, kind: type) -> list[str]:
        """Return the peers to which the latest step sent a message of this kind."""
        return [send.to for send in self.effects.sends if isinstance(send.message, kind)]

    def due(self, timer: str) -> int | None:
        """Return the microseconds until this timer expires, or None if it is not set."""
        times = [at for (kind, _), (at, _) in self.state.timers._due.items() if kind == timer]
        return min(times) - self.now if times else None


Change = Callable[[Trial], object]


@cache
def played(story: Story) -> Recorded:
    return story()


class Moment:
    """The first step of a story in which ``peer`` emits ``effect`` for an input or message of the
    kind ``on``. Either condition may be omitted."""

    def __init__(self, story: Story, peer: str, effect: str = "", on: type = object) -> None:
        self.effect = effect
        world = played(story)
        node = Node(world.machines[peer].config)
        inputs = world.inputs[peer]
        for number, given in enumerate(inputs):
            done = emitted(node.step(given)) | {""}
            if given.now >= world.begun and effect in done and isinstance(content(given), on):
                node = Node(node.state.config)
                for earlier in inputs[:number]:
                    node.step(earlier)
                self._before = recording.checkpoint(node), given
                return
        raise AssertionError(f"{peer} has no such step:\n{world.story()}")

    def when(self, *changes: Change) -> Trial:
        """Take the step again, with all of these changes applied."""
        return Trial(*self._before).take(*changes)

    def unless(self, *changes: Change) -> None:
        """Assert that each of these changes alone prevents the effect."""
        wrong = [
            n for n, change in enumerate(changes, 1) if self.effect in self.when(change).emitted
        ]
        assert not wrong, f"{self.effect}, in spite of the circumstances {wrong}"

    def even_if(self, *changes: Change) -> None:
        """Assert that none of these changes alone prevents the effect."""
        wrong = [
            n for n, change in enumerate(changes, 1) if self.effect not in self.when(change).emitted
        ]
        assert not wrong, f"no {self.effect} under the circumstances {wrong}"


# --- changes. A value may be a function of the trial and of the old value --------------------------


def plus(more: int) -> Callable[[Trial, int], int]:
    return lambda _trial, old: old + more


def ago(time: int) -> Callable[[Trial, int], int]:
    return lambda trial, _old: trial.now - time


def _values(trial: Trial, owner: Any, fields: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value(trial, getattr(owner, name)) if callable(value) else deepcopy(value)
        for name, value in fields.items()
    }


def but(**fields: Any) -> Callable[[Trial, Any], Any]:
    """Replace these fields of the old value."""
    return lambda trial, old: evolve(old, **_values(trial, old, fields))


def each(**fields: Any) -> Callable[[Trial, dict[Any, Any]], Any]:
    """Replace these fields in every value of the old dictionary."""
    return lambda trial, old: {key: but(**fields)(trial, value) for key, value in old.items()}


def _set(owner: Callable[[Trial], Any], fields: dict[str, Any]) -> Change:
    def change(trial: Trial) -> None:
        for name, value in _values(trial, owner(trial), fields).items():
            setattr(owner(trial), name, value)

    return change


def given(**fields: Any) -> Change:
    """Change these fields of the step's input."""
    return _set(lambda trial: trial, {"given": but(**fields)})


def message_with(**fields: Any) -> Change:
    """Change these fields of the message that the step receives."""
    return given(message=but(**fields))


def node(**fields: Any) -> Change:
    return _set(lambda trial: trial.state, fields)


def locate(replica: Replica, name: str) -> tuple[Any, str]:
    """Return the object that has this field, which is the replica or one of its parts, and the
    field's name. If several parts have the field, ``name`` must be ``part__field``."""
    part, _, field = name.rpartition("__")
    if part:
        return getattr(replica, part), field
    parts = [getattr(replica, attribute.name) for attribute in attrs.fields(Replica)]
    parts = [part for part in parts if type(part).__name__.endswith("State")]
    if field in attrs.fields_dict(Replica):
        return replica, field
    (owner,) = (part for part in parts if hasattr(part, field))
    return owner, field


def update(trial: Trial, replica: Replica, **fields: Any) -> None:
    for name, value in fields.items():
        owner, field = locate(replica, name)
        new = _values(trial, owner, {field: value})[field]
        assert not isinstance(new, str) or not attrs.has(type(getattr(owner, field))), name
        setattr(owner, field, new)


def database(**fields: Any) -> Change:
    return lambda trial: update(trial, trial.replica, **fields)


def peer(name: str, **fields: Any) -> Change:
    """Change these fields of what the node knows about this peer."""
    return _set(lambda trial: trial.state.peers[name], fields)


def both(*changes: Change) -> Change:
    return lambda trial: [change(trial) for change in changes]
