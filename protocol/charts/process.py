"""The rqlited process of one replica. :mod:`protocol.replica.process` sends the events.

A start begins only from ``none`` or ``requesting``, in which there is no process. A process that
was spawned returns to ``none`` only when its exit has been observed. So two processes never share a
directory (P41).
"""

# python-statemachine's annotation of `to` is wrong for a compound state.
# pyright: reportUnknownMemberType=false

from typing import Final

from statemachine import State, StateMachine

from protocol.charts.compiler import Chart


class Process(StateMachine):
    none = State(initial=True)
    requesting = State()  # The replica has no usable data, and waits for a join order.

    class running(State.Compound):  # noqa: N801
        starting = State(initial=True)  # This state begins when the start is queued.
        ready = State()  # Its Raft group has had a leader.
        snapshotting = State()
        stopping = State()  # SIGTERM has been sent.

        started = starting.to(ready)
        snapshot = ready.to(snapshotting)
        keep = snapshotting.to(ready)
        terminate = stopping.from_(starting, ready, snapshotting)

    request = none.to(requesting)
    launch = running.starting.from_(none, requesting)
    # A start can be cancelled only while it is queued.
    cancel = none.from_(requesting, running.starting)
    exited = running.to(none)


PROCESS: Final = Chart(Process)
