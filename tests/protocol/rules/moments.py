"""One step of a real story, taken again with one circumstance changed.

Whole runs forgive much: if a node acts when it should not, or the other way round, the next try
repairs it. So each condition of a rule is shown here by itself. A test names the step in which a node
does something, and then all circumstances under which it must not do it, or must do it all the
same. A *deed* is the name of an action, of a message to another node, or of a decision."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import cache
from typing import Any

import attrs
from attrs import evolve

from protocol import inputs as ip
from protocol.effects import NOTHING, Effects
from protocol.node import Node
from protocol.report import recording
from protocol.state.replica import Replica
from tests.protocol.rules.stories import Recorded, Story


def _done(effects: Effects) -> list[Any]:
    return [*effects.actions, *(send.message for send in effects.sends), *effects.broadcasts]


def emitted(effects: Effects) -> set[str]:
    named = {type(effect).__name__ for effect in _done(effects)}
    return named | {decision.event for decision in effects.decisions}


def content(given: Any) -> Any:
    """The message, if the input brings one."""
    return given.message if isinstance(given, ip.Received) else given


class Trial:
    """An engine, the input that it gets, and afterwards what it has done."""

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
        """The first action or message of this kind."""
        found = [effect for effect in _done(self.effects) if isinstance(effect, kind)]
        assert found, f"the step has no {kind.__name__}"
        return found[0]

    def recipients(self, kind: type) -> list[str]:
        """Who gets a message of this kind."""
        return [send.to for send in self.effects.sends if isinstance(send.message, kind)]

    def due(self, timer: str) -> int | None:
        """In how many µs this deadline passes."""
        times = [at for (kind, _), (at, _) in self.state.timers._due.items() if kind == timer]
        return min(times) - self.now if times else None


Change = Callable[[Trial], object]


@cache
def played(story: Story) -> Recorded:
    return story()


class Moment:
    """The first step of the story in which ``peer`` does ``deed``, or gets something of the kind
    ``on``, or both."""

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
        """The step, with all of these changes."""
        return Trial(*self._before).take(*changes)

    def unless(self, *changes: Change) -> None:
        """Each of these is enough to prevent the deed."""
        wrong = [
            n for n, change in enumerate(changes, 1) if self.effect in self.when(change).emitted
        ]
        assert not wrong, f"{self.effect}, in spite of the circumstances {wrong}"

    def even_if(self, *changes: Change) -> None:
        """None of these prevents the deed."""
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
    """The old value with other fields."""
    return lambda trial, old: evolve(old, **_values(trial, old, fields))


def each(**fields: Any) -> Callable[[Trial, dict[Any, Any]], Any]:
    """The old dictionary, with other fields in all its values."""
    return lambda trial, old: {key: but(**fields)(trial, value) for key, value in old.items()}


def _set(owner: Callable[[Trial], Any], fields: dict[str, Any]) -> Change:
    def change(trial: Trial) -> None:
        for name, value in _values(trial, owner(trial), fields).items():
            setattr(owner(trial), name, value)

    return change


def given(**fields: Any) -> Change:
    """Other fields in the input."""
    return _set(lambda trial: trial, {"given": but(**fields)})


def message_with(**fields: Any) -> Change:
    """Other fields in the message."""
    return given(message=but(**fields))


def node(**fields: Any) -> Change:
    return _set(lambda trial: trial.state, fields)


def locate(replica: Replica, name: str) -> tuple[Any, str]:
    """The replica or the part that has this field, and the field's name. Where several parts have
    it, the name is ``part__field``."""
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
    """The node knows something else of this peer."""
    return _set(lambda trial: trial.state.peers[name], fields)


def both(*changes: Change) -> Change:
    return lambda trial: [change(trial) for change in changes]
