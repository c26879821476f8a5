"""The rqlited process of one replica. :mod:`protocol.replica.process` sends the events.

Only ``none`` leads to a start, and a process that was spawned returns there only when its exit is
observed. So two processes never share a directory (P41).
"""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Process(StateMachine):
    none = State(initial=True)
    requesting = State()  # it has no usable data, and waits for a join order

    class running(State.Compound):  # noqa: N801
        starting = State(initial=True)  # from the time that the start is queued
        ready = State()  # a strong read has passed
        snapshotting = State()
        stopping = State()  # SIGTERM was sent

        started = starting.to(ready)
        snapshot = ready.to(snapshotting)
        resume = snapshotting.to(ready)
        terminate = stopping.from_(starting, ready, snapshotting)

    request = none.to(requesting)
    launch = running.starting.from_(none, requesting)
    cancel = none.from_(requesting, running.starting)  # only while the start is queued
    exited = running.to(none)


PROCESS: Final = Chart(Process)
