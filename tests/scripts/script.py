"""Conformance scripts: commands to one rqlited, step by step, with their expected outcomes. The
outcome of a step is one short text that means the same on the model and on a
real process, so that the two lists can be compared.

    start bootstrap|restart [as other] → ready | the cause of its exit     stop → the cause      kill → the cause
    write N → acknowledged | refused           read → the rows, in order | refused  snapshot → folded | failed
    sealed → yes | no
    report N: a read begins that lasts N seconds; report over: until it has ended    → nothing to see
    move: the next start advertises another address; lose marker|raft|directory      → nothing to see

The scripts in ``group/`` are for the members a, b and c of one Raft group. Its timers never expire.

    start a bootstrap|join|restart → up, once Raft runs in it      stop a → the cause
    call a: a campaign, as a node starts it; call a bare: only TimeoutNow → nothing to see
    raise a: a begins its next term; demote a: the same, but only if it leads → nothing to see
    leader → the new one, once all follow it     leader soon → the one after half a second | none
    write N → acknowledged                       read → the rows, in order
    submit N: a write begins → nothing to see    answer → acknowledged | unknown;  answer soon → waiting, too
    pause a: SIGSTOP; resume a: SIGCONT; wait N: N seconds pass → nothing to see
    terms → how many the leader has begun since the last pause
    check a b → the state of b that a's node finds: current | behind | later term | unreachable
    confirm a b → yes | no: whether b tells a's node that it leads
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml
from attrs import frozen

HERE = Path(__file__).parent


@frozen
class Script:
    name: str
    title: str
    steps: tuple[str, ...]
    outcomes: tuple[str, ...]


def _load(path: Path) -> Script:
    found: dict[str, Any] = yaml.safe_load(path.read_text(encoding="utf-8"))
    steps = [(str(step), str(outcome)) for step, outcome in found["steps"]]
    return Script(
        path.stem,
        found["title"],
        tuple(step for step, _ in steps),
        tuple(outcome for _, outcome in steps),
    )


SCRIPTS = tuple(_load(path) for path in sorted(HERE.glob("*.yaml")))
GROUP_SCRIPTS = tuple(_load(path) for path in sorted(HERE.glob("group/*.yaml")))
