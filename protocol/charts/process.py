"""The rqlited process of one replica. :mod:`protocol.replica.process` sends the events.

Only ``none`` leads to a start, and a process that was spawned returns there only when its exit is
observed. So two processes never share a directory (P41, F45).
"""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Process(StateMachine):
    none = State(initial=True)
    reserving = State()  # its ports, and an epoch or a join order if it needs one

    class running(State.Compound):  # noqa: N801
        starting = State(initial=True)  # from the time that the start is queued
        ready = State()  # a strong read has passed
        snapshotting = State()
        stopping = State()  # SIGTERM was sent

        started = starting.to(ready)
        snapshot = ready.to(snapshotting)
        resume = snapshotting.to(ready)
        terminate = stopping.from_(starting, ready, snapshotting)

    reserve = none.to(reserving)
    launch = running.starting.from_(reserving, none)  # a bootstrap needs no ports
    cancel = none.from_(reserving, running.starting)  # only while the start is queued
    exited = running.to(none)


PROCESS: Final = Chart(Process)
